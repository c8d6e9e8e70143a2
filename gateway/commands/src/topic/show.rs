//! The read-only subcommands of `fencepost topic`: `list`, `describe` and `partitions`.

use std::collections::BTreeMap;

use clap::Args;
use gateway_client::Client;
use gateway_client::configs::{self, Source};
use gateway_client::list_offsets::{EARLIEST, Isolation, LATEST, query_offsets};
use gateway_client::topics::{Cluster, PartitionId, PartitionMetadata};
use serde::Serialize;

use crate::output::{Failure, Row, or_dash};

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
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITIONS", "REPLICATION-FACTOR"];
    const WIDE: &'static [&'static str] = &["TOPIC-ID", "INTERNAL", "ERROR-CODE"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partitions.to_string(),
            self.replication_factor.to_string(),
        ]
    }

    fn wide_cells(&self) -> Vec<String> {
        vec![
            or_dash(self.topic_id.as_ref()),
            self.is_internal.to_string(),
            self.error_code.to_string(),
        ]
    }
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
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "PARTITIONS", "REPLICATION-FACTOR", "CONFIGS"];
    const WIDE: &'static [&'static str] = TopicListing::WIDE;

    fn cells(&self) -> Vec<String> {
        let configs = self.configs.iter();
        let configs: Vec<String> = configs
            .map(|(key, value)| format!("{key}={}", or_dash(value.as_ref())))
            .collect();
        let mut cells = self.listed.cells();
        cells.push(if configs.is_empty() {
            "-".to_owned()
        } else {
            configs.join(",")
        });
        cells
    }

    fn wide_cells(&self) -> Vec<String> {
        self.listed.wide_cells()
    }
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
    const HEADINGS: &'static [&'static str] = &[
        "TOPIC",
        "PARTITION",
        "LEADER",
        "REPLICAS",
        "ISR",
        "LOG-START-OFFSET",
        "LAST-STABLE-OFFSET",
        "HIGH-WATERMARK",
    ];
    const WIDE: &'static [&'static str] = &["LEADER-EPOCH"];

    fn cells(&self) -> Vec<String> {
        let list = |ids: &[i32]| {
            let ids: Vec<String> = ids.iter().map(i32::to_string).collect();
            ids.join(",")
        };
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            or_dash(self.leader),
            list(&self.replicas),
            list(&self.isr),
            or_dash(self.log_start_offset),
            or_dash(self.last_stable_offset),
            or_dash(self.high_watermark),
        ]
    }

    fn wide_cells(&self) -> Vec<String> {
        vec![or_dash(self.leader_epoch)]
    }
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
                topic: topic_partition.0.clone(),
                partition: topic_partition.1,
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
