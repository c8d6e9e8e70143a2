//! The `sled:` store: record batches in an append-only journal in the shared data directory (the
//! volume), and a broker-local sled index that can be rebuilt from the journal at any time.
//!
//! A shard is a directory of journal files that many partitions' logs share, with one owner at a
//! time and one writer task. The writer performs group commits (`round` in public field names). It
//! takes the commands queued during the previous fdatasync, writes them, syncs once, and checks
//! that it still owns the shard. Only then does it publish and acknowledge them. The byte layout is
//! in docs/journal-format.md.
//!
//! | module | job |
//! |---|---|
//! | `store`, `offline` | entry points: the running store, and read-only inspection |
//! | `shard`, `shard_task`, `catalogue` | a shard's shared state, its task and its table of logs |
//! | `files`, `cache` | the registry of closed files, with cached handles and indexes |
//! | `format` | the on-disk format |
//! | `write` | the writer and its group commits |
//! | `read` | reads, prefetching and zero-copy sends |
//! | `recovery` | replay when a shard opens, and the local index |
//! | `reclaim` | rewriting, merging, compacting and packing closed files |
//!
//! The writer's queue and the other parts shared with the kv store are in `backends/embedded`.

mod cache;
mod catalogue;
mod files;
pub(super) mod format;
mod offline;
mod read;
pub(super) mod reclaim;
mod recovery;
mod shard;
mod shard_task;
mod store;
mod write;

pub use super::embedded::flush::FlushPolicy;
pub use super::embedded::offline::{Finding, OfflineFile, OfflineLog};
pub use offline::{OfflineShard, shards};
pub use recovery::local_index::{IndexChange, IndexError, IndexStore, MemoryIndex};
#[cfg(feature = "sled")]
pub use recovery::sled_index::SledIndex;
pub use store::JournalStore;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use crate::ids::{BrokerId, ShardId};
use crate::volume::{Reserve, SpaceWatch};

/// The store's metrics since the process started. The counters only increase.
#[derive(Debug, Default)]
pub struct JournalCounters {
    /// Number of fdatasync calls made by group commits.
    pub syncs: AtomicU64,
    /// Group commits written.
    pub rounds: AtomicU64,
    /// Bytes written by group commits, including frame headers.
    pub bytes: AtomicU64,
    /// Bytes read from journal files for readers, including the gaps between their batches.
    pub read_bytes: AtomicU64,
    /// Failed reads of journal files.
    pub failed_reads: AtomicU64,
    /// Closed journal files that were rewritten without their obsolete data.
    pub rewrites: AtomicU64,
    /// Bytes written by those rewrites.
    pub rewritten_bytes: AtomicU64,
    /// Closed journal files that were merged into an earlier file.
    pub joined_files: AtomicU64,
    /// Bytes reclaimed by rewriting and deleting journal files.
    pub freed_bytes: AtomicU64,
    /// Paths of the journal files in which corruption was found.
    corrupt_paths: Mutex<BTreeSet<String>>,
    files_to_pack: Mutex<BTreeMap<ShardId, usize>>,
}

/// Maximum number of corrupt files that are tracked.
const CORRUPT_MAX: usize = 1000;

impl JournalCounters {
    /// Paths of the journal files in which corruption was found, up to 1,000.
    pub fn corrupt_files(&self) -> Vec<String> {
        self.corrupt_paths.lock().iter().cloned().collect()
    }

    /// Internal: the closed files that packing has yet to examine.
    #[doc(hidden)]
    pub fn files_to_pack(&self) -> usize {
        self.files_to_pack.lock().values().sum()
    }

    fn set_files_to_pack(&self, shard: ShardId, count: usize) {
        self.files_to_pack.lock().insert(shard, count);
    }

    /// Whether a file is known to be corrupt.
    fn is_corrupt(&self, path: &str) -> bool {
        self.corrupt_paths.lock().contains(path)
    }

    /// Stops reporting a deleted file as corrupt.
    fn clear_corrupt(&self, path: &str) {
        self.corrupt_paths.lock().remove(path);
    }

    /// Records a corrupt file. Returns false if it was already recorded or the list is full.
    fn mark_corrupt(&self, path: &str) -> bool {
        let mut corrupt = self.corrupt_paths.lock();
        corrupt.len() < CORRUPT_MAX && corrupt.insert(path.to_owned())
    }
}

/// Configuration of a journal store.
#[derive(Debug, Clone)]
pub struct JournalConfig {
    /// This broker's ID, recorded as the owner of the shards that it opens.
    pub broker: BrokerId,
    /// When a commit is acknowledged.
    pub flush: FlushPolicy,
    /// Size in bytes at which the writer rolls to a new journal file (`journal.segment.bytes`).
    /// Default 128 MiB.
    pub segment_bytes: u64,
    /// Number of consecutive files that are merged once their live data fits in one file. At least
    /// 2. Default 8.
    pub join_files: usize,
    /// Largest batch in bytes. Default 64 MiB.
    pub max_append: usize,
    /// Queued bytes at which a shard rejects further commands. Default 64 MiB.
    pub queue_bytes: usize,
    /// Bytes at which a group commit stops taking commands from the queue. Default 8 MiB.
    pub round_bytes: usize,
    /// Maximum number of commands in a group commit. Default 1024.
    pub round_groups: usize,
    /// The store's metrics.
    pub counters: Arc<JournalCounters>,
    /// Notified when a commit is rejected for lack of disk space.
    pub space: Option<SpaceWatch>,
    /// Free space that appends must leave on the volume. Default none.
    pub reserve: Reserve,
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self {
            broker: BrokerId(0),
            flush: FlushPolicy::Fsync,
            segment_bytes: 128 << 20,
            join_files: 8,
            max_append: 64 << 20,
            queue_bytes: 64 << 20,
            round_bytes: 8 << 20,
            round_groups: 1024,
            counters: Arc::default(),
            space: None,
            reserve: Reserve::None,
        }
    }
}
