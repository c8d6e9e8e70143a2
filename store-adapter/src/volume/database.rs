//! What a volume in a database offers beyond a file system.

use bytes::Bytes;

use super::{Volume, VolumeFuture, VolumePath};
use crate::runtime::BoxFuture;
use crate::store::StoreFuture;

/// A volume whose listings are never stale, and which can make one change depend on another file.
/// A call that fails has taken effect before the next call begins, or never does.
pub trait Database: Send + Sync {
    /// Durably replaces or creates `target`, or removes it if `content` is `None`. That happens
    /// only while the file `guard` holds `expected`, and the result is whether it did.
    fn replace_if<'a>(
        &'a self,
        guard: &'a VolumePath,
        expected: Bytes,
        target: &'a VolumePath,
        content: Option<Bytes>,
    ) -> VolumeFuture<'a, bool>;
}

/// Whether brokers can use a [`ServerVolume`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum VolumeStatus {
    /// Its tables do not exist, so it cannot be read.
    Missing,
    /// Brokers can use it.
    Usable,
    /// It was rolled back. The message has the cause and the remedy.
    NeedsRecovery(String),
}

/// A volume on a server. It is read-only until `attach` or `begin_recovery`. Its futures do not
/// block, and may be awaited on any thread.
pub trait ServerVolume: Volume {
    /// Changes nothing. Fails if the volume has a newer format.
    fn status(&self) -> StoreFuture<'_, VolumeStatus>;
    /// Allows this process to write, and creates the tables if they are missing. Fails if the
    /// volume needs a recovery.
    fn attach(&self) -> StoreFuture<'_, ()>;
    /// Makes this process the only one that can write, until `end_recovery`.
    fn begin_recovery(&self) -> StoreFuture<'_, ()>;
    /// Makes the volume usable again.
    fn end_recovery(&self) -> StoreFuture<'_, ()>;
    /// Completes with the cause when this process finds that the volume was rolled back. Every
    /// later call fails.
    fn rolled_back(&self) -> BoxFuture<'_, String>;
}
