//! The directories of a shard on the volume.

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
