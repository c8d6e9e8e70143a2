//! `fencepost assess`: reports what would work, differ or block if a cluster moved to Fencepost
//! with `fencepost mirror`. It only reads.

use std::collections::BTreeMap;

use admin_api::client::ClientList;
use bytes::Bytes;
use clap::Args;
use gateway_client::ConnectOptions;
use gateway_client::batches::split;
use gateway_client::configs::{self, ConfigMap};
use gateway_client::cursor::SLOW_STORAGE_HINT;
use gateway_client::error::ClientError;
use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{Bounds, ClusterClient, all};
use gateway_client::security::Security;
use gateway_client::topics::{Cluster, PartitionId, PartitionMetadata};
use gateway_commands::output::{Failure, Running, check};
use kafka_protocol::messages::DescribeLogDirsRequest;

use super::mirror::BATCH_LEN_MAX;
use super::portable::portable;
use super::report::{Level, Report, Reporting};
use super::select::Selection;
use super::{
    TIMEOUT_MS, as_inconclusive, assess_clients, assess_cluster, assess_groups, pluralize,
};
use crate::assess_schemas::registry_note;
use crate::broker::Broker;
use crate::left_out::{Hidden, Omission, Reason};
use crate::links::LinkArgs;

pub(super) const METADATA_LIMIT: &str = "offset.metadata.max.bytes";
/// The largest batch that every store accepts.
const PORTABLE_BATCH_LEN_MAX: usize = 16 << 20;
const BATCH_LIMITS: &str =
    "the default store takes batches of up to 64 MiB; layout=kv, PostgreSQL and S3 take 16 MiB";

/// Arguments of `fencepost assess`.
#[derive(Debug, Clone, Args)]
pub struct Assess {
    /// Bootstrap address of the cluster
    #[arg(required_unless_present = "clients")]
    source: Option<String>,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    selection: Selection,
    /// Java or librdkafka properties file with TLS and SASL settings
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    command_config: Option<Security>,
    /// Time to wait for a response, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = TIMEOUT_MS)]
    timeout: u64,
    #[command(flatten)]
    reporting: Reporting,
}

/// The severity and explanation of each finding of a check.
pub(super) type Findings = Result<Vec<(Level, String)>, Failure>;

/// Adds the findings of a check. A check that failed is reported as `Level::Unknown`.
pub(super) fn add(report: &mut Report, subject: &str, check: &'static str, findings: Findings) {
    for (level, reason) in
        findings.unwrap_or_else(|reason| vec![(Level::Unknown, reason.to_string())])
    {
        report.add(level, subject, check, reason);
    }
}

impl Assess {
    /// Runs the command.
    pub fn run(self, fencepost: &dyn Broker) -> Running<'_> {
        Box::pin(self.execute(fencepost))
    }

    async fn execute(self, fencepost: &dyn Broker) -> Result<String, Failure> {
        self.reporting.clear_output()?;
        let subject = self.source.as_ref().or(self.links.clients.as_ref());
        let title = format!("fencepost assess {}", subject.map_or("", String::as_str));
        // The report's labels for `Level::Fail`, `Unknown`, `Note` and `Pass`.
        let mut report = Report::new(title, ["blocks", "unknown", "changes", "works"]);
        let inventory = self.links.inventory().await.map_err(as_inconclusive)?;
        if let Some(inventory) = &inventory {
            assess_clients::assess(fencepost, inventory, &mut report);
        }
        if let Some(source) = &self.source {
            Box::pin(self.assess(fencepost, source, inventory.as_ref(), &mut report))
                .await
                .map_err(as_inconclusive)?;
        }
        if self.links.clients.is_none() {
            report.leave_out([Omission::all(Reason::Default, "clients", "pass --clients")]);
        }
        report.leave_out([match self.source {
            Some(_) => Omission::all(
                Reason::Unsupported,
                "later batches",
                "only the first of each partition is read",
            ),
            None => Omission::all(
                Reason::Default,
                "topics and groups",
                "pass the cluster's address",
            ),
        }]);
        self.reporting.finish(&report)
    }

    async fn assess(
        &self,
        fencepost: &dyn Broker,
        address: &str,
        inventory: Option<&ClientList>,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let security = self.command_config.as_ref();
        let source =
            &mut ClusterClient::open(&ConnectOptions::to(address, security, self.timeout)).await?;
        report.add_property("clusterId", &source.cluster.id);
        let topics = self.selection.checked_topics(source).await?;
        let hidden = Hidden::find(source).await?;
        report.leave_out(
            self.selection
                .omitted_topics(&source.cluster, &hidden, false),
        );
        if security.is_some_and(Security::is_secured) {
            let reason = "clients use TLS or SASL, so set them up on Fencepost; \
                       SCRAM passwords cannot be copied, and Kerberos is not supported";
            report.add(Level::Note, "cluster", "security", reason);
        }
        if topics.is_empty() {
            let reason = "there is no topic that this client may see";
            report.add(Level::Note, "cluster", "topics", reason);
        }
        let all_configs = source.with_retries(async |it| configs::by_topic(it, &topics).await);
        let all_configs = all_configs.await?;
        let sizes = sizes(source, &topics).await;
        let total = match &sizes {
            Ok(Some(sizes)) => Ok(vec![total_size(sizes, &all_configs)]),
            Ok(None) => {
                let reason = "the size to copy is unknown: the source has no DescribeLogDirs";
                Ok(vec![(Level::Note, reason.to_owned())])
            }
            Err(reason) => Err(reason.clone()),
        };
        let broker = configs::for_any_broker(&mut source.client).await;
        for (check, findings) in [
            ("replication", Ok(replication(&source.cluster))),
            ("acls", assess_cluster::acls(&mut source.client).await),
            ("quotas", assess_cluster::quotas(&mut source.client).await),
            ("users", Ok(assess_cluster::users(&mut source.client).await)),
            (
                "configs",
                broker
                    .map(|it| assess_cluster::broker_configs(fencepost, &it))
                    .map_err(Failure::from),
            ),
            ("size", total),
        ] {
            add(report, "cluster", check, findings);
        }
        let sizes = sizes.ok().flatten().unwrap_or_default();
        for (topic, configs) in all_configs {
            let subject = format!("topic {topic}");
            let size = sizes.get(&topic).copied().filter(|_| is_local(&configs));
            let max_message_bytes = configs
                .iter()
                .find_map(|it| configs::value(it, "max.message.bytes")?.parse().ok());
            let configs = configs.map(|it| topic_configs(fencepost, &it));
            add(report, &subject, "configs", configs.map_err(Failure::from));
            let records = check_records(source, &topic, size, max_message_bytes).await;
            add(report, &subject, "records", records);
        }
        if let Err(reason) =
            assess_groups::assess(fencepost, &self.selection, source, &topics, report).await
        {
            add(report, "cluster", "groups", Err(reason));
        }
        let topics = topics.into_iter().collect();
        let links = self.links.gather(source, &hidden, inventory, &topics);
        Box::pin(links).await.report(&topics, report);
        Ok(())
    }
}

fn replication(cluster: &Cluster) -> Vec<(Level, String)> {
    let counts = cluster.partitions.values().map(|it| it.replicas.len());
    let max_replicas = counts.max().filter(|count| *count > 1);
    let reason = |count| format!("{count} replicas become one; Fencepost relies on its storage");
    max_replicas
        .iter()
        .map(|count| (Level::Note, reason(count)))
        .collect()
}

fn topic_configs(fencepost: &dyn Broker, source: &ConfigMap) -> Vec<(Level, String)> {
    // The configs that `mirror` would copy or skip, and any reasons why it would reject the topic.
    let portable = portable(fencepost, source);
    let without_effect =
        (portable.configs.iter()).filter(|(key, value)| fencepost.ignores_topic_config(key, value));
    let reasons = without_effect
        .map(|(key, value)| format!("{key}={value} is stored but has no effect"))
        .chain(
            portable
                .skipped
                .iter()
                .map(|reason| format!("a config is not copied: {reason}")),
        );
    let blockers = portable
        .blockers
        .into_iter()
        .map(|reason| (Level::Fail, reason));
    or_pass(
        blockers
            .chain(reasons.map(|reason| (Level::Note, reason)))
            .collect(),
        "every config takes effect",
    )
}

pub(super) fn or_pass(findings: Vec<(Level, String)>, reason: &str) -> Vec<(Level, String)> {
    if findings.is_empty() {
        vec![(Level::Pass, reason.to_owned())]
    } else {
        findings
    }
}

/// Whether a topic is known to be stored only on the brokers' disks.
fn is_local(configs: &Result<ConfigMap, ClientError>) -> bool {
    let is_tiered = |it| configs::value(it, "remote.storage.enable") == Some("true");
    configs.as_ref().is_ok_and(|it| !is_tiered(it))
}

fn total_size(
    sizes: &BTreeMap<String, i64>,
    all_configs: &BTreeMap<String, Result<ConfigMap, ClientError>>,
) -> (Level, String) {
    let bytes: i64 = sizes.values().sum();
    match all_configs.values().filter(|it| !is_local(it)).count() {
        0 => {
            let topics = pluralize(sizes.len(), "topic");
            (Level::Pass, format!("{topics} with {bytes} bytes to copy"))
        }
        tiered => {
            let reason = format!(
                "the size to copy is unknown: the brokers' disks hold {bytes} bytes, and {} may \
                 have more in tiered storage",
                pluralize(tiered, "topic")
            );
            (Level::Note, reason)
        }
    }
}

/// The bytes of each topic's leader replicas, without those in tiered storage.
async fn sizes(
    source: &mut ClusterClient,
    topics: &[String],
) -> Result<Option<BTreeMap<String, i64>>, Failure> {
    if !source
        .client
        .supports::<DescribeLogDirsRequest>(None, 0)
        .await?
    {
        return Ok(None);
    }
    let mut replica_sizes = BTreeMap::new();
    for (id, address) in &source.cluster.brokers {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response = source.client.call(Some(address), |_| request).await?;
        check(response.error_code, || {
            format!("DescribeLogDirs on {address}")
        })?;
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            for partition in topic
                .partitions
                .iter()
                .filter(|partition| !partition.is_future_key)
            {
                let topic_partition = PartitionId::new(&topic.name, partition.partition_index);
                replica_sizes.insert((*id, topic_partition), partition.partition_size);
            }
        }
    }
    let size = |(topic_partition, metadata): (&PartitionId, &PartitionMetadata)| {
        // Older brokers respond to a client without permission with an empty list.
        replica_sizes.get(&(metadata.leader, topic_partition.clone())).ok_or_else(|| {
            Failure::Inconclusive(format!(
                "the size is unknown: DescribeLogDirs omits {topic_partition}; the client needs \
                 the Describe permission on the cluster"
            ))
        })
    };
    let sum = |topic: &String| {
        let bytes: Result<i64, Failure> = source.cluster.partitions_of(topic).map(size).sum();
        Ok((topic.clone(), bytes?))
    };
    topics.iter().map(sum).collect::<Result<_, _>>().map(Some)
}

/// Checks for open transactions, and checks the format and size of each partition's first batch.
async fn check_records(
    source: &mut ClusterClient,
    topic: &String,
    size: Option<i64>,
    max_message_bytes: Option<usize>,
) -> Findings {
    let code = source.cluster.topics.get(topic).map_or(0, |it| it.code);
    check(code, || format!("topic {topic}"))?;
    let topic_partitions: Vec<PartitionId> = source.cluster.partition_ids([topic]);
    let (mut findings, mut registry) = (Vec::new(), None);
    if let Some(bytes) = max_message_bytes.filter(|it| *it > PORTABLE_BATCH_LEN_MAX) {
        let reason = format!("max.message.bytes is {bytes}, so mirror may fail: {BATCH_LIMITS}");
        findings.push((Level::Note, reason));
    }
    for (topic_partition, bounds) in all(source.bounds(&topic_partitions).await)? {
        let partition = topic_partition.partition;
        if bounds.stable < bounds.end {
            let reason = format!(
                "partition {partition} has an open transaction from offset {}; it must end \
                 before the cut-over",
                bounds.stable
            );
            findings.push((Level::Note, reason));
        }
        let first = first_batches(source, &topic_partition, bounds).await;
        registry = registry.or_else(|| registry_note(first.clone().ok()?));
        let is_unreadable = first.is_err();
        let finding = first.map_or_else(
            |reason| Some((Level::Unknown, format!("was not read: {reason}"))),
            check_first_batch,
        );
        findings.extend(
            finding.map(|(level, reason)| (level, format!("partition {partition} {reason}"))),
        );
        if is_unreadable {
            // Each further partition might also wait for the full timeout.
            break;
        }
    }
    let size = size.map_or("of unknown size".to_owned(), |it| {
        format!("with {it} bytes")
    });
    let partitions = pluralize(topic_partitions.len(), "partition");
    let mut findings = or_pass(findings, &format!("{partitions} {size} can be mirrored"));
    findings.extend(registry.map(|it| (Level::Note, it)));
    Ok(findings)
}

/// The start of a partition's log; empty only if the log is.
async fn first_batches(
    source: &mut ClusterClient,
    topic_partition: &PartitionId,
    mut bounds: Bounds,
) -> Result<Bytes, Failure> {
    let mut retry = source.client.retry();
    while bounds.start < bounds.end {
        let fetch = source.fetch_one(topic_partition, bounds.start, Isolation::ReadUncommitted);
        let records = fetch.await?.and_then(|it| it.data.records);
        if let Some(records) = records.filter(|it| !it.is_empty()) {
            return Ok(records);
        }
        if !retry.again().await {
            let reason = format!("the broker returns no records; {SLOW_STORAGE_HINT}");
            return Err(Failure::Inconclusive(reason));
        }
        // Retention may have moved the start.
        bounds = all(source.bounds([topic_partition]).await)?[topic_partition];
    }
    Ok(Bytes::new())
}

/// A finding if the first batch is invalid, or too large for some stores.
fn check_first_batch(mut records: Bytes) -> Option<(Level, String)> {
    let len = match split(&mut records) {
        Ok(batch) => batch?.bytes().len(),
        Err(reason) => return Some((Level::Fail, format!("cannot be mirrored: {reason}"))),
    };
    let level = if len > BATCH_LEN_MAX {
        Level::Fail
    } else {
        Level::Note
    };
    (len > PORTABLE_BATCH_LEN_MAX)
        .then(|| (level, format!("has a batch of {len} bytes: {BATCH_LIMITS}")))
}
