//! `fencepost assess`: reports what would work, differ or block if a cluster moved to Fencepost
//! with `fencepost mirror`. It only reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::Args;
use gateway::client::batches::split;
use gateway::client::configs::{self, ConfigMap};
use gateway::client::cursor::SLOW_STORAGE_HINT;
use gateway::client::error::ClientError;
use gateway::client::groups;
use gateway::client::list_offsets::Isolation;
use gateway::client::remote::{Bounds, Remote, all};
use gateway::client::security::Security;
use gateway::client::topics::{Cluster, PartitionId, PartitionMetadata};
use gateway::client::{Client, Connect, RETRY_BACKOFF};
use gateway::config::Settings;
use gateway::topic_config::keys::{self, Use};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeLogDirsRequest};

use super::mirror::BATCH_LEN_MAX;
use super::portable::portable;
use super::report::{Level, Report, Reporting};
use super::select::{self, GroupOffsets, Selection};
use super::{TIMEOUT_MS, incomplete, pluralize};
use crate::output::{Failure, check};

/// Broker configs that applications depend on.
const BROKER_KEYS: [&str; 11] = [
    "transaction.max.timeout.ms",
    "group.min.session.timeout.ms",
    "group.max.session.timeout.ms",
    "group.consumer.session.timeout.ms",
    "group.consumer.heartbeat.interval.ms",
    "group.consumer.assignors",
    "group.consumer.max.size",
    "offsets.retention.minutes",
    METADATA_LIMIT,
    "auto.create.topics.enable",
    "num.partitions",
];
const METADATA_LIMIT: &str = "offset.metadata.max.bytes";
const SECURITY_DISABLED: i16 = 54;
/// The largest batch that every store accepts.
const PORTABLE_BATCH_LEN_MAX: usize = 16 << 20;
const BATCH_LIMITS: &str =
    "the default store takes batches of up to 64 MiB; layout=kv, PostgreSQL and S3 take 16 MiB";

/// Arguments of `fencepost assess`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Assess {
    /// Bootstrap address of the cluster
    source: String,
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
type Findings = Result<Vec<(Level, String)>, Failure>;

/// Adds the findings of a check. A check that failed is reported as `Level::Unknown`.
fn add(report: &mut Report, subject: &str, check: &'static str, found: Findings) {
    for (level, why) in found.unwrap_or_else(|why| vec![(Level::Unknown, why.to_string())]) {
        report.add(level, subject, check, why);
    }
}

impl Assess {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        self.reporting.begin()?;
        let report = Box::pin(self.assess()).await.map_err(incomplete)?;
        self.reporting.finish(report)
    }

    async fn assess(&self) -> Result<Report, Failure> {
        let security = self.command_config.as_ref();
        let source = &mut Remote::open(&Connect::to(&self.source, security, self.timeout)).await?;
        let title = format!("fencepost assess {}", self.source);
        let mut report = Report::new(title, ["blocks", "unknown", "changes", "works"]);
        let topics = self.selection.checked_topics(source).await?;
        if security.is_some_and(Security::is_secured) {
            let why = "clients use TLS or SASL, so set them up on Fencepost; \
                       SCRAM passwords cannot be copied, and Kerberos and OAUTHBEARER \
                       are not supported";
            report.add(Level::Note, "cluster", "security", why);
        }
        if topics.is_empty() {
            let why = "there is no topic that this client may see";
            report.add(Level::Note, "cluster", "topics", why);
        }
        let described = source.with_retries(async |it| configs::by_topic(it, &topics).await);
        let described = described.await?;
        let sizes = sizes(source, &topics).await;
        let total = sizes.clone().map(|sizes| vec![total(&sizes, &described)]);
        let broker = configs::for_any_broker(&mut source.client).await;
        for (check, found) in [
            ("replication", Ok(replication(&source.cluster))),
            ("acls", acls(&mut source.client).await),
            ("quotas", quotas(&mut source.client).await),
            (
                "configs",
                broker.map(|it| broker_configs(&it)).map_err(Failure::from),
            ),
            ("size", total),
        ] {
            add(&mut report, "cluster", check, found);
        }
        let sizes = sizes.unwrap_or_default();
        for (topic, configs) in described {
            let subject = format!("topic {topic}");
            let size = sizes.get(&topic).copied().filter(|_| is_local(&configs));
            let largest = configs
                .iter()
                .find_map(|it| configs::value(it, "max.message.bytes")?.parse().ok());
            let configs = configs.map(|it| topic_configs(&it));
            add(
                &mut report,
                &subject,
                "configs",
                configs.map_err(Failure::from),
            );
            let records = records(source, &topic, size, largest).await;
            add(&mut report, &subject, "records", records);
        }
        if let Err(why) = self.groups(source, &topics, &mut report).await {
            add(&mut report, "cluster", "groups", Err(why));
        }
        Ok(report)
    }

    async fn groups(
        &self,
        source: &mut Remote,
        topics: &[String],
        report: &mut Report,
    ) -> Result<(), Failure> {
        let with_offsets = self.selection.groups(source, topics, false).await?;
        // Other groups matter too, unless only some topics are to move.
        let includes_all_groups = !self.selection.has_topic_patterns();
        for listed in select::list(source).await? {
            let name = &listed.group;
            let offsets = with_offsets.get(name);
            if !self.selection.has_group(name) || (offsets.is_none() && !includes_all_groups) {
                continue;
            }
            let found = match (listed.kind.to_ascii_lowercase().as_str(), offsets) {
                ("" | "classic" | "consumer", Some(Err(why))) => Err(why.clone()),
                ("" | "classic", _) => {
                    Ok((Level::Pass, "the classic protocol is supported".to_owned()))
                }
                ("consumer", _) => assignor(source, name).await,
                (kind, _) => Ok((Level::Fail, format!("{kind} groups are not supported"))),
            };
            add(
                report,
                &format!("group {name}"),
                "protocol",
                found.map(|it| vec![it]),
            );
            if let Some(why) = offsets.and_then(long_metadata) {
                report.add(Level::Note, format!("group {name}"), "offsets", why);
            }
            if listed.kind.eq_ignore_ascii_case("consumer") {
                let set = configs::group_overrides(&mut source.client, name).await;
                let note = |it| {
                    (
                        Level::Note,
                        format!("{it} is not copied; set it on Fencepost"),
                    )
                };
                let notes = set
                    .map_err(Failure::from)
                    .map(|set| set.into_iter().map(note).collect());
                add(report, &format!("group {name}"), "configs", notes);
            }
        }
        Ok(())
    }
}

/// Why Fencepost would reject an offset of this group by default.
fn long_metadata(group: &GroupOffsets) -> Option<String> {
    let offsets = group.iter().flat_map(BTreeMap::values);
    let longest = offsets.map(|it| it.metadata.encode_utf16().count()).max()?;
    let ours: usize = Settings::default().get(METADATA_LIMIT).value.parse().ok()?;
    (longest > ours).then(|| {
        format!(
            "mirror fails unless {METADATA_LIMIT} is at least {longest} on Fencepost, whose \
             default is {ours}"
        )
    })
}

/// Whether Fencepost has the assignor of a consumer group.
async fn assignor(source: &mut Remote, group: &str) -> Result<(Level, String), Failure> {
    let described = source.with_retries(async |it| groups::describe(it, group).await);
    Ok(match described.await?.protocol_data.as_str() {
        "" | "uniform" | "range" => (Level::Pass, "the consumer protocol is supported".to_owned()),
        other => (
            Level::Fail,
            format!("the assignor {other} is missing; use uniform or range"),
        ),
    })
}

fn replication(cluster: &Cluster) -> Vec<(Level, String)> {
    let counts = cluster.partitions.values().map(|it| it.replicas.len());
    let most = counts.max().filter(|count| *count > 1);
    let why = |count| format!("{count} replicas become one; Fencepost relies on its storage");
    most.iter().map(|count| (Level::Note, why(count))).collect()
}

async fn acls(client: &mut Client) -> Findings {
    let response = client
        .call(None, |_| gateway::client::acls::match_all())
        .await?;
    if response.error_code != SECURITY_DISABLED {
        check(response.error_code, || "DescribeAcls".to_owned())?;
    }
    Ok(vec![
        match response.resources.iter().map(|it| it.acls.len()).sum() {
            0_usize => (Level::Pass, "there are no ACLs".to_owned()),
            count => (
                Level::Note,
                format!(
                    "{}: set authorizer.class.name, and run mirror with --acls",
                    pluralize(count, "ACL")
                ),
            ),
        },
    ])
}

async fn quotas(client: &mut Client) -> Findings {
    let response = client
        .call(None, |_| DescribeClientQuotasRequest::default())
        .await?;
    check(response.error_code, || "DescribeClientQuotas".to_owned())?;
    Ok(vec![
        match response.entries.map_or(0, |entries| entries.len()) {
            0 => (Level::Pass, "there are no quotas".to_owned()),
            count => (
                Level::Note,
                format!("{} would not be enforced", pluralize(count, "quota")),
            ),
        },
    ])
}

fn broker_configs(source: &ConfigMap) -> Vec<(Level, String)> {
    let differing = BROKER_KEYS.into_iter().filter_map(|key| {
        let ours = Settings::default().get(key).value;
        let why = match configs::value(source, key) {
            Some(value) if value == ours => return None,
            Some(value) => {
                format!("{key} is {value}; set it on Fencepost, whose default is {ours}")
            }
            // Older brokers do not have the consumer protocol.
            None if key.starts_with("group.consumer.") => return None,
            None => format!("{key} is not reported; Fencepost's default is {ours}"),
        };
        Some((Level::Note, why))
    });
    or_pass(differing.collect(), "timeouts and defaults are the same")
}

fn topic_configs(source: &ConfigMap) -> Vec<(Level, String)> {
    let portable = portable(source);
    // `Use::Fixed` marks a config that Fencepost accepts but ignores.
    let without_effect = portable.kept.iter().filter(|(key, value)| {
        keys::find(key).is_some_and(|it| matches!(it.usage, Use::Fixed(_)) && it.default != *value)
    });
    let reasons = without_effect
        .map(|(key, value)| format!("{key}={value} is stored but has no effect"))
        .chain(
            portable
                .skipped
                .iter()
                .map(|why| format!("a config is not copied: {why}")),
        );
    let blockers = portable.blockers.into_iter().map(|why| (Level::Fail, why));
    or_pass(
        blockers
            .chain(reasons.map(|why| (Level::Note, why)))
            .collect(),
        "every config takes effect",
    )
}

fn or_pass(found: Vec<(Level, String)>, why: &str) -> Vec<(Level, String)> {
    if found.is_empty() {
        vec![(Level::Pass, why.to_owned())]
    } else {
        found
    }
}

/// Whether a topic is known to be stored only on the brokers' disks.
fn is_local(configs: &Result<ConfigMap, ClientError>) -> bool {
    let is_tiered = |it| configs::value(it, "remote.storage.enable") == Some("true");
    configs.as_ref().is_ok_and(|it| !is_tiered(it))
}

fn total(
    sizes: &BTreeMap<String, i64>,
    described: &BTreeMap<String, Result<ConfigMap, ClientError>>,
) -> (Level, String) {
    let bytes: i64 = sizes.values().sum();
    match described.values().filter(|it| !is_local(it)).count() {
        0 => {
            let topics = pluralize(sizes.len(), "topic");
            (Level::Pass, format!("{topics} with {bytes} bytes to copy"))
        }
        tiered => {
            let why = format!(
                "the size to copy is unknown: the brokers' disks hold {bytes} bytes, and {} may \
                 have more in tiered storage",
                pluralize(tiered, "topic")
            );
            (Level::Note, why)
        }
    }
}

/// The bytes of each topic's leader replicas, without those in tiered storage.
async fn sizes(source: &mut Remote, topics: &[String]) -> Result<BTreeMap<String, i64>, Failure> {
    let mut listed = BTreeMap::new();
    for (id, address) in &source.cluster.brokers {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response = source.client.call(Some(address), |_| request).await?;
        check(response.error_code, || {
            format!("DescribeLogDirs on {address}")
        })?;
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            for it in topic.partitions.iter().filter(|it| !it.is_future_key) {
                let topic_partition = (topic.name.to_string(), it.partition_index);
                listed.insert((*id, topic_partition), it.partition_size);
            }
        }
    }
    let size = |(topic_partition, metadata): (&PartitionId, &PartitionMetadata)| {
        // Older brokers respond to a client without permission with an empty list.
        listed.get(&(metadata.leader, topic_partition.clone())).ok_or_else(|| {
            Failure::Inconclusive(format!(
                "the size is unknown: DescribeLogDirs omits {}-{}; the client needs the Describe \
                 permission on the cluster",
                topic_partition.0, topic_partition.1
            ))
        })
    };
    let sum = |topic: &String| {
        let bytes: Result<i64, Failure> = source.cluster.partitions_of(topic).map(size).sum();
        Ok((topic.clone(), bytes?))
    };
    topics.iter().map(sum).collect()
}

/// Checks for open transactions, and checks the format and size of each partition's first batch.
async fn records(
    source: &mut Remote,
    topic: &String,
    size: Option<i64>,
    largest: Option<usize>,
) -> Findings {
    let code = source.cluster.topics.get(topic).map_or(0, |it| it.code);
    check(code, || format!("topic {topic}"))?;
    let topic_partitions: Vec<PartitionId> = source.cluster.partition_ids([topic]);
    let mut found = Vec::new();
    if let Some(bytes) = largest.filter(|it| *it > PORTABLE_BATCH_LEN_MAX) {
        let why = format!("max.message.bytes is {bytes}, so mirror may fail: {BATCH_LIMITS}");
        found.push((Level::Note, why));
    }
    for (topic_partition, bounds) in all(source.bounds(&topic_partitions).await)? {
        let partition = topic_partition.1;
        if bounds.stable < bounds.end {
            let why = format!(
                "partition {partition} has an open transaction from offset {}; it must end \
                 before the cut-over",
                bounds.stable
            );
            found.push((Level::Note, why));
        }
        let first = first_batches(source, &topic_partition, bounds).await;
        let is_unreadable = first.is_err();
        let finding = first.map_or_else(
            |why| Some((Level::Unknown, format!("was not read: {why}"))),
            check_first_batch,
        );
        found.extend(finding.map(|(level, why)| (level, format!("partition {partition} {why}"))));
        if is_unreadable {
            // Each further partition might also wait for the full timeout.
            break;
        }
    }
    let size = size.map_or("of unknown size".to_owned(), |it| {
        format!("with {it} bytes")
    });
    let partitions = pluralize(topic_partitions.len(), "partition");
    Ok(or_pass(
        found,
        &format!("{partitions} {size} can be mirrored"),
    ))
}

/// The start of a partition's log; empty only if the log is.
async fn first_batches(
    source: &mut Remote,
    topic_partition: &PartitionId,
    mut bounds: Bounds,
) -> Result<Bytes, Failure> {
    let deadline = source.client.monotonic() + source.client.timeout();
    while bounds.start < bounds.end {
        let fetch = source.fetch_one(topic_partition, bounds.start, Isolation::ReadUncommitted);
        let records = fetch.await?.and_then(|it| it.data.records);
        if let Some(records) = records.filter(|it| !it.is_empty()) {
            return Ok(records);
        }
        if source.client.monotonic() > deadline {
            let why = format!("the broker returns no records; {SLOW_STORAGE_HINT}");
            return Err(Failure::Inconclusive(why));
        }
        source.client.sleep(RETRY_BACKOFF).await;
        // Retention may have moved the start.
        bounds = all(source.bounds([topic_partition]).await)?[topic_partition];
    }
    Ok(Bytes::new())
}

/// A finding if the first batch is invalid, or too large for some stores.
fn check_first_batch(mut records: Bytes) -> Option<(Level, String)> {
    let len = match split(&mut records) {
        Ok(batch) => batch?.bytes().len(),
        Err(why) => return Some((Level::Fail, format!("cannot be mirrored: {why}"))),
    };
    let level = if len > BATCH_LEN_MAX {
        Level::Fail
    } else {
        Level::Note
    };
    (len > PORTABLE_BATCH_LEN_MAX)
        .then(|| (level, format!("has a batch of {len} bytes: {BATCH_LIMITS}")))
}
