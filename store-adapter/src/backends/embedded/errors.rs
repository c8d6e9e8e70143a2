//! Converts errors from file I/O on the data volume to the errors that a log store returns.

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

/// Converts an error on a file that only its current owner may change. `Stale` means that a newer
/// owner has taken over, and `Damaged` that the file is corrupt.
pub(crate) fn owned_error(error: &OwnedError) -> StoreError {
    match error {
        OwnedError::Stale => StoreError::Fenced,
        OwnedError::Damaged { path, why: reason } => StoreError::Corrupt {
            path: path.clone(),
            why: reason.clone(),
        },
        OwnedError::NotApplied(cause) | OwnedError::MaybeApplied(cause) => volume_error(cause),
    }
}
