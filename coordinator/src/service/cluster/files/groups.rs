//! Reads and writes `__consumer_offsets/*.json`: one file per group, with its offsets and members.
//! Group IDs hash to slots. A broker must claim a slot, which fences the previous coordinator,
//! before it can access the files of those groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::VolumePath;
use store_adapter::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};

use super::Files;
use super::group_names::GroupNames;
use crate::service::groups::{FoundGroup, GroupFileError, GroupFiles};
use crate::volume::format::{GROUP_SLOTS, GroupOffsetsFile};
use crate::volume::layout::{self, OffsetsName};

/// The files of the groups that this broker coordinates. Await its futures only in I/O tasks.
#[derive(Debug)]
pub struct VolumeGroupFiles {
    files: Files,
    owned_files: OwnedFiles,
    /// Distinguishes this process from earlier ones with the same broker ID.
    instance: u64,
    /// At most one claim per slot.
    claims: Mutex<BTreeMap<u32, Arc<Claim>>>,
    names: Mutex<GroupNames>,
}

impl VolumeGroupFiles {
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
            names: Mutex::default(),
        }
    }

    fn require_claim(&self, slot: u32) -> Result<Arc<Claim>, GroupFileError> {
        let claims = self.claims.lock();
        claims.get(&slot).cloned().ok_or(GroupFileError::Stale)
    }

    async fn take_over(&self, slot: u32, epoch: OwnerEpoch) -> Result<Vec<FoundGroup>, OwnedError> {
        let owner = CurrentOwner {
            epoch,
            broker: self.files.broker,
            instance: self.instance,
        };
        let claim = self
            .owned_files
            .take_over(Area::GroupSlot(slot), owner)
            .await?;
        // The slot records which files its owners have written, so a lost file is still listed.
        let written = claim.written_targets().await?;
        self.claims.lock().insert(slot, Arc::new(claim));
        let dir = layout::offsets_dir();
        let written = written.iter().filter(|path| path.parent() == dir);
        let written = written.map(VolumePath::file_name);
        let mut names = self.names.lock();
        if names.is_listed {
            // Another broker may have changed this slot's files, so the cached names are stale.
            names.retain(|name| slot_of(name) != Some(slot));
            names.new_slots.insert(slot);
        }
        Ok(written
            .inspect(|name| names.insert(name))
            .filter_map(parse_file_name)
            .collect())
    }

    /// Returns the path of a group's file, and its index among the group's candidate names. Skips
    /// *condemned* names, which a previous owner may still unlink.
    async fn path_of(
        &self,
        claim: &Claim,
        group: &str,
    ) -> Result<(VolumePath, u32), GroupFileError> {
        let is_condemned = async |number| {
            let path = layout::offsets_path(group, number);
            claim.is_condemned(&path).await.map_err(file_error)
        };
        // The first name has a plain form and a hashed one, for an ID that differs only in case
        // from another group's. Either may be condemned.
        if !claim.has_condemned()
            || (!is_condemned(0).await? && !is_condemned(layout::OFFSETS_CASE_NAME).await?)
        {
            return Ok((self.names.lock().choose(group), 0));
        }
        for number in 1..layout::OFFSETS_NAMES {
            if !is_condemned(number).await? {
                return Ok((layout::offsets_path(group, number), number));
            }
        }
        let reason = "every possible name for the group's offsets file is marked for deletion";
        Err(GroupFileError::NotApplied(reason.to_owned()))
    }

    async fn load(
        &self,
        claim: &Claim,
        path: &VolumePath,
    ) -> Result<Option<GroupOffsetsFile>, OwnedError> {
        self.files.read(claim, path).await
    }

    async fn load_group(
        &self,
        slot: u32,
        group: &str,
    ) -> Result<Option<GroupOffsetsFile>, GroupFileError> {
        let claim = self.require_claim(slot)?;
        let (path, _) = self.path_of(&claim, group).await?;
        let Some(file) = self.load(&claim, &path).await.map_err(file_error)? else {
            return Ok(None);
        };
        match &file.group {
            Some(stored_id) if stored_id != group => {
                let reason = format!("the file belongs to group {stored_id:?}");
                let error = self.files.report_corrupt(&path, reason, None).await;
                Err(file_error(error))
            }
            _ => Ok(Some(file)),
        }
    }
}

impl GroupFiles for VolumeGroupFiles {
    fn claim(
        &self,
        slot: u32,
        epoch: OwnerEpoch,
    ) -> BoxFuture<'_, Result<Vec<FoundGroup>, GroupFileError>> {
        Box::pin(async move { self.take_over(slot, epoch).await.map_err(file_error) })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<FoundGroup>, GroupFileError>> {
        Box::pin(async move {
            let names = self.files.list_uncached(&layout::offsets_dir()).await;
            let names = names.map_err(|error| GroupFileError::NotApplied(error.to_string()))?;
            let mut cache = self.names.lock();
            let is_first = !std::mem::replace(&mut cache.is_listed, true);
            let new_slots = std::mem::take(&mut cache.new_slots);
            // For other slots, the cached names may be newer than this listing.
            for entry in &names {
                if is_first || slot_of(&entry.name).is_some_and(|slot| new_slots.contains(&slot)) {
                    cache.insert(&entry.name);
                }
            }
            Ok(names
                .iter()
                .filter_map(|entry| parse_file_name(&entry.name))
                .collect())
        })
    }

    /// Reads the group ID from a file whose name has a hash in place of the full ID.
    fn identify<'a>(
        &'a self,
        slot: u32,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, GroupFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            let path = layout::offsets_dir().join(name);
            if claim.is_condemned(&path).await.map_err(file_error)? {
                return Ok(None);
            }
            let file = self.load(&claim, &path).await.map_err(file_error)?;
            let Some(file) = file else {
                return Ok(None);
            };
            if let Some(group) = file.group
                && self.path_of(&claim, &group).await?.0 == path
            {
                return Ok(Some(group));
            }
            let reason = "the file name does not match the group id in the file".to_owned();
            Err(file_error(
                self.files.report_corrupt(&path, reason, None).await,
            ))
        })
    }

    fn read<'a>(
        &'a self,
        slot: u32,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Option<GroupOffsetsFile>, GroupFileError>> {
        Box::pin(self.load_group(slot, group))
    }

    fn remove<'a>(
        &'a self,
        slot: u32,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), GroupFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            let (path, number) = self.path_of(&claim, group).await?;
            if number + 1 == layout::OFFSETS_NAMES {
                // Never condemn the last name: the group would have none left.
                return Ok(());
            }
            claim.remove(&path).await.map_err(file_error)?;
            self.names.lock().remove(path.file_name());
            Ok(())
        })
    }

    fn replace<'a>(
        &'a self,
        slot: u32,
        group: &'a str,
        file: GroupOffsetsFile,
    ) -> BoxFuture<'a, Result<(), GroupFileError>> {
        Box::pin(async move {
            let claim = self.require_claim(slot)?;
            let (path, _) = self.path_of(&claim, group).await?;
            let bytes = super::encode(&path, &file).map_err(file_error)?;
            let replaced = claim.replace_reusing(&path, bytes).await;
            self.files.record_write(&path, &replaced);
            replaced.map_err(file_error)
        })
    }
}

fn slot_of(name: &str) -> Option<u32> {
    Some(parse_file_name(name)?.slot(GROUP_SLOTS))
}

fn parse_file_name(name: &str) -> Option<FoundGroup> {
    match layout::offsets_group(name)? {
        OffsetsName::Group(group) => Some(FoundGroup::Named(group)),
        OffsetsName::Hashed(hash) => Some(FoundGroup::Hashed {
            hash,
            name: name.to_owned(),
        }),
    }
}

fn file_error(error: OwnedError) -> GroupFileError {
    match error {
        OwnedError::Stale => GroupFileError::Stale,
        OwnedError::Damaged { .. } => GroupFileError::Damaged(error.to_string()),
        OwnedError::NotApplied(error) => GroupFileError::NotApplied(error.to_string()),
        OwnedError::MaybeApplied(error) => GroupFileError::MaybeApplied(error.to_string()),
    }
}
