//! Read-only access to the store in a data directory (`volume`), for tools that inspect it while no
//! broker is running. Each *shard*, a set of logs, is stored in journal files or in a sled
//! database; this module hides the difference.

use std::path::Path;
use std::sync::Arc;

pub use crate::backends::embedded::offline::{Finding, OfflineFile, OfflineLog};
use crate::backends::journal::{OfflineShard, shards};
#[cfg(feature = "sled")]
use crate::backends::kv::OfflineKv;
use crate::ids::{LogId, ShardId};
use crate::runtime::BoxFuture;
use crate::store::{StoreError, StoredBatch};
use crate::volume::Volume;

/// The storage format of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Journal files.
    Journal,
    /// A sled database.
    Kv,
}

/// Lists the shards of a volume in order, each with its layout.
///
/// # Errors
/// If a directory cannot be read.
pub async fn layouts(volume: &Arc<dyn Volume>) -> Result<Vec<(ShardId, Layout)>, StoreError> {
    let mut found = Vec::new();
    for shard in shards(volume).await? {
        found.push((shard, layout(volume, shard).await?));
    }
    Ok(found)
}

#[cfg(feature = "sled")]
async fn layout(volume: &Arc<dyn Volume>, shard: ShardId) -> Result<Layout, StoreError> {
    let kv = OfflineKv::exists_in(volume, shard).await?;
    Ok(if kv { Layout::Kv } else { Layout::Journal })
}

#[cfg(not(feature = "sled"))]
async fn layout(_: &Arc<dyn Volume>, _: ShardId) -> Result<Layout, StoreError> {
    Ok(Layout::Journal)
}

/// A shard opened for offline inspection.
#[derive(Debug)]
pub enum StoredShard {
    /// A shard stored in journal files.
    Journal(OfflineShard),
    /// A shard stored in a sled database.
    #[cfg(feature = "sled")]
    Kv(OfflineKv),
}

impl StoredShard {
    /// Reads a shard. A [`Layout::Kv`] shard is first copied to `scratch`, a local directory that
    /// nothing else may use. Blocks the thread.
    ///
    /// # Errors
    /// If a broker would fail to open the shard.
    pub fn read<'a>(
        volume: &'a Arc<dyn Volume>,
        (shard, layout): (ShardId, Layout),
        scratch: &'a Path,
    ) -> BoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move {
            match layout {
                #[cfg(feature = "sled")]
                Layout::Kv => OfflineKv::read(volume, shard, scratch).await.map(Self::Kv),
                #[cfg(not(feature = "sled"))]
                Layout::Kv => Err(StoreError::Offline(format!(
                    "cannot read a layout=kv shard (scratch directory {}): this build lacks the \
                     sled feature",
                    scratch.display()
                ))),
                Layout::Journal => {
                    let shard = OfflineShard::read(Arc::clone(volume), shard).await;
                    shard.map(Self::Journal)
                }
            }
        })
    }

    /// The shard's ID.
    pub fn id(&self) -> ShardId {
        match self {
            Self::Journal(shard) => shard.id(),
            #[cfg(feature = "sled")]
            Self::Kv(shard) => shard.id(),
        }
    }

    /// The shard's storage format.
    pub fn layout(&self) -> Layout {
        match self {
            Self::Journal(_) => Layout::Journal,
            #[cfg(feature = "sled")]
            Self::Kv(_) => Layout::Kv,
        }
    }

    /// Its logs, in order of their ids.
    pub fn logs(&self) -> Vec<&OfflineLog> {
        match self {
            Self::Journal(shard) => shard.logs().collect(),
            #[cfg(feature = "sled")]
            Self::Kv(shard) => shard.logs().collect(),
        }
    }

    /// Its files, in order. A database is reported as one file.
    pub fn files(&self) -> Vec<&OfflineFile> {
        match self {
            Self::Journal(shard) => shard.files().collect(),
            #[cfg(feature = "sled")]
            Self::Kv(shard) => shard.files().iter().collect(),
        }
    }

    /// A log's segments in journal files, each as path, first offset, last offset, bytes and
    /// largest timestamp (ms).
    pub fn segments(&self, id: LogId) -> Vec<(String, i64, i64, u64, i64)> {
        match self {
            Self::Journal(shard) => shard.segments(id),
            #[cfg(feature = "sled")]
            Self::Kv(_) => Vec::new(),
        }
    }

    /// Reads about 1 MiB of batches, starting with the one containing `from`. Empty at the log end.
    ///
    /// # Errors
    /// The same as [`crate::store::LogStore::read`].
    pub fn batches(
        &self,
        id: LogId,
        from: i64,
    ) -> BoxFuture<'_, Result<Vec<StoredBatch>, StoreError>> {
        Box::pin(async move {
            match self {
                Self::Journal(shard) => shard.batches(id, from).await,
                #[cfg(feature = "sled")]
                Self::Kv(shard) => shard.batches(id, from),
            }
        })
    }

    /// The base offset of the next readable batch after an unreadable one at `offset`, if any.
    /// Always `None` for a database, because a corrupt database is rejected as a whole.
    pub fn next_intact_offset(&self, id: LogId, offset: i64) -> BoxFuture<'_, Option<i64>> {
        Box::pin(async move {
            match self {
                Self::Journal(shard) => shard.next_intact_offset(id, offset).await,
                #[cfg(feature = "sled")]
                Self::Kv(_) => None,
            }
        })
    }

    /// Reports corruption in the shard. With `deep`, also reads every byte of the journal files, or
    /// every batch of a database.
    pub fn check(&self, deep: bool) -> BoxFuture<'_, Vec<Finding>> {
        Box::pin(async move {
            match self {
                Self::Journal(shard) => shard.check(deep).await,
                #[cfg(feature = "sled")]
                Self::Kv(shard) => shard.check(deep),
            }
        })
    }
}
