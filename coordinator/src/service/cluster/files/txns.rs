//! Reads and writes `txn_state/*.json`, the counterpart of Kafka's `__transaction_state`.
//! Transactional IDs hash to slots, with one file per slot. A broker must claim a slot, which
//! fences the previous coordinator, before it can access that file.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};

use super::Files;
use crate::service::txns::{SlotFileError, SlotFiles};
use crate::slot_hash::fnv1a32;
use crate::volume::format::{SlotText, TXN_SLOTS, TxnSlotFile};
use crate::volume::layout::StateFile;

/// The transaction slots that this broker owns. Await its futures only in I/O tasks.
#[derive(Debug)]
pub struct VolumeSlotFiles {
    files: Files,
    pub(super) owned_files: OwnedFiles,
    /// Distinguishes this process from earlier ones with the same broker ID.
    instance: u64,
    /// At most one claim per slot.
    claims: Mutex<BTreeMap<u32, Arc<Claim>>>,
}

impl VolumeSlotFiles {
    pub(in crate::service::cluster) fn new(
        files: Files,
        owned_files: OwnedFiles,
        instance: u64,
    ) -> Self {
        Self {
            files,
            owned_files,
            instance,
            claims: Mutex::default(),
        }
    }

    /// The claim of a slot, if this broker has taken it over.
    pub(in crate::service::cluster) fn claim_of(&self, slot: u32) -> Option<Arc<Claim>> {
        self.claims.lock().get(&slot).cloned()
    }

    /// Fails with `Stale`, as for a fenced owner, unless this broker has claimed the slot.
    fn require_claim(&self, slot: u32) -> Result<Arc<Claim>, SlotFileError> {
        self.claim_of(slot).ok_or(SlotFileError::Stale)
    }

    /// Claims a slot, reads its file, and keeps a backup of it (the previous generation).
    async fn take_over(&self, slot: u32, epoch: OwnerEpoch) -> Result<TxnSlotFile, OwnedError> {
        let owner = CurrentOwner {
            epoch,
            broker: self.files.broker,
            instance: self.instance,
        };
        let claim = self
            .owned_files
            .take_over(Area::TxnSlot(slot), owner)
            .await?;
        let found: Option<TxnSlotFile> = self
            .files
            .read(&claim, &StateFile::TxnSlot(slot).path())
            .await?;
        let backup_path = StateFile::TxnSlotPrevious(slot).path();
        if let Some(file) = &found {
            if let Some(id) = file.ids.keys().find(|id| !belongs_to_slot(id, slot)) {
                // Fail before this file overwrites the previous generation, which a repair needs.
                let path = StateFile::TxnSlot(slot).path();
                let reason = format!("transactional id {id:?} belongs to another slot");
                return Err(self.files.report_corrupt(&path, reason, None).await);
            }
            self.files.replace(&claim, &backup_path, file).await?;
        } else {
            let backup: Option<TxnSlotFile> = self.files.read(&claim, &backup_path).await?;
            if backup.is_some() {
                let reason =
                    "the file is missing, but a previous generation of it exists".to_owned();
                let path = StateFile::TxnSlot(slot).path();
                return Err(self.files.report_corrupt(&path, reason, None).await);
            }
        }
        self.claims.lock().insert(slot, Arc::new(claim));
        Ok(found.unwrap_or_default())
    }
}

impl SlotFiles for VolumeSlotFiles {
    fn claim(
        &self,
        slot: u32,
        epoch: OwnerEpoch,
    ) -> BoxFuture<'_, Result<TxnSlotFile, SlotFileError>> {
        Box::pin(async move { self.take_over(slot, epoch).await.map_err(file_error) })
    }

    fn load(&self, slot: u32) -> BoxFuture<'_, Result<TxnSlotFile, SlotFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            let found = self
                .files
                .read(&claim, &StateFile::TxnSlot(slot).path())
                .await;
            Ok(found.map_err(file_error)?.unwrap_or_default())
        })
    }

    fn check(&self, slot: u32) -> BoxFuture<'_, Result<(), SlotFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            claim.check().await.map_err(file_error)
        })
    }

    fn replace(&self, slot: u32, text: SlotText) -> BoxFuture<'_, Result<(), SlotFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            let path = StateFile::TxnSlot(slot).path();
            // A faster `replace`, which overwrites a spare temp file where the file system allows.
            let replaced = claim.replace_reusing(&path, text.bytes().clone()).await;
            self.files.record_write(&path, &replaced);
            replaced.map_err(file_error)
        })
    }
}

/// Whether a transactional ID hashes to `slot`.
fn belongs_to_slot(id: &str, slot: u32) -> bool {
    fnv1a32(id.as_bytes()).checked_rem(TXN_SLOTS) == Some(slot)
}

fn file_error(error: OwnedError) -> SlotFileError {
    match error {
        OwnedError::Stale => SlotFileError::Stale,
        OwnedError::Damaged { .. } => SlotFileError::Damaged(error.to_string()),
        OwnedError::NotApplied(error) => SlotFileError::NotApplied(error.to_string()),
        OwnedError::MaybeApplied(error) => SlotFileError::MaybeApplied(error.to_string()),
    }
}
