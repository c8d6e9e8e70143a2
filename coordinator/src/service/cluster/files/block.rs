//! Stores the end of this broker's reserved producer IDs in `producer_ids/kaas-<id>.json`, so that
//! no ID is reused after a restart.

use std::sync::Arc;

use store_adapter::runtime::BoxFuture;
use store_adapter::volume::owned::{Claim, OwnedError};

use super::Files;
use crate::service::producer_ids::{BlockFile, BlockFileError};
use crate::volume::format::IdBlockFile;
use crate::volume::layout::StateFile;

/// The producer ID blocks that this broker has reserved. Await its futures only in I/O tasks.
#[derive(Debug, Clone)]
pub struct VolumeBlockFile {
    pub(in crate::service::cluster) files: Files,
    /// Ownership of this broker's files. Writes fail once a newer process has taken them over.
    pub(in crate::service::cluster) claim: Arc<Claim>,
}

impl VolumeBlockFile {
    async fn load(&self) -> Result<IdBlockFile, OwnedError> {
        let path = StateFile::ProducerIds(self.files.broker).path();
        let found = self.files.read(&self.claim, &path).await;
        if let Err(error) = &found {
            // Report it as a write failure: every reservation begins with this read, which syncs
            // the file.
            self.files.record_write(&path, &Err(error.clone()));
        }
        Ok(found?.unwrap_or_default())
    }

    async fn store(&self, next_block: i64) -> Result<(), OwnedError> {
        // Reread to preserve unknown fields and to avoid overwriting a corrupt file (`INV-V1`).
        let old = self.load().await?;
        let path = StateFile::ProducerIds(self.files.broker).path();
        if next_block < old.next_block {
            return Err(OwnedError::Damaged {
                path: path.to_string(),
                why: format!(
                    "nextBlock {} is already greater than the new value {next_block}",
                    old.next_block
                ),
            });
        }
        let next = IdBlockFile {
            next_block,
            extra: old.extra,
        };
        let replaced = self.files.replace(&self.claim, &path, &next).await;
        self.files.record_write(&path, &replaced);
        replaced
    }
}

impl BlockFile for VolumeBlockFile {
    fn read(&self) -> BoxFuture<'_, Result<i64, BlockFileError>> {
        Box::pin(async move {
            let file = self.load().await.map_err(block_error)?;
            Ok(file.next_block.max(self.files.id_floor))
        })
    }

    fn reserve(&self, next_block: i64) -> BoxFuture<'_, Result<(), BlockFileError>> {
        Box::pin(async move { self.store(next_block).await.map_err(block_error) })
    }
}

fn block_error(error: OwnedError) -> BlockFileError {
    match error {
        OwnedError::Damaged { .. } => BlockFileError::Damaged(error.to_string()),
        error => BlockFileError::Unavailable(error.to_string()),
    }
}
