//! Converts volume errors to store errors.

use crate::store::StoreError;
use crate::volume::VolumeError;
use crate::volume::owned::OwnedError;

/// Converts a volume error to a store error that tells the caller nothing was applied.
pub(crate) fn volume_error(error: &VolumeError) -> StoreError {
    match error {
        VolumeError::NoSpace { path } => StoreError::Full { path: path.clone() },
        VolumeError::TooManyOpenFiles { .. } => StoreError::Unavailable(error.to_string()),
        _ => StoreError::Offline(error.to_string()),
    }
}

/// Converts an error on an owned file to a store error.
pub(crate) fn owned_error(error: &OwnedError) -> StoreError {
    match error {
        OwnedError::Stale => StoreError::Fenced,
        OwnedError::Damaged { path, why } => StoreError::Corrupt {
            path: path.clone(),
            why: why.clone(),
        },
        OwnedError::NotApplied(cause) | OwnedError::MaybeApplied(cause) => volume_error(cause),
    }
}
