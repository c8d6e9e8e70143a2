//! The `sled:?layout=kv` store: keeps batches in sled itself, for small installs and comparison.
//!
//! A shard is one sled database with one tree, shared by many partitions, owned by one broker and
//! locked by one process. One writer task performs its group commits (`round` in public field
//! names), as in the journal store. The store works around these weaknesses of sled 0.34:
//! - Its flush does not survive power loss, so every group commit ends with our own fdatasync.
//! - It never syncs the files that hold values larger than a quarter of a segment. A leaf of up to
//!   17 values can go there too, so segments are 16 MiB and values at most 4 KiB.
//! - It silently drops an unreadable log tail, so a separate file counts the acknowledged group
//!   commits (`INV-S6`), and each value and batch has its own checksum.
//! - It panics on some errors, so every call catches panics.
//!
//! Any corruption takes the whole shard offline, with an error that names its path. See `keys.rs`
//! and docs/kv-format.md for the layout, and `recovery.rs` for recovery.

mod commit_counter;
mod compaction;
mod db;
mod keys;
mod offline;
mod reader;
mod recovery;
mod shard;
mod space;
mod state;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod writer;

pub use offline::OfflineKv;
pub(crate) use recovery::reject_kv_layout;
pub(crate) use state::Replace;
pub use store::KvStore;

use crate::backends::embedded::dirs::shard_dir;
use crate::backends::embedded::flush::FlushPolicy;
use crate::ids::{BrokerId, ShardId};
use crate::volume::{Reserve, SpaceWatch, VolumePath};

/// The configuration of a [`KvStore`].
#[derive(Debug, Clone)]
pub struct KvConfig {
    /// This broker's ID, recorded as the owner of the shards that it opens.
    pub broker: BrokerId,
    /// When a commit is acknowledged.
    pub flush: FlushPolicy,
    /// Largest batch in bytes. Default 16 MiB.
    pub max_append: usize,
    /// Limit on the bytes queued for a shard's writer; more are rejected. Default 64 MiB.
    pub queue_bytes: usize,
    /// Bytes after which a group commit takes no further write. Default 8 MiB.
    pub round_bytes: usize,
    /// Maximum number of writes in a group commit. Default 1024.
    pub round_groups: usize,
    /// The size of sled's cache in bytes, which sled exceeds in practice. Default 64 MiB.
    pub cache_bytes: u64,
    /// Notified when a commit is rejected for lack of disk space.
    pub space: Option<SpaceWatch>,
    /// Disk space that appends must leave free on the volume. Default none.
    pub reserve: Reserve,
}

impl Default for KvConfig {
    fn default() -> Self {
        Self {
            broker: BrokerId(0),
            flush: FlushPolicy::Fsync,
            max_append: 16 << 20,
            queue_bytes: 64 << 20,
            round_bytes: 8 << 20,
            round_groups: 1024,
            cache_bytes: 64 << 20,
            space: None,
            reserve: Reserve::None,
        }
    }
}

/// The directory of a shard's database and its commit counter file.
fn kv_dir(shard: ShardId) -> VolumePath {
    shard_dir(shard).join("kv")
}

/// The directory that sled opens.
fn sled_dir(shard: ShardId) -> VolumePath {
    kv_dir(shard).join("sled")
}
