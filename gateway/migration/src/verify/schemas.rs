//! Checks that each schema ID in the copy's records means the same schema in both registries.

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use gateway_client::ConnectOptions;
use gateway_client::cursor::Cursor;
use gateway_client::remote::{ClusterClient, all};
use gateway_client::security::registry;
use gateway_commands::output::Failure;
use gateway_schemas::{Decoded, Decoder, Registry, Wanted};

use super::Verify;
use super::partition::PartitionPair;
use crate::assess::{Findings, add};
use crate::left_out::{Omission, Reason};
use crate::report::{Level, Report};
use crate::{WORKERS, pluralize};

/// The IDs of one topic.
const IDS_MAX: usize = 10_000;
const LISTED_MAX: usize = 20;

/// Those of LEFT and RIGHT, if both are given.
pub(super) fn registries(verify: &Verify) -> Result<Option<[Registry; 2]>, Failure> {
    let urls = [&verify.left_schema_registry, &verify.right_schema_registry].map(Option::as_deref);
    let open = |url, config: &Option<_>| {
        registry::open(
            url,
            &ConnectOptions::to("", config.as_ref(), verify.timeout),
        )
    };
    match (
        open(urls[0], &verify.left_config)?,
        open(urls[1], &verify.right_config)?,
    ) {
        (Some(left), Some(right)) => Ok(Some([left, right])),
        _ if urls.into_iter().flatten().all(|it| it == "none") => Ok(None),
        _ => Err(Failure::Usage(
            "schemas are compared only if both sides have a registry".to_owned(),
        )),
    }
}

pub(super) async fn compare(
    registries: Option<[Registry; 2]>,
    right: &ClusterClient,
    pairs: &[PartitionPair],
    report: &mut Report,
) {
    let Some(registries) = registries else {
        let advice = "pass --left-schema-registry and --right-schema-registry";
        return report.leave_out([Omission::all(Reason::Default, "schemas", advice)]);
    };
    let mut outage = None;
    for pairs in pairs.chunk_by(|a, b| a.left.topic == b.left.topic) {
        let findings = match outage {
            // Each topic would wait for the timeout.
            Some(failure) => Err(failure),
            None => compare_topic(&registries, right, pairs).await,
        };
        outage = findings
            .as_ref()
            .err()
            .filter(|it| it.is_connection_error())
            .cloned();
        add(
            report,
            &format!("topic {}", pairs[0].left.topic),
            "schemas",
            findings,
        );
    }
}

async fn compare_topic(
    [left, right]: &[Registry; 2],
    cluster: &ClusterClient,
    pairs: &[PartitionPair],
) -> Findings {
    let (ids, mut findings) = (read_ids(left, cluster, pairs).await?, Vec::new());
    for wanted in &ids {
        let id = wanted.id;
        let on_left = left.schema(id, wanted.subject(&pairs[0].left.topic));
        let on_right = right.schema(id, wanted.subject(&pairs[0].right.topic));
        let (level, reason) = match tokio::join!(on_left, on_right) {
            (Err(error), _) | (_, Err(error)) if error.is_registry_failure() => {
                return Err(error.into());
            }
            (Err(error), _) => (Level::Unknown, format!("on LEFT, {error}")),
            (_, Err(error)) => (Level::Fail, format!("on RIGHT, {error}")),
            (Ok(left), Ok(right)) => match left.is_same(&right) {
                Ok(true) => continue,
                Ok(false) => (
                    Level::Fail,
                    format!("ID {id} means another schema on RIGHT"),
                ),
                Err(error) => (Level::Unknown, error.to_string()),
            },
        };
        findings.push((level, reason));
    }
    findings.sort_by_key(|it| it.0);
    if let Some(&(level, _)) = findings.get(LISTED_MAX) {
        let more = pluralize(findings.split_off(LISTED_MAX).len(), "more schema ID");
        findings.push((level, format!("and {more}")));
    }
    if findings.is_empty() && !ids.is_empty() {
        let count = pluralize(ids.len(), "schema ID");
        findings.push((
            Level::Pass,
            format!("{count} with the same meaning on both sides"),
        ));
    }
    Ok(findings)
}

/// The IDs of the committed records. Bytes that may be an integer or a hash count only if they
/// decode on LEFT.
async fn read_ids(
    left: &Registry,
    cluster: &ClusterClient,
    pairs: &[PartitionPair],
) -> Result<Vec<Wanted>, Failure> {
    let (queue, is_used) = (RefCell::new(pairs.iter()), RefCell::new(BTreeMap::new()));
    let next = || queue.borrow_mut().next();
    let work = async |_| -> Result<(), Failure> {
        let mut cluster = cluster.fork();
        let mut decoder = Decoder::new(Some(left.clone()), None, &pairs[0].left.topic);
        while let Some(PartitionPair {
            right,
            is_compacted,
            ..
        }) = next()
        {
            let bounds = all(cluster.bounds([right]).await)?[right];
            let mut cursor = Cursor::new(
                &mut cluster,
                right,
                bounds.start..bounds.stable,
                *is_compacted,
            );
            while let Some(entry) = cursor.next_committed().await? {
                for field in entry.fields().into_iter().flatten() {
                    let is_new = |id: &Wanted| is_used.borrow().get(id) != Some(&true);
                    let Some(id) = decoder.wanted(field).filter(is_new) else {
                        continue;
                    };
                    let is_id = !field.is_ambiguous()
                        || decoder.decode(field, &mut Vec::new()).await? == Decoded::Json;
                    *is_used.borrow_mut().entry(id).or_default() |= is_id;
                    if is_used.borrow().len() > IDS_MAX {
                        let reason = "its records seem to have more than 10,000 schema IDs";
                        return Err(Failure::Inconclusive(reason.to_owned()));
                    }
                }
            }
        }
        Ok(())
    };
    try_join_all((0..WORKERS.min(pairs.len())).map(work)).await?;
    Ok(is_used
        .take()
        .into_iter()
        .filter_map(|(id, is_used)| is_used.then_some(id))
        .collect())
}
