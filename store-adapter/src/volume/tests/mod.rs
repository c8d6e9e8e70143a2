//! Conformance tests for volumes, and tests of owned files under crashes and interleavings.

mod conformance;
mod nfs;
mod overlay;
mod owned;
mod owned_corruption;
mod owned_crash;
mod owned_model;
mod owned_removal;
mod owned_removal_model;
mod owned_spares;
mod owned_syncs;
#[cfg(feature = "postgres")]
mod postgres;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::owned::{Claim, OwnedError};
use super::{MemoryVolume, Overlay, PosixVolume, Volume, VolumePath};
use crate::runtime::Random;

/// A counter in place of random numbers, so that temp file names are predictable and unique.
#[derive(Debug, Default)]
pub(super) struct Counter(pub(super) AtomicU64);

impl Random for Counter {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

pub(super) fn counter(from: u64) -> Arc<dyn Random> {
    Arc::new(Counter(AtomicU64::new(from)))
}

pub(super) fn path(text: &str) -> VolumePath {
    text.split('/')
        .fold(VolumePath::root(), |path, name| path.join(name))
}

/// Runs `test` on an empty volume of each kind.
fn on_each_volume(test: impl AsyncFn(Arc<dyn Volume>)) {
    super::block_on(test(Arc::new(MemoryVolume::new())));
    super::block_on(test(Arc::new(MemoryVolume::new().into_database())));
    #[cfg(feature = "postgres")]
    if let Some(volume) = postgres::from_env() {
        return super::block_on(test(volume));
    }
    let dir = tempfile::tempdir().unwrap();
    let posix = PosixVolume::open(dir.path().join("made/by/open")).unwrap();
    super::block_on(test(Arc::new(posix)));
    super::block_on(test(Arc::new(Overlay::new(Arc::new(MemoryVolume::new())))));
}

async fn replace(
    claim: &Claim,
    reuses: bool,
    target: &VolumePath,
    bytes: Bytes,
) -> Result<(), OwnedError> {
    if reuses {
        claim.replace_reusing(target, bytes).await
    } else {
        claim.replace(target, bytes).await
    }
}
