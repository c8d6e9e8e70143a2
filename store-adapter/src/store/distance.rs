//! Internal: the types with which a broker plans around the latency of a store's server.

use std::time::Duration;

/// How much [`LogStore::prefetch`](super::LogStore::prefetch) downloads.
#[derive(Debug, Clone, Copy)]
pub struct Prefetch {
    /// The size of the response that the reads will fill.
    pub response_bytes: u64,
    /// The bytes to download for later responses.
    pub ahead_bytes: u64,
    /// How long after its start a download is still waited for.
    pub max_wait: Duration,
}

/// Where a read would find its batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Residence {
    /// They need no download, or the read returns none.
    Local,
    /// Their download has ended. The read stops where that did.
    Downloaded,
    /// The read would wait for the server.
    Remote,
}

/// The place in a log after which the batches have a higher leader epoch than a given one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EpochBoundary {
    /// The epoch of the batch before it.
    pub last_epoch: Option<i32>,
    /// The base offset of the batch after it.
    pub next_offset: Option<i64>,
}

/// How close a store is to a limit of its server or format.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ceiling {
    /// A metric label.
    pub name: &'static str,
    /// The fraction in use.
    pub used: f64,
    /// What the operator can do.
    pub remedy: &'static str,
}

/// What a database server waits for before it confirms a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    /// Only its own disk.
    None,
    /// A standby too.
    Synchronous,
    /// A standby that does not respond.
    Stalled,
}
