//! `fencepost topic delete-records`: advances log start offsets, like `kafka-delete-records`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use gateway_client::Client;
use gateway_client::remote::{Bounds, ClusterClient, all};
use gateway_client::topics::{Cluster, PartitionId, str_bytes};
use gateway_formats::text::read_text;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, TopicName};
use serde::{Deserialize, Serialize};

use super::{Outcome, missing_result};
use crate::checks::{Check, Policy, require};
use crate::output::{Columns, Failure, Row, check};

/// The DeleteRecords offset that means the high watermark.
const HIGH_WATERMARK: i64 = -1;
const ALLOW_UNSTABLE: &str = "allow-unstable";
/// Maximum size of the offset file, in MiB.
const FILE_MIB_MAX: u64 = 16;

/// Arguments of `fencepost topic delete-records`.
#[derive(Debug, Clone, Args)]
pub(super) struct DeleteRecords {
    /// Topic name
    #[arg(required_unless_present = "offset_json_file", requires = "before")]
    topic: Option<String>,
    /// Delete from this partition; can be repeated
    #[arg(
        short,
        long = "partition",
        value_name = "N",
        conflicts_with = "all_partitions"
    )]
    partitions: Vec<i32>,
    /// Delete from all partitions
    #[arg(long)]
    all_partitions: bool,
    /// Delete the records before this offset; 'end' deletes all records
    #[arg(long, value_name = "OFFSET", value_parser = before, allow_hyphen_values = true)]
    before: Option<i64>,
    /// JSON file in the format of kafka-delete-records: {"partitions": [{"topic", "partition",
    /// "offset"}]}
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["topic", "partitions", "all_partitions"]
    )]
    offset_json_file: Option<PathBuf>,
    /// Show the new log start offsets without deleting records
    #[arg(long)]
    dry_run: bool,
    /// Also delete records from an open transaction's first on, which no read_committed consumer
    /// has read
    #[arg(long)]
    allow_unstable: bool,
}

fn before(text: &str) -> Result<i64, String> {
    match text {
        "end" | "-1" => Ok(HIGH_WATERMARK),
        number => match number.parse() {
            Ok(offset) if offset >= 0 => Ok(offset),
            _ => Err("must be a non-negative offset or 'end'".to_owned()),
        },
    }
}

/// A partition's log start offset before and after the deletion.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeletionRow {
    topic: String,
    partition: i32,
    log_start_offset: i64,
    low_watermark: i64,
    deleted: bool,
}

impl Row for DeletionRow {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("LOG-START-OFFSET", |it| it.log_start_offset.to_string()),
        ("LOW-WATERMARK", |it| it.low_watermark.to_string()),
        ("DELETED", |it| it.deleted.to_string()),
    ];
}

impl DeleteRecords {
    pub(super) async fn run(self, client: &mut Client) -> Result<Outcome<DeletionRow>, Failure> {
        let (cluster, targets) = self.target_offsets(client).await?;
        // Fail before any deletion if a partition is unknown or has no leader.
        for topic_partition in targets.keys() {
            cluster.leader(topic_partition)?;
        }
        let mut remote = ClusterClient {
            client: client.fork(),
            cluster: cluster.clone().into(),
        };
        let bounds = all(remote.bounds(targets.keys()).await)?;
        let policy = Policy::default().with(ALLOW_UNSTABLE, self.allow_unstable);
        require(&checks(&targets, &bounds), &policy, "nothing was deleted")?;
        let mut outcome = Outcome::new();
        for (topic_partition, offset) in &targets {
            let Bounds { start, end, .. } = bounds[topic_partition];
            // Records that arrive from now on were not checked.
            let offset = if *offset == HIGH_WATERMARK {
                end
            } else {
                *offset
            };
            let result = if self.dry_run {
                Ok(offset.max(start))
            } else {
                delete(
                    client,
                    cluster.leader(topic_partition)?,
                    topic_partition,
                    offset,
                )
                .await
            };
            outcome.add(result.map(|low_watermark| DeletionRow {
                topic: topic_partition.topic.clone(),
                partition: topic_partition.partition,
                log_start_offset: start,
                low_watermark,
                deleted: !self.dry_run,
            }));
        }
        Ok(outcome)
    }

    /// The offset below which to delete records, by partition.
    async fn target_offsets(
        &self,
        client: &mut Client,
    ) -> Result<(Cluster, BTreeMap<PartitionId, i64>), Failure> {
        if let Some(path) = &self.offset_json_file {
            let targets = read_offset_file(path)?;
            let mut topics: Vec<String> = targets.keys().map(|tp| tp.topic.clone()).collect();
            topics.dedup();
            return Ok((Cluster::load_checked(client, Some(&topics)).await?, targets));
        }
        let (Some(topic), Some(offset)) = (&self.topic, self.before) else {
            return Err(Failure::Usage("TOPIC and --before are required".to_owned()));
        };
        if !self.all_partitions && self.partitions.is_empty() {
            return Err(Failure::Usage(
                "--partition or --all-partitions is required".to_owned(),
            ));
        }
        let cluster = Cluster::load_checked(client, Some(std::slice::from_ref(topic))).await?;
        let topic_partitions: Vec<PartitionId> = if self.all_partitions {
            cluster
                .partitions_of(topic)
                .map(|(topic_partition, _)| topic_partition.clone())
                .collect()
        } else {
            let partitions = self.partitions.iter();
            partitions.map(|p| PartitionId::new(topic, *p)).collect()
        };
        let targets = topic_partitions
            .into_iter()
            .map(|topic_partition| (topic_partition, offset));
        Ok((cluster, targets.collect()))
    }
}

/// An offset past the end shows that the offsets were meant for another log.
fn checks(
    targets: &BTreeMap<PartitionId, i64>,
    bounds: &BTreeMap<PartitionId, Bounds>,
) -> Vec<Check> {
    let mut outside = Vec::new();
    let mut unstable = Vec::new();
    for (id, &offset) in targets {
        let Bounds { stable, end, .. } = bounds[id];
        if offset > end {
            outside.push(format!(
                "offset {offset} is past the end of {id}, which is at {end}"
            ));
        } else if stable < end && (offset > stable || offset == HIGH_WATERMARK) {
            unstable.push(format!(
                "{id} has an open transaction from offset {stable}, which could commit without \
                 its records"
            ));
        }
    }
    let mut checks = Check::unless("within-log", outside, "every offset is within its log");
    let stable = Check::unless("stable", unstable, "no open transaction loses records");
    checks.extend(
        stable
            .into_iter()
            .map(|it| it.overridden_by(ALLOW_UNSTABLE)),
    );
    checks
}

/// Sends DeleteRecords for one partition, and returns its new low watermark.
async fn delete(
    client: &mut Client,
    leader: &str,
    topic_partition: &PartitionId,
    offset: i64,
) -> Result<i64, Failure> {
    let partition = DeleteRecordsPartition::default()
        .with_partition_index(topic_partition.partition)
        .with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(str_bytes(&topic_partition.topic)))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(client.timeout_ms());
    let response = client.call(Some(leader), |_| request).await?;
    let context = || topic_partition.to_string();
    let result = response
        .topics
        .first()
        .and_then(|topic| topic.partitions.first());
    let result = result.ok_or_else(|| missing_result(&context()))?;
    check(result.error_code, context)?;
    Ok(result.low_watermark)
}

#[derive(Debug, Deserialize)]
struct OffsetFile {
    partitions: Vec<OffsetFileEntry>,
}

#[derive(Debug, Deserialize)]
struct OffsetFileEntry {
    topic: String,
    partition: i32,
    offset: i64,
}

fn read_offset_file(path: &Path) -> Result<BTreeMap<PartitionId, i64>, Failure> {
    let invalid = |reason: &dyn std::fmt::Display| {
        Failure::Usage(format!("--offset-json-file {}: {reason}", path.display()))
    };
    let json = read_text(path, FILE_MIB_MAX).map_err(|error| invalid(&error))?;
    let file: OffsetFile = serde_json::from_str(&json).map_err(|error| invalid(&error))?;
    let mut targets = BTreeMap::new();
    for entry in file.partitions {
        if entry.offset < HIGH_WATERMARK {
            return Err(invalid(&format!(
                "invalid offset {} for {}-{}: must be non-negative, or -1 for the end",
                entry.offset, entry.topic, entry.partition
            )));
        }
        let topic_partition = PartitionId::new(&entry.topic, entry.partition);
        if targets.contains_key(&topic_partition) {
            return Err(invalid(&format!("{topic_partition} is listed twice")));
        }
        targets.insert(topic_partition, entry.offset);
    }
    Ok(targets)
}
