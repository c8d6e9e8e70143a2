//! The latest failed write of coordinator state, which `/readyz` reports. Heartbeats do not reveal
//! a single directory that rejects writes.

use std::time::Duration;

use store_adapter::volume::VolumePath;
use store_adapter::volume::owned::OwnedError;

use super::Files;
use crate::service::cluster::corruption::WriteFailure;
use crate::service::cluster::error::is_disk_full;

/// How long a failure is reported if nothing writes its file again.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// The same in a database. There the usual cause is an outage, whose end heartbeats reveal.
const REPORTED_FOR_DATABASE: Duration = Duration::from_secs(3);

impl Files {
    /// Records the outcome of a write. A takeover, corruption and a full disk are reported
    /// elsewhere.
    pub(super) fn record_write(&self, path: &VolumePath, outcome: &Result<(), OwnedError>) {
        let mut latest = self.corruption_log.write_failure.lock();
        match outcome {
            Ok(()) => drop(latest.take_if(|failure| failure.path == *path)),
            Err(OwnedError::Stale | OwnedError::Damaged { .. }) => {}
            Err(error) if is_disk_full(error) => {}
            Err(error) => {
                *latest = Some(WriteFailure {
                    path: path.clone(),
                    cause: error.to_string(),
                    at: self.clock.monotonic(),
                });
            }
        }
    }

    /// The file and the cause of a recent failure.
    pub(in crate::service::cluster) fn failed_write(&self) -> Option<String> {
        let failure = self.corruption_log.write_failure.lock();
        let WriteFailure { path, cause, at } = failure.as_ref()?;
        let period = self
            .volume
            .database()
            .map_or(REPORTED_FOR, |_| REPORTED_FOR_DATABASE);
        (self.clock.monotonic() < *at + period).then(|| format!("{path}: {cause}"))
    }
}
