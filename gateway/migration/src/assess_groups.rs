//! The group checks of `fencepost assess`: protocols, offsets and configs.

use std::collections::BTreeMap;

use gateway_client::configs::{self, ConfigMap};
use gateway_client::groups;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::Failure;

use super::assess::{Findings, METADATA_LIMIT, add};
use super::group_configs::{DEAD_LETTER_TOPIC, own_value};
use super::report::{Level, Report};
use super::select::{GroupOffsets, Selection, share_notes};
use crate::broker::Broker;

pub(super) async fn assess(
    fencepost: &dyn Broker,
    selection: &Selection,
    source: &mut ClusterClient,
    topics: &[String],
    report: &mut Report,
) -> Result<(), Failure> {
    // Fetched without `require_stable`, so an open transaction does not fail the check.
    let with_offsets = selection.groups(source, topics, false).await?;
    let share_groups = selection.share_groups(source, topics).await?;
    let mut configurable = selection.configured_groups(source).await?;
    // Groups without offsets matter too, unless only some topics are to move.
    let matters = |name: &str| {
        with_offsets.contains_key(name)
            || share_groups.contains_key(name)
            || !selection.has_topic_patterns()
    };
    report.leave_out(selection.omitted_groups(source, &matters).await?);
    for listing in selection.listed(source).await? {
        let (name, kind) = (&listing.group, listing.kind.to_ascii_lowercase());
        let (offsets, starts) = (with_offsets.get(name), share_groups.get(name));
        if !selection.has_group(name) || !matters(name) {
            continue;
        }
        let findings = match (kind.as_str(), offsets) {
            ("" | "classic" | "consumer" | "streams", Some(Err(reason))) => Err(reason.clone()),
            _ if source.cluster.is_opened() => Ok(vec![(
                Level::Note,
                "opened files do not show the protocol; assess the running cluster".to_owned(),
            )]),
            ("" | "classic", _) => Ok(vec![supported("classic")]),
            ("consumer", _) => assignor(source, name, &kind, &["uniform", "range"]).await,
            ("share", _) => assignor(source, name, &kind, &["simple"]).await,
            ("streams", _) => assignor(source, name, &kind, &["sticky"]).await,
            _ => Ok(vec![(
                Level::Fail,
                format!("{kind} groups are not supported"),
            )]),
        };
        let subject = &format!("group {name}");
        add(report, subject, "protocol", findings);
        let notes = match starts {
            Some(starts) => starts.as_ref().map(share_notes).map_err(Clone::clone),
            None => Ok(Vec::from_iter(
                offsets.and_then(|it| long_metadata(fencepost, it)),
            )),
        };
        let notes = notes.map(|notes| notes.into_iter().map(|it| (Level::Note, it)).collect());
        add(report, subject, "offsets", notes);
        if matches!(kind.as_str(), "consumer" | "share" | "streams") {
            configurable.insert(name.clone());
        }
    }
    let names = Vec::from_iter(configurable);
    for (name, configs) in configs::by_group(&mut source.client, &names).await? {
        let findings = configs
            .map(|it| config_findings(fencepost, &it))
            .map_err(Failure::from);
        add(report, &format!("group {name}"), "configs", findings);
    }
    Ok(())
}

const DEAD_LETTER_PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";

fn supported(kind: &str) -> (Level, String) {
    (Level::Pass, format!("the {kind} protocol is supported"))
}

/// Whether the group's assignor is one of those that Fencepost has for its type.
async fn assignor(source: &mut ClusterClient, group: &str, kind: &str, known: &[&str]) -> Findings {
    let described = source.with_retries(async |it| groups::describe(it, group).await);
    let name = described.await?.protocol_data;
    if name.is_empty() || known.contains(&name.as_str()) {
        return Ok(vec![supported(kind)]);
    }
    let reason = format!("the assignor {name} is missing; use {}", known.join(" or "));
    Ok(vec![(Level::Fail, reason)])
}

fn config_findings(fencepost: &dyn Broker, group: &ConfigMap) -> Vec<(Level, String)> {
    let prefix = fencepost.default_config(DEAD_LETTER_PREFIX);
    let findings = group.keys().filter_map(|key| {
        let value = own_value(group, key)?;
        let effect = match key.as_str() {
            DEAD_LETTER_TOPIC if !value.trim().starts_with(&prefix) => {
                &format!("; set {DEAD_LETTER_PREFIX} on Fencepost, where it is {prefix}")
            }
            DEAD_LETTER_TOPIC => "; move that topic with the group",
            _ => ", which warns if Fencepost rejects it",
        };
        Some((
            Level::Note,
            format!("{key}={value} is copied by mirror{effect}"),
        ))
    });
    findings.collect()
}

/// Why Fencepost would reject an offset of this group by default.
fn long_metadata(fencepost: &dyn Broker, group: &GroupOffsets) -> Option<String> {
    let offsets = group.iter().flat_map(BTreeMap::values);
    let longest = offsets.map(|it| it.metadata.encode_utf16().count()).max()?;
    let default: usize = fencepost.default_config(METADATA_LIMIT).parse().ok()?;
    (longest > default).then(|| {
        format!(
            "mirror fails unless {METADATA_LIMIT} is at least {longest} on Fencepost, whose \
             default is {default}"
        )
    })
}
