//! Operates a store that moves older records from a database to a bucket. **Internal.**

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{StoreError, StoreFuture};
use crate::ids::{LogId, ProducerEpoch, ProducerId};
use crate::remote::RemoteStore;

/// How much of a log stays in the database. `None` sets no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalRetention {
    /// The time since a batch was appended.
    pub ms: Option<u64>,
    /// The size of the later batches.
    pub bytes: Option<u64>,
}

/// Estimates for the open logs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The batches in the database.
    pub local_bytes: u64,
    /// The batches in the bucket.
    pub archived_bytes: u64,
    /// The part of `local_bytes` that should have moved.
    pub backlog_bytes: u64,
    /// For how long some log has had a backlog.
    pub lag_ms: u64,
}

/// An object that the database refers to, but the bucket lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingObject {
    /// Its URL.
    pub name: String,
    /// The partitions and offsets that it holds.
    pub contents: String,
}

/// The steps of archiving. The futures must run on the async workers, and one task calls
/// [`Self::due`], [`Self::move_records`] and [`Self::delete_unused`] in turn.
pub trait Archive: Send + Sync + Debug {
    /// Checks that the bucket responds. If it does not, reads of it fail at once until it does.
    fn probe(&self) -> StoreFuture<'_, ()>;
    /// The result of the last probe.
    fn check_outage(&self) -> Result<(), StoreError>;
    /// Checks that the bucket belongs to this very database.
    fn check_owner(&self) -> StoreFuture<'_, ()>;
    /// Also checks that the bucket was not rolled back, and leaves copies of the database behind.
    /// Returns whether archiving has started.
    fn verify(&self) -> StoreFuture<'_, bool>;
    /// Starts archiving, which locks out all brokers that lack this archive.
    fn start(&self) -> StoreFuture<'_, ()>;
    /// The logs that have records to move, each with the offset at which those end. `logs` lists
    /// all that may be archived.
    fn due(&self, logs: Vec<(LogId, LocalRetention)>) -> StoreFuture<'_, BTreeMap<LogId, i64>>;
    /// Moves some of the batches below these offsets. Returns whether there are more.
    fn move_records(&self, ends: BTreeMap<LogId, i64>) -> StoreFuture<'_, bool>;
    /// Deletes some objects that no log has needed for this long.
    fn delete_unused(&self, delay: Duration) -> StoreFuture<'_, ()>;
    /// The offset from which an open log is in the database.
    fn local_start(&self, log: LogId) -> Option<i64>;
    /// Needs no I/O.
    fn usage(&self) -> Usage;
    /// The topics of all brokers that have records in the bucket.
    fn topics(&self) -> StoreFuture<'_, Vec<Uuid>>;
    /// Compares the database with a listing of the bucket. Changes nothing.
    fn missing_objects(&self) -> StoreFuture<'_, Vec<MissingObject>>;
    /// Whether a cluster has used this very prefix, so that it is not a copy.
    fn is_original(&self) -> StoreFuture<'_, bool>;
    /// Gives the prefix to this database, after either was restored. No broker may be running.
    fn adopt(&self) -> StoreFuture<'_, ()>;
    /// Its further steps.
    fn custody(&self) -> Option<&dyn Custody> {
        None
    }
}

/// Records that are lost or corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// Their log.
    pub log: LogId,
    /// The name of its topic.
    pub topic: String,
    /// Their offsets.
    pub offsets: RangeInclusive<i64>,
    /// The URL of their object, unless the database is damaged.
    pub object: Option<String>,
    /// What is wrong.
    pub reason: String,
}

impl Damage {
    /// The topic, the partition and the offsets.
    pub fn contents(&self) -> String {
        format!(
            "{}-{} offsets {} to {}",
            self.topic,
            self.log.logical().partition,
            self.offsets.start(),
            self.offsets.end()
        )
    }
}

impl Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.object.as_deref().unwrap_or("PostgreSQL");
        write!(f, "{}: {place}: {}", self.contents(), self.reason)
    }
}

/// How far a search for damage goes. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Depth {
    /// Reads the offsets at which a broker has found damage.
    Known,
    /// Compares the index with a listing of the bucket.
    Listing,
    /// Reads the batches in the database.
    Database,
    /// Reads every object.
    Everything,
}

/// A partition's producer state, with which it opens and recovers without its archived batches.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// It has the outcome of every transaction below this offset.
    pub stable_offset: i64,
    /// The JSON of the volume's file of producers.
    pub producers: String,
    /// The JSON of its file of transactions.
    pub transactions: String,
}

/// The batches of a producer from the first offset to its marker are aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs, reason = "as in the volume's file")]
pub struct Aborted {
    pub producer_id: i64,
    pub first_offset: i64,
    pub last_offset: i64,
}

/// What takes the place of lost batches: empty ones, and abort markers.
#[derive(Debug, Clone)]
pub struct Filling {
    /// Their log.
    pub log: LogId,
    /// They begin and end with whole batches.
    pub offsets: RangeInclusive<i64>,
    /// That of the batch before them.
    pub leader_epoch: i32,
    /// Also that batch's, so that no search by time ends among them.
    pub timestamp: i64,
    /// The markers, by their offsets.
    pub aborts: BTreeMap<i64, (ProducerId, ProducerEpoch)>,
}

/// What an archive's bucket says of itself.
#[derive(Debug)]
#[non_exhaustive]
pub struct Catalog {
    /// Reads the archived records.
    pub store: RemoteStore,
    /// When it was written, in ms since the Unix epoch.
    pub written_ms: i64,
    /// Every aborted transaction of those records, by partition.
    pub aborted: BTreeMap<LogId, Vec<Aborted>>,
    /// The objects that a listing lacks, or that are too short.
    pub damage: Vec<Damage>,
}

/// What makes an archive safe as the only copy of its records. The futures must run on the async
/// workers.
pub trait Custody: Send + Sync + Debug {
    /// Searches all partitions. Changes nothing.
    fn examine(&self, depth: Depth) -> StoreFuture<'_, Vec<Damage>>;
    /// Examines the open logs where a read has failed. With a depth, it also searches them, and
    /// forgets the damage that is gone.
    fn watch(&self, depth: Option<Depth>) -> StoreFuture<'_, ()>;
    /// What [`Self::watch`] has found. Needs no I/O.
    fn damage(&self) -> Vec<Damage>;
    /// Replaces batches for good. No broker may be running.
    fn fill(&self, fillings: Vec<Filling>) -> StoreFuture<'_, ()>;
    /// The snapshot of a partition, if it has one.
    fn snapshot(&self, partition: LogId) -> StoreFuture<'_, Option<Snapshot>>;
    /// [`Snapshot::stable_offset`] of every partition.
    fn stable_offsets(&self) -> StoreFuture<'_, BTreeMap<LogId, i64>>;
    /// Stores the snapshots of open logs. Returns the new stable offset of each partition.
    fn save(&self, snapshots: Vec<(LogId, Snapshot)>) -> StoreFuture<'_, BTreeMap<LogId, i64>>;
    /// Extends a move's copy by some archived records of its source, without reading them. Returns
    /// whether it could. The first use locks out brokers of 0.3.0.
    fn inherit(&self, source: LogId, copy: LogId) -> StoreFuture<'_, bool>;
    /// Brings the bucket's [`Catalog`] up to date. One broker should do that. `is_first` says that
    /// another may have done it since this one's last call.
    fn write_catalog(&self, is_first: bool) -> StoreFuture<'_, ()>;
    /// Whether the prefix has lost its `format.json`, although it is this database's.
    fn lacks_marker(&self) -> StoreFuture<'_, bool>;
}
