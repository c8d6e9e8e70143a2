//! The trait through which the API reads topics, groups, configuration and recent activity.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::Trace;
use coordinator::service::groups::Groups;
use coordinator::volume::format::HistoryLine;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::record::Record;
use super::scan::Scan;
use crate::problem::{NoPartition, Problem};

/// The data of one broker. The default methods return none, so that `()` can stand in for it.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait DataViews: Send + Sync {
    /// The names of all topics of the cluster, in order.
    fn topic_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// A topic of the cluster.
    fn topic(&self, name: &str) -> Result<Topic, NoPartition> {
        Err(NoPartition::UnknownTopic)
    }

    /// The partitions of a topic that this broker leads, in order.
    fn led(&self, topic: &str) -> Vec<LedPartition> {
        Vec::new()
    }

    /// The groups that this broker coordinates.
    fn groups(&self) -> Option<&Groups> {
        None
    }

    /// When a producer's transaction number `txn_seq` wrote to a partition, if this broker saw
    /// that. `is_active` means that its coordinator has not completed it.
    fn trace(
        &self,
        partition: (&str, i32),
        pid: i64,
        txn_seq: u64,
        is_active: bool,
    ) -> Option<Trace> {
        None
    }

    /// Up to `limit` records of a range of offsets, and the offset to continue from.
    fn records(
        &self,
        partition: (&str, i32),
        offsets: Range<i64>,
        limit: usize,
    ) -> BoxFuture<'_, Result<(Vec<Record>, i64), Problem>> {
        Box::pin(async {
            Err(Problem::resource_not_found(
                "this broker does not show records",
            ))
        })
    }

    /// Offers a partition's records to `scan` until it is done.
    fn scan<'a>(
        &'a self,
        partition: (&'a str, i32),
        mut scan: Scan,
    ) -> BoxFuture<'a, Result<Scan, Problem>> {
        Box::pin(async move {
            if scan.has_filter() || scan.keeps_last {
                return Err(Problem::unsupported("this broker cannot search records"));
            }
            let read = self.records(partition, scan.remaining.clone(), scan.limit);
            let (mut records, next) = read.await?;
            records.retain(|it| scan.wants_batch(-1, &it.status));
            (scan.records, scan.remaining.start) = (records.into(), next);
            Ok(scan)
        })
    }

    /// The offset of the first record with this timestamp or a later one, if there is one.
    fn offset_at<'a>(
        &'a self,
        partition: (&'a str, i32),
        timestamp_ms: i64,
    ) -> BoxFuture<'a, Result<Option<i64>, Problem>> {
        Box::pin(async { Err(Problem::unsupported("this broker cannot search by time")) })
    }

    /// The bytes in each partition of a topic that this broker leads.
    fn sizes<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<BTreeMap<i32, u64>, Problem>> {
        Box::pin(async { Ok(BTreeMap::new()) })
    }

    /// Commits offsets, by topic and partition, for a group without members. For a share group, it
    /// sets the start offsets.
    fn commit_offsets<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a BTreeMap<(String, i32), i64>,
    ) -> BoxFuture<'a, Result<(), Problem>> {
        Box::pin(async { Err(Problem::unsupported("this broker cannot reset offsets")) })
    }

    /// Writes an abort marker, unless the producer's state on the partition is no longer
    /// `expected`.
    fn abort_hanging(
        &self,
        partition: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async {
            Err(Problem::resource_not_found(
                "this broker does not write markers",
            ))
        })
    }

    /// Like [`Self::abort_hanging`], with a commit marker.
    fn commit_hanging(
        &self,
        partition: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async {
            Err(Problem::unsupported(
                "this broker does not write commit markers",
            ))
        })
    }

    /// The configuration, without secrets.
    fn config(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }

    /// The size of each part of a store that has an archive.
    #[doc(hidden)]
    fn archive_usage(&self) -> Option<ArchiveUsage> {
        None
    }

    /// How durable an acknowledged write is, if the store is in a database.
    #[doc(hidden)]
    fn durability(&self) -> Option<String> {
        None
    }

    /// The value of a broker config at startup.
    fn setting(&self, key: &str) -> Option<String> {
        None
    }

    /// The buffered transaction state transitions from sequence number `from` on, and the number of
    /// the next one. `None` once the broker stops.
    fn events(&self, from: u64) -> Option<(Vec<HistoryLine>, u64)> {
        None
    }

    /// For each recent second since the Unix epoch, the number of transaction commits and aborts.
    fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        Vec::new()
    }

    /// For each kind of file that other brokers write for this one, the time since it was last
    /// polled successfully.
    fn poll_ages(&self) -> Vec<(&'static str, Duration)> {
        Vec::new()
    }
}

impl DataViews for () {}

impl dyn DataViews + '_ {
    pub(crate) fn is_mirror(&self, topic: &str) -> bool {
        self.topic(topic).is_ok_and(|it| it.mirror)
    }
}

/// A topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Topic {
    /// Topic name.
    pub name: String,
    /// Topic id.
    pub id: String,
    /// Number of partitions.
    pub partition_count: i32,
    /// True if `fencepost mirror` fills the topic, and producers cannot write to it.
    pub mirror: bool,
    /// The configs that are set on the topic.
    pub configs: BTreeMap<String, String>,
    /// `cleanup.policy`, `retention.ms` and `retention.bytes` as they apply, including defaults.
    /// Absent if the configs cannot be read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retention: BTreeMap<String, String>,
}

/// The offsets of a partition, as reported by its leader.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LedPartition {
    /// Partition number.
    pub partition: i32,
    /// Id of the leading broker.
    pub(crate) leader: i32,
    /// Log start offset.
    pub log_start_offset: i64,
    /// `read_committed` consumers can read records before this offset.
    pub last_stable_offset: i64,
    /// `read_uncommitted` consumers can read records before this offset.
    pub high_watermark: i64,
    /// Time at which the transaction at the last stable offset first wrote, in ms since the Unix
    /// epoch. For a transaction older than the leader, the time of its latest write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_since_ms: Option<i64>,
}

/// A broker config.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigEntry {
    /// Name of the config.
    pub key: String,
    /// The value in effect. Absent for secrets and ignored keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Where the value comes from, such as `default` or a flag.
    pub origin: String,
    /// The default value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// True for a Kafka config that is set but has no effect.
    pub ignored: bool,
    /// What the config does, or why it is ignored.
    pub description: String,
}

/// The bytes of records that clients have fetched from a broker since it started.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FetchedBytes {
    /// By clients in its rack.
    pub same_rack: u64,
    /// By clients in other racks.
    pub other_rack: u64,
    /// By clients without `client.rack`, or while racks were not in effect.
    pub unknown_rack: u64,
}

/// Where the records of a broker's partitions are. The sizes are estimates.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveUsage {
    /// The records in the database.
    pub local_bytes: u64,
    /// The records in the archive.
    pub remote_bytes: u64,
    /// The records in the database that are due for the archive.
    pub backlog_bytes: u64,
    /// For how long a partition has had a backlog.
    pub lag_ms: u64,
}
