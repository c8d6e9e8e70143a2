//! A *mark* is a file that records that an owned file (its *target*) was written. It distinguishes
//! a lost target from one that never existed.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::area::{MarkedTarget, mark_name, marked_target, path_of};
use super::{Claim, OwnedError};
use crate::volume::{VolumeError, VolumePath};

/// Maximum number of cached marks. A cache miss only repeats a create and a directory sync.
const MARKED_MAX: usize = 4096;
/// Maximum size in bytes of a mark that contains its target's path.
pub(super) const MARK_LEN_MAX: u64 = 64 << 10;

impl Claim {
    /// Whether `target` has its "was written" mark.
    pub(super) async fn is_marked(&self, target: &VolumePath) -> Result<bool, OwnedError> {
        let dir = self.area().dir();
        let name = mark_name(target).name;
        let is_fresh = self.volume().is_local() || self.volume().database().is_some();
        match self.volume().open(&dir.join(&name)).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() && is_fresh => Ok(false),
            Err(error) if error.is_not_found() => self.is_listed(&dir, &name).await,
            Err(error) => Err(OwnedError::NotApplied(error)),
        }
    }

    /// Lists the area's written targets from their marks, skipping invalid marks. Call it after a
    /// takeover, whose file creations make the listing fresh.
    ///
    /// # Errors
    /// `NotApplied` when the marks can't be read.
    pub async fn written_targets(&self) -> Result<Vec<VolumePath>, OwnedError> {
        let dir = self.area().dir();
        let names = self.volume().list(&dir).await;
        let mut targets = Vec::new();
        for entries in names.map_err(OwnedError::NotApplied)?.chunks(256) {
            let marks: Vec<_> = entries.iter().map(|it| dir.join(&it.name)).collect();
            targets.extend(
                try_join_all(marks.iter().map(|it| self.target_of(it)))
                    .await?
                    .into_iter()
                    .flatten(),
            );
        }
        Ok(targets)
    }

    /// The target of a mark in any area; `None` if the file is not a valid mark.
    ///
    /// # Errors
    /// `NotApplied` when the mark can't be read.
    pub async fn target_of(&self, mark: &VolumePath) -> Result<Option<VolumePath>, OwnedError> {
        Ok(match marked_target(mark.file_name()) {
            Some(MarkedTarget::Named(target)) => Some(target),
            Some(MarkedTarget::InContent) => {
                let path = self.volume().read(mark, MARK_LEN_MAX).await;
                let path = path.map_err(OwnedError::NotApplied)?;
                let target = std::str::from_utf8(&path).ok().map(path_of);
                target.filter(|target| mark_name(target).name == mark.file_name())
            }
            None => None,
        })
    }

    /// Makes the next read or write of `target` create its mark, which may have been removed.
    pub fn forget_mark(&self, target: &VolumePath) {
        self.marked_targets.lock().remove(target);
    }

    /// Durably records that `target` was written, so that its loss can be detected.
    ///
    /// Call it after the first rename and before acknowledging the write. If the mark came first, a
    /// crash before the rename would make an unwritten target look lost forever.
    /// `failed` wraps an error of the volume.
    pub(super) async fn mark(
        &self,
        target: &VolumePath,
        failed: fn(VolumeError) -> OwnedError,
    ) -> Result<(), OwnedError> {
        if self.marked_targets.lock().contains(target) {
            return Ok(());
        }
        let mark = mark_name(target);
        let path = self.area().dir().join(&mark.name);
        // If the mark's name has only a hash of the target's path, store the path inside.
        let content = mark.hashed.then(|| Bytes::from(target.to_string()));
        if let Some(database) = self.volume().database() {
            let content = Some(content.unwrap_or_default());
            match self.change_guarded(database, &path, content).await {
                Err(OwnedError::NotApplied(error) | OwnedError::MaybeApplied(error)) => {
                    return Err(failed(error));
                }
                outcome => outcome?,
            }
        } else {
            self.create_mark(&path, content).await.map_err(failed)?;
        }
        let mut marked = self.marked_targets.lock();
        if marked.len() >= MARKED_MAX {
            marked.clear();
        }
        marked.insert(target.clone());
        Ok(())
    }

    async fn create_mark(
        &self,
        path: &VolumePath,
        content: Option<Bytes>,
    ) -> Result<(), VolumeError> {
        match (self.volume().create_new(path).await, content) {
            (Ok(file), Some(content)) => file.write_at(0, &[content]).await?,
            // An existing mark may not be durable yet, so sync in both cases.
            (Ok(_) | Err(VolumeError::AlreadyExists { .. }), _) => {}
            (Err(error), _) => return Err(error),
        }
        self.files.sync_dir(&path.parent()).await
    }
}
