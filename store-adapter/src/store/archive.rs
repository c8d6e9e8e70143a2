//! Operates a store that moves older records from a database to a bucket. **Internal.**

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use uuid::Uuid;

use super::{StoreError, StoreFuture};
use crate::ids::LogId;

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
}
