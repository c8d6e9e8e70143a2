//! JSON responses that show operators the coordination files in the shared data directory: fenced
//! producer epochs, transaction markers queued for other brokers, and reserved producer IDs.

use coordinator::machine::producer::id_block::BLOCK_LEN;
use coordinator::service::cluster::{BrokerFile, QueuedMarkers};
use coordinator::volume::format::{FencesFile, IdBlockFile};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Source, TopicPartitions, age};

/// A fence: all partitions reject writes from this producer with a lower epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FenceEntry {
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Lowest accepted epoch.
    pub(crate) producer_epoch: i16,
    /// Time at which the fence was last raised or used, in ms since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seen_ms: Option<i64>,
}

/// The fences published by one broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct FenceFile {
    /// Broker id.
    pub(crate) broker: i32,
    /// The error, if the file cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Total number of fences in the file.
    pub(crate) count: usize,
    /// The fences on this page, ordered by producer id.
    pub(crate) fences: Vec<FenceEntry>,
}

/// A page of the producer fences of all brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Fences {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// One entry per broker.
    pub(crate) brokers: Vec<FenceFile>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
}

impl FenceFile {
    /// Converts a fence file, listing only the fences of `pids`.
    pub(crate) fn of(
        broker_file: &BrokerFile<FencesFile>,
        pids: impl Iterator<Item = i64>,
    ) -> Self {
        let broker = broker_file.broker.0;
        let file = match &broker_file.content {
            Ok(file) => file,
            Err(error) => {
                return Self {
                    broker,
                    error: Some(error.clone()),
                    count: 0,
                    fences: Vec::new(),
                };
            }
        };
        let fences = pids.filter_map(|producer_id| {
            Some(FenceEntry {
                producer_id,
                producer_epoch: *file.fences.get(&producer_id)?,
                seen_ms: file.seen_ms.get(&producer_id).copied(),
            })
        });
        Self {
            broker,
            error: None,
            count: file.fences.len(),
            fences: fences.collect(),
        }
    }
}

/// The markers of one transaction, queued for one broker to write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MarkerEntry {
    /// Id of the broker that must write the markers.
    pub(crate) to: i32,
    /// Producer id.
    pub(crate) producer_id: i64,
    /// Producer epoch of the transaction's records.
    pub(crate) record_epoch: i16,
    /// True if the broker has confirmed that it wrote the markers.
    pub(crate) done: bool,
    /// The error, if the entry cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// The transactional id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transactional_id: Option<String>,
    /// Producer epoch written in the markers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) marker_epoch: Option<i16>,
    /// Number of the transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) txn_seq: Option<u64>,
    /// True for a commit, false for an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<bool>,
    /// Partitions that receive a marker.
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Groups whose staged offsets must be committed or discarded.
    pub(crate) groups: Vec<String>,
    /// Time since the entry was queued, in ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) age_ms: Option<i64>,
}

impl MarkerEntry {
    /// Converts a marker queue entry.
    pub(crate) fn of(entry: QueuedMarkers, now_ms: i64) -> Self {
        // `entry.done` holds the transaction's number once its markers are confirmed.
        let mut view = Self {
            to: entry.to.0,
            producer_id: entry.pid.0,
            record_epoch: entry.epoch.0,
            done: entry.done.is_some(),
            error: None,
            transactional_id: None,
            marker_epoch: None,
            txn_seq: entry.done,
            commit: None,
            partitions: Vec::new(),
            groups: Vec::new(),
            age_ms: None,
        };
        match entry.content {
            Err(error) => view.error = Some(error),
            Ok(file) => {
                view.transactional_id = Some(file.transactional_id);
                view.marker_epoch = Some(file.producer_epoch);
                view.txn_seq = view.txn_seq.or(file.txn_seq);
                view.commit = Some(file.commit);
                let partitions = file.partitions.into_iter().map(|topic| TopicPartitions {
                    topic: topic.topic,
                    partitions: topic.partitions,
                });
                view.partitions = partitions.collect();
                view.groups = file.groups;
                view.age_ms = file.enqueued_ms.map(|at_ms| age(at_ms, now_ms));
            }
        }
        view
    }
}

/// A page of the marker queues of all brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MarkerQueue {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// Number of entries waiting to be written.
    pub(crate) waiting: usize,
    /// Number of confirmed entries that the coordinator has not yet removed.
    pub(crate) confirmed: usize,
    /// Number of entries omitted because the broker reads at most 10,000.
    pub(crate) not_shown: usize,
    /// The entries on this page, ordered by broker and producer id.
    pub(crate) entries: Vec<MarkerEntry>,
    /// Pass as `page_token` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_page_token: Option<String>,
}

/// The producer ids reserved by one broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IdBlock {
    /// Broker id.
    pub(crate) broker: i32,
    /// The error, if the file cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// First producer id in the broker's range.
    pub(crate) first_producer_id: i64,
    /// First producer id that is not reserved yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_producer_id: Option<i64>,
    /// Number of ids reserved so far. Unused ids in a block are skipped after a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reserved: Option<i64>,
    /// Number of ids reserved at a time.
    pub(crate) block_length: i64,
}

/// The producer ids reserved by all brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct ProducerIds {
    #[serde(flatten)]
    pub(crate) source: Source,
    /// One entry per broker.
    pub(crate) brokers: Vec<IdBlock>,
}

impl From<BrokerFile<IdBlockFile>> for IdBlock {
    fn from(broker_file: BrokerFile<IdBlockFile>) -> Self {
        let broker = broker_file.broker.0;
        // Each broker has a range of 2^40 producer IDs. `next_block` counts the reserved ones.
        let first = (i64::from(broker) + 1).saturating_mul(1 << 40);
        let (reserved, error) = match broker_file.content {
            Ok(file) => (Some(file.next_block), None),
            Err(error) => (None, Some(error)),
        };
        Self {
            broker,
            error,
            first_producer_id: first,
            next_producer_id: reserved.map(|reserved| first.saturating_add(reserved)),
            reserved,
            block_length: BLOCK_LEN,
        }
    }
}
