//! The directories of a shard (a set of partitions that share one writer), relative to the root of
//! the data volume. Both the journal and kv stores use them, so each can detect the other's files.

use crate::ids::ShardId;
use crate::volume::VolumePath;

/// The directory of a shard.
pub(crate) fn shard_dir(shard: ShardId) -> VolumePath {
    VolumePath::root()
        .join("__store")
        .join(&format!("shard-{}", shard.0))
}

/// The directory of a shard's journal files.
pub(crate) fn journal_dir(shard: ShardId) -> VolumePath {
    shard_dir(shard).join("journal")
}
