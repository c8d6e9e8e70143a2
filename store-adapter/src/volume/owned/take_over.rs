//! Takeover of an *area*, a set of shared files with one owner at a time (`INV-V1`). Owners write
//! by renaming temp files, so unlinking (*sweeping*) those fences all previous owners.
//!
//! The new owner claims its epoch by creating `own-<epoch>`, writes a temp file for the owner
//! record `current.json`, and stops if it sees a higher claim. It then sweeps, renames its record
//! into place, and sweeps again for the writes that began under the old record.

use super::area::{claim_epoch, temp_file_epoch};
use super::claim::{Claim, TempFile};
use super::{Area, CurrentOwner, OwnedError, OwnedFiles, current_path, remove_if_exists};
use crate::fault::{Fault, planted};
use crate::ids::{BrokerId, OwnerEpoch};
use crate::volume::{DirEntry, VolumeError};

/// Maximum number of attempts when other processes keep claiming the next number first.
const CLAIM_TRIES: u32 = 64;

impl OwnedFiles {
    /// Takes over `area` for `owner.epoch`. On success, no write of a lower epoch can take effect,
    /// and the area's files may be read. After an error, the same instance may retry with the same
    /// epoch, once the previous attempt's handle is no longer in use.
    ///
    /// Use it where the controller assigns the epoch, and [`OwnedFiles::claim_next`] where the
    /// epoch is a counter: for a broker's own files and the controller's.
    ///
    /// # Errors
    /// `Stale` if a higher epoch claimed the area or, where the epoch is a counter, this number is
    /// taken. After `NotApplied` or `MaybeApplied`, the takeover may be incomplete: retry.
    pub async fn take_over(&self, area: Area, owner: CurrentOwner) -> Result<Claim, OwnedError> {
        self.create_area_dir(area).await?;
        match self.create_claim_file(area, owner.epoch).await {
            Err(VolumeError::AlreadyExists { .. }) if !area.has_counter_epoch() => {}
            Err(VolumeError::AlreadyExists { .. }) => return Err(OwnedError::Stale),
            outcome => outcome.map_err(OwnedError::NotApplied)?,
        }
        self.complete_takeover(area, owner).await
    }

    /// Claims the next number of `area` for `broker` and takes the area over. The number is durable
    /// when it is returned. `instance` distinguishes the successive processes of one broker. It is
    /// `None` for a broker's own area, whose number becomes the instance.
    ///
    /// # Errors
    /// `Stale` if other processes win every attempt. Retry after `NotApplied` or `MaybeApplied`.
    pub async fn claim_next(
        &self,
        area: Area,
        broker: BrokerId,
        instance: Option<u64>,
    ) -> Result<Claim, OwnedError> {
        self.create_area_dir(area).await?;
        let mut highest = self.highest_claim(area).await?;
        for _ in 0..CLAIM_TRIES {
            let number = highest.saturating_add(1);
            let owner = CurrentOwner {
                epoch: OwnerEpoch::single(number),
                broker,
                instance: instance.unwrap_or(number),
            };
            match self.create_claim_file(area, owner.epoch).await {
                Err(VolumeError::AlreadyExists { .. }) => highest = number,
                Err(error) => return Err(OwnedError::NotApplied(error)),
                Ok(()) => match self.complete_takeover(area, owner).await {
                    // This listing is fresh, because it follows our own create.
                    Err(OwnedError::Stale) => {
                        highest = number.max(self.highest_claim(area).await?);
                    }
                    outcome => return outcome,
                },
            }
        }
        Err(OwnedError::Stale)
    }

    async fn create_area_dir(&self, area: Area) -> Result<(), OwnedError> {
        let created = self.volume().create_dir_all(&area.dir()).await;
        created.map_err(OwnedError::NotApplied)
    }

    /// The highest number that was claimed in an area, or 0. The listing may be stale.
    ///
    /// # Errors
    /// `NotApplied` when the area cannot be listed.
    pub async fn highest_claim(&self, area: Area) -> Result<u64, OwnedError> {
        let names = match self.volume().list(&area.dir()).await {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names.map_err(OwnedError::NotApplied)?,
        };
        // A counter epoch keeps its number in the `instance` field.
        Ok(claims(&names)
            .map(|(_, epoch)| epoch.instance)
            .max()
            .unwrap_or(0))
    }

    /// Creates `own-<epoch>` exclusively. A counter is also synced, so that it is never reused.
    async fn create_claim_file(&self, area: Area, epoch: OwnerEpoch) -> Result<(), VolumeError> {
        let name = format!("own-{}", area.epoch_text(epoch));
        let file = self.volume().create_new(&area.dir().join(&name)).await?;
        if area.has_counter_epoch() {
            file.sync_data().await?;
            self.sync_dir(&area.dir()).await?;
        }
        Ok(())
    }

    /// Completes the takeover after the claim file has been created.
    async fn complete_takeover(
        &self,
        area: Area,
        owner: CurrentOwner,
    ) -> Result<Claim, OwnedError> {
        let claim = Claim::new(self.clone(), area, owner);
        // `false`: the owner record is not a private file.
        let (temp, file) = claim.new_temp_file(false).await?;
        let current = owner.encode(area).map_err(|error| OwnedError::Damaged {
            path: current_path(area).to_string(),
            why: error.to_string(),
        })?;
        let wrote = file.write_at(0, &[current]).await;
        // NFS shows the content to other hosts only after the file is closed.
        drop(file);
        let swept = match wrote {
            Ok(()) => self.first_sweep(&claim, &temp).await,
            Err(error) => Err(OwnedError::NotApplied(error)),
        };
        let mut names = match swept {
            Ok(names) => names,
            Err(error) => {
                claim.discard(&temp).await;
                return Err(error);
            }
        };
        match self.volume().rename(&temp.path, &current_path(area)).await {
            Ok(()) => {}
            // A higher epoch swept the temp file, or a restarted NFS server got the request twice.
            Err(error) if error.is_not_found() => {
                self.list_unless_superseded(&claim).await?;
                return Err(OwnedError::MaybeApplied(error));
            }
            Err(error) => return Err(claim.rename_failed(&temp, error).await),
        }
        // Only tests skip the second sweep, as a deliberate bug.
        if !planted(Fault::NoSecondSweep) {
            names = self.list_area(&claim).await?;
            if self.sweep(&claim, &names, None).await? {
                // A listed temp file may have been renamed before its unlink, so list again.
                names = self.list_area(&claim).await?;
            }
            claim.sweep_trash(&names).await?;
            // Ban the file names that a previous owner may still be unlinking.
            claim.load_condemned(&names).await?;
        }
        self.remove_obsolete(&claim, &names).await;
        Ok(claim)
    }

    /// Fails with `Stale` if there is a higher claim. Otherwise runs the first sweep.
    async fn first_sweep(
        &self,
        claim: &Claim,
        own_temp: &TempFile,
    ) -> Result<Vec<DirEntry>, OwnedError> {
        let names = self.list_unless_superseded(claim).await?;
        self.sweep(claim, &names, Some(own_temp)).await?;
        Ok(names)
    }

    async fn list_unless_superseded(&self, claim: &Claim) -> Result<Vec<DirEntry>, OwnedError> {
        let names = self.list_area(claim).await?;
        if claims(&names).any(|(_, epoch)| epoch > claim.epoch()) {
            return Err(OwnedError::Stale);
        }
        Ok(names)
    }

    /// Lists the area. The listing is fresh, because it follows our own create or rename there.
    async fn list_area(&self, claim: &Claim) -> Result<Vec<DirEntry>, OwnedError> {
        let names = self.volume().list(&claim.area().dir()).await;
        names.map_err(OwnedError::NotApplied)
    }

    /// Unlinks the temp files of lower epochs and of this epoch's earlier attempts, except
    /// `own_temp`. Returns whether there were any.
    async fn sweep(
        &self,
        claim: &Claim,
        names: &[DirEntry],
        own_temp: Option<&TempFile>,
    ) -> Result<bool, OwnedError> {
        let mut found = false;
        for entry in names {
            let lower = temp_file_epoch(&entry.name).is_some_and(|epoch| epoch <= claim.epoch());
            if lower && own_temp.is_none_or(|own_temp| own_temp.name != entry.name) {
                found = true;
                let path = claim.area().dir().join(&entry.name);
                let removed = remove_if_exists(self.volume(), &path).await;
                removed.map_err(OwnedError::NotApplied)?;
            }
        }
        Ok(found)
    }

    /// Removes lower claims, and deleted files that were open on an NFS client when it died.
    /// Neither affects correctness, so failures are only logged.
    async fn remove_obsolete(&self, claim: &Claim, names: &[DirEntry]) {
        let dir = claim.area().dir();
        for DirEntry { name, .. } in names {
            let is_lower = claim_epoch(name).is_some_and(|epoch| epoch < claim.epoch());
            if (is_lower || name.starts_with(".nfs"))
                && let Err(error) = remove_if_exists(self.volume(), &dir.join(name)).await
            {
                tracing::debug!(%error, "failed to remove a file of a former owner");
            }
        }
    }
}

fn claims(names: &[DirEntry]) -> impl Iterator<Item = (&str, OwnerEpoch)> {
    names
        .iter()
        .filter_map(|entry| Some((entry.name.as_str(), claim_epoch(&entry.name)?)))
}
