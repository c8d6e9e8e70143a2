//! The read-only subcommands of `fencepost topic`: `list`, `describe` and `partitions`.

use std::collections::BTreeMap;

use clap::Args;
use gateway_client::Client;
use gateway_client::configs::{self, Source};
use gateway_client::list_offsets::{EARLIEST, Isolation, LATEST, query_offsets};
use gateway_client::topics::{Cluster, PartitionId, PartitionMetadata};
use serde::Serialize;

use crate::output::{Columns, Failure, Row, joined, or_dash};

/// Arguments of `fencepost topic list`.
#[derive(Debug, Clone, Args)]
pub(super) struct List {
    /// Omit internal topics
    #[arg(long)]
    exclude_internal: bool,
}

/// A topic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicListing {
    topic: String,
    partitions: usize,
    replication_factor: usize,
    topic_id: Option<String>,
    is_internal: bool,
    /// The topic's error code in the Metadata response.
    error_code: i16,
}

impl Row for TopicListing {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITIONS", |it| it.partitions.to_string()),
        ("REPLICATION-FACTOR", |it| it.replication_factor.to_string()),
    ];
    const WIDE: Columns<Self> = &[
        ("TOPIC-ID", |it| or_dash(it.topic_id.as_ref())),
        ("INTERNAL", |it| it.is_internal.to_string()),
        ("ERROR-CODE", |it| it.error_code.to_string()),
    ];
}

impl List {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<TopicListing>, Failure> {
        // All topics, without auto-creation.
        let cluster = Cluster::load(client, None, false).await?;
        let topics = cluster.topics.iter();
        let selected = topics.filter(|(_, topic)| !(self.exclude_internal && topic.is_internal));
        Ok(selected.map(|(name, _)| listing(&cluster, name)).collect())
    }
}

fn listing(cluster: &Cluster, name: &str) -> TopicListing {
    let topic = cluster.topics.get(name).cloned().unwrap_or_default();
    let metadata: Vec<&PartitionMetadata> = cluster
        .partitions_of(name)
        .map(|(_, metadata)| metadata)
        .collect();
    TopicListing {
        topic: name.to_owned(),
        partitions: metadata.len(),
        replication_factor: metadata
            .first()
            .map_or(0, |metadata| metadata.replicas.len()),
        topic_id: (!topic.id.is_nil()).then(|| topic.id.to_string()),
        is_internal: topic.is_internal,
        error_code: topic.code,
    }
}

/// Arguments of `fencepost topic describe`.
#[derive(Debug, Clone, Args)]
pub(super) struct Describe {
    /// Topic names [default: all]
    topics: Vec<String>,
}

/// A topic and its config overrides.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TopicDescription {
    #[serde(flatten)]
    listed: TopicListing,
    configs: BTreeMap<String, Option<String>>,
}

impl Row for TopicDescription {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.listed.topic.clone()),
        ("PARTITIONS", |it| it.listed.partitions.to_string()),
        ("REPLICATION-FACTOR", |it| {
            it.listed.replication_factor.to_string()
        }),
        ("CONFIGS", |it| {
            let configs = (it.configs.iter())
                .map(|(key, value)| format!("{key}={}", or_dash(value.as_ref())));
            or_dash((!it.configs.is_empty()).then(|| joined(configs, ",")))
        }),
    ];
    const WIDE: Columns<Self> = &[
        ("TOPIC-ID", |it| or_dash(it.listed.topic_id.as_ref())),
        ("INTERNAL", |it| it.listed.is_internal.to_string()),
        ("ERROR-CODE", |it| it.listed.error_code.to_string()),
    ];
}

impl Describe {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<TopicDescription>, Failure> {
        let cluster = Cluster::load_checked(client, topic_filter(&self.topics)).await?;
        let topics: Vec<String> = cluster.topics.keys().cloned().collect();
        let mut overrides: BTreeMap<String, BTreeMap<String, Option<String>>> = BTreeMap::new();
        // `false` omits the configs' documentation.
        for config in configs::list_for_topics(client, &topics, false).await? {
            if config.source == Source::Topic {
                let of_topic = overrides.entry(config.topic).or_default();
                of_topic.insert(config.key, config.value);
            }
        }
        let rows = topics.iter().map(|name| TopicDescription {
            listed: listing(&cluster, name),
            configs: overrides.remove(name).unwrap_or_default(),
        });
        Ok(rows.collect())
    }
}

/// The topic filter; `None` selects all topics.
fn topic_filter(topics: &[String]) -> Option<&[String]> {
    (!topics.is_empty()).then_some(topics)
}

/// Arguments of `fencepost topic partitions`.
#[derive(Debug, Clone, Args)]
pub(super) struct Partitions {
    /// Topic names [default: all]
    topics: Vec<String>,
}

/// A partition. Its offsets are absent if it has no leader to query.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartitionState {
    topic: String,
    partition: i32,
    leader: Option<i32>,
    leader_epoch: Option<i32>,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    log_start_offset: Option<i64>,
    last_stable_offset: Option<i64>,
    high_watermark: Option<i64>,
}

impl Row for PartitionState {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("LEADER", |it| or_dash(it.leader)),
        ("REPLICAS", |it| joined(&it.replicas, ",")),
        ("ISR", |it| joined(&it.isr, ",")),
        ("LOG-START-OFFSET", |it| or_dash(it.log_start_offset)),
        ("LAST-STABLE-OFFSET", |it| or_dash(it.last_stable_offset)),
        ("HIGH-WATERMARK", |it| or_dash(it.high_watermark)),
    ];
    const WIDE: Columns<Self> = &[("LEADER-EPOCH", |it| or_dash(it.leader_epoch))];
}

impl Partitions {
    pub(super) async fn run(self, client: &mut Client) -> Result<Vec<PartitionState>, Failure> {
        let cluster = Cluster::load_checked(client, topic_filter(&self.topics)).await?;
        let leaders = cluster.leaders();
        let topic_partitions: Vec<&PartitionId> = leaders.keys().collect();
        // The log start offsets, last stable offsets and high watermarks, in this order.
        let mut offsets = Vec::new();
        for (time, isolation) in [
            (EARLIEST, Isolation::ReadUncommitted),
            (LATEST, Isolation::ReadCommitted),
            (LATEST, Isolation::ReadUncommitted),
        ] {
            let topic_partitions = topic_partitions.iter().copied();
            offsets.push(query_offsets(client, &leaders, topic_partitions, time, isolation).await?);
        }
        let offset_of = |query: usize, topic_partition: &PartitionId| {
            let (code, offset) = offsets.get(query)?.get(topic_partition)?;
            offset.filter(|_| *code == 0)
        };
        let rows = cluster
            .partitions
            .iter()
            .map(|(topic_partition, metadata)| PartitionState {
                topic: topic_partition.topic.clone(),
                partition: topic_partition.partition,
                leader: (metadata.leader >= 0).then_some(metadata.leader),
                leader_epoch: (metadata.leader_epoch >= 0).then_some(metadata.leader_epoch),
                replicas: metadata.replicas.clone(),
                isr: metadata.in_sync.clone(),
                log_start_offset: offset_of(0, topic_partition),
                last_stable_offset: offset_of(1, topic_partition),
                high_watermark: offset_of(2, topic_partition),
            });
        Ok(rows.collect())
    }
}
