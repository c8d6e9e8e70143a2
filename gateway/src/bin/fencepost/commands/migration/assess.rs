//! `fencepost assess`: what would work, differ or block if a cluster moved to Fencepost. It only
//! reads.

use std::collections::BTreeMap;

use clap::Args;
use gateway::config::Settings;
use gateway::topic_config::keys::{self, Use};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeLogDirsRequest};

use super::mirror::portable;
use super::report::{Level, Report, Reporting};
use super::select::{self, Selection};
use super::{TIMEOUT_MS, counted, incomplete};
use crate::client::batches::split;
use crate::client::configs::{self, Described};
use crate::client::ends::Isolation;
use crate::client::groups;
use crate::client::remote::{Remote, all};
use crate::client::security::Security;
use crate::client::topics::{Cluster, Place};
use crate::client::{Client, Connect};
use crate::output::{Failure, check};

/// Broker configs that applications depend on.
const BROKER_KEYS: [&str; 10] = [
    "transaction.max.timeout.ms",
    "group.min.session.timeout.ms",
    "group.max.session.timeout.ms",
    "group.consumer.session.timeout.ms",
    "group.consumer.heartbeat.interval.ms",
    "group.consumer.assignors",
    "group.consumer.max.size",
    "offsets.retention.minutes",
    "auto.create.topics.enable",
    "num.partitions",
];
const SECURITY_DISABLED: i16 = 54;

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

/// Levels with their reasons.
type Found = Result<Vec<(Level, String)>, Failure>;

/// Adds what a check found. What could not be read is unknown.
fn add(report: &mut Report, subject: &str, check: &'static str, found: Found) {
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
        let topics = self.selection.checked(source).await?;
        if security.is_some_and(Security::is_secured) {
            let why = "clients use TLS or SASL, so set them up on Fencepost; \
                       SCRAM passwords cannot be copied, and Kerberos and OAUTHBEARER \
                       are not supported";
            report.add(Level::Note, "cluster", "security", why);
        }
        let sizes = sizes(source, &topics).await;
        let total = sizes.clone().map(|sizes| {
            let (bytes, topics) = (sizes.values().sum::<i64>(), counted(topics.len(), "topic"));
            vec![(Level::Pass, format!("{topics} with {bytes} bytes to copy"))]
        });
        let broker = configs::of_a_broker(&mut source.client).await;
        for (check, found) in [
            ("replication", Ok(replication(&source.cluster))),
            ("acls", acls(&mut source.client).await),
            ("quotas", quotas(&mut source.client).await),
            ("configs", broker.map(|it| broker_configs(&it))),
            ("size", total),
        ] {
            add(&mut report, "cluster", check, found);
        }
        let sizes = sizes.unwrap_or_default();
        let described = source.persist(async |it| configs::of_each(it, &topics).await);
        for (topic, configs) in described.await? {
            let subject = format!("topic {topic}");
            let configs = configs.map(|it| topic_configs(&it));
            add(&mut report, &subject, "configs", configs);
            let records = records(source, &topic, sizes.get(&topic).copied()).await;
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
        let is_whole = !self.selection.has_topic_patterns();
        for listed in select::list(source).await? {
            let name = &listed.group;
            let offsets = with_offsets.get(name);
            if !self.selection.has_group(name) || (offsets.is_none() && !is_whole) {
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
            if listed.kind.eq_ignore_ascii_case("consumer") {
                let set = configs::set_on_group(&mut source.client, name).await;
                let note = |it| {
                    (
                        Level::Note,
                        format!("{it} is not copied; set it on Fencepost"),
                    )
                };
                let notes = set.map(|set| set.into_iter().map(note).collect());
                add(report, &format!("group {name}"), "configs", notes);
            }
        }
        Ok(())
    }
}

/// Whether Fencepost has the assignor of a consumer group.
async fn assignor(source: &mut Remote, group: &str) -> Result<(Level, String), Failure> {
    let described = source.persist(async |it| groups::describe(it, group).await);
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

async fn acls(client: &mut Client) -> Found {
    let response = client
        .call(None, |_| crate::client::acls::everything())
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
                    counted(count, "ACL")
                ),
            ),
        },
    ])
}

async fn quotas(client: &mut Client) -> Found {
    let response = client
        .call(None, |_| DescribeClientQuotasRequest::default())
        .await?;
    check(response.error_code, || "DescribeClientQuotas".to_owned())?;
    Ok(vec![
        match response.entries.map_or(0, |entries| entries.len()) {
            0 => (Level::Pass, "there are no quotas".to_owned()),
            count => (
                Level::Note,
                format!("{} would not be enforced", counted(count, "quota")),
            ),
        },
    ])
}

fn broker_configs(source: &Described) -> Vec<(Level, String)> {
    let differing = BROKER_KEYS.into_iter().filter_map(|key| {
        let (value, ours) = (
            configs::value(source, key)?,
            Settings::default().get(key).value,
        );
        let why = format!("{key} is {value}; set it on Fencepost, whose default is {ours}");
        (value != ours).then_some((Level::Note, why))
    });
    or_works(differing.collect(), "timeouts and defaults are the same")
}

fn topic_configs(source: &Described) -> Vec<(Level, String)> {
    let (kept, skipped) = portable(source);
    let without_effect = kept.iter().filter(|(key, value)| {
        keys::find(key).is_some_and(|it| matches!(it.usage, Use::Fixed(_)) && it.default != *value)
    });
    let reasons = without_effect
        .map(|(key, value)| format!("{key}={value} is stored but has no effect"))
        .chain(
            skipped
                .iter()
                .map(|why| format!("a config is not copied: {why}")),
        );
    or_works(
        reasons.map(|why| (Level::Note, why)).collect(),
        "every config takes effect",
    )
}

fn or_works(found: Vec<(Level, String)>, why: &str) -> Vec<(Level, String)> {
    if found.is_empty() {
        vec![(Level::Pass, why.to_owned())]
    } else {
        found
    }
}

/// The bytes of each topic's leader replicas.
async fn sizes(source: &mut Remote, topics: &[String]) -> Result<BTreeMap<String, i64>, Failure> {
    let mut sizes: BTreeMap<String, i64> = topics.iter().map(|it| (it.clone(), 0)).collect();
    for (id, address) in &source.cluster.brokers {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response = source.client.call(Some(address), |_| request).await?;
        check(response.error_code, || {
            format!("DescribeLogDirs on {address}")
        })?;
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            let leads = |index| {
                let held = source
                    .cluster
                    .partitions
                    .get(&(topic.name.to_string(), index));
                held.is_some_and(|held| held.leader == *id)
            };
            let led = topic
                .partitions
                .iter()
                .filter(|it| !it.is_future_key && leads(it.partition_index));
            if let Some(size) = sizes.get_mut(topic.name.as_str()) {
                *size += led.map(|it| it.partition_size).sum::<i64>();
            }
        }
    }
    Ok(sizes)
}

/// Open transactions, and the format of each partition's first batch.
async fn records(source: &mut Remote, topic: &String, size: Option<i64>) -> Found {
    let places: Vec<Place> = source.cluster.places([topic]);
    let mut found = Vec::new();
    for (place, bounds) in all(source.bounds(&places).await)? {
        let partition = place.1;
        if bounds.stable < bounds.end {
            let why = format!(
                "partition {partition} has an open transaction from offset {}; it must end \
                 before the cut-over",
                bounds.stable
            );
            found.push((Level::Note, why));
        }
        if bounds.start < bounds.end {
            let wanted = BTreeMap::from([(place, bounds.start)]);
            for first in all(source.fetch(&wanted, Isolation::ReadUncommitted).await)?.into_values()
            {
                if let Err(why) = split(&mut first.data.records.unwrap_or_default()) {
                    found.push((
                        Level::Fail,
                        format!("partition {partition} cannot be mirrored: {why}"),
                    ));
                }
            }
        }
    }
    let size = size
        .map(|size| format!(" with {size} bytes"))
        .unwrap_or_default();
    Ok(or_works(
        found,
        &format!(
            "{}{size} can be mirrored",
            counted(places.len(), "partition")
        ),
    ))
}
