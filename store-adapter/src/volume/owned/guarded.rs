//! Fenced changes on a volume in a database. One atomic step checks the owner record and changes
//! the file, so it needs neither a temp file nor an intent (`INV-V1`).

use bytes::Bytes;

use super::{Claim, OwnedError, current_path};
use crate::volume::{Database, VolumeError, VolumePath};

impl Claim {
    /// Replaces `target`, or removes it if `content` is `None`. A missing file counts as removed.
    pub(super) async fn change_guarded(
        &self,
        database: &dyn Database,
        target: &VolumePath,
        content: Option<Bytes>,
    ) -> Result<(), OwnedError> {
        let (guard, is_removal) = (current_path(self.area()), content.is_none());
        let corrupt = |why| OwnedError::Damaged {
            path: guard.to_string(),
            why,
        };
        let owner = self.owner().encode(self.area());
        let owner = owner.map_err(|error| corrupt(error.to_string()))?;
        match database.replace_if(&guard, owner, target, content).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                self.check().await?;
                Err(corrupt("the ownership file was edited".to_owned()))
            }
            Err(VolumeError::NotFound { .. }) if is_removal => Ok(()),
            Err(error @ VolumeError::NotFound { .. }) => Err(OwnedError::NotApplied(error)),
            Err(error) => Err(OwnedError::MaybeApplied(error)),
        }
    }
}
