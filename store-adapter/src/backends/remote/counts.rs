//! Counts commits in the brokers' shared data directory (the volume) as well as on the storage
//! server, to detect that either was rolled back, for example by a failover or a restore
//! (`INV-S7`). See `docs/decisions/0028-commits-are-counted-on-the-volume.md`.
//!
//! There is one count per shard, a set of logs that one broker owns at a time. Each owner writes a
//! file named after its epoch, so a fenced owner cannot lower its successor's count.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use super::Claim;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::ids::{OwnerEpoch, ShardId};
use crate::runtime::{Env, LogLimiter};
use crate::store::StoreError;
use crate::volume::owned::{Area, OwnedError, OwnedFiles};
use crate::volume::sum::{verify_checksum, with_checksum};
use crate::volume::{Volume, VolumeError, VolumeFile, VolumePath};

/// Commits between two syncs of the file.
const SYNC_EVERY: i64 = 256;
const FILE_BYTES_MAX: u64 = 4096;
/// The advice for an operator whose store and volume disagree.
pub const RECOVERY_ADVICE: &str = "restore both from the same moment, or stop all brokers and run \
                                   `fencepost store recover` (with --state, `fencepost volume \
                                   recover`)";

/// The valid range for the number of the shard's last commit in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
struct Count {
    acknowledged: i64,
    limit: i64,
}

impl Count {
    /// The limit allows for one commit in flight and, while the shard is open, for unsynced counts.
    fn new(acknowledged: i64, is_closed: bool) -> Self {
        let limit = acknowledged + 1 + if is_closed { 0 } else { SYNC_EVERY };
        Self {
            acknowledged,
            limit,
        }
    }

    /// The encoding has a fixed length, so that the file can be overwritten in place.
    fn encode(self) -> Bytes {
        let (acknowledged, limit) = (self.acknowledged, self.limit);
        with_checksum(
            format!(r#"{{"acknowledged":{acknowledged:19},"limit":{limit:19}}}"#).as_bytes(),
        )
    }

    fn disagreement(self, stored: i64) -> Option<String> {
        let counted = self.acknowledged;
        let problem = if stored < counted {
            "the store has lost acknowledged writes, for example in a failover or a restore"
        } else if stored > self.limit {
            "the data directory is older than the store"
        } else {
            return None;
        };
        Some(format!(
            "{problem}: the store ends at commit {stored}, and the data directory at commit \
             {counted}"
        ))
    }
}

type Files = BTreeMap<OwnerEpoch, VolumePath>;
type Reply = oneshot::Sender<Result<(), StoreError>>;
/// A commit's number, or `None` when the shard closes.
type Update = (Option<i64>, Reply);

/// The count files of the open shards, each with a thread that writes it.
#[derive(Debug)]
pub(super) struct CommitCounts {
    env: Env,
    volume: Arc<dyn Volume>,
    writers: Mutex<BTreeMap<ShardId, mpsc::UnboundedSender<Update>>>,
    log_limiter: Mutex<LogLimiter>,
}

fn root() -> VolumePath {
    VolumePath::root().join("__store").join("commits")
}

fn dir(shard: ShardId) -> VolumePath {
    root().join(&format!("shard-{}", shard.0))
}

async fn shards(volume: &dyn Volume) -> Result<Vec<ShardId>, StoreError> {
    let dirs = match volume.list(&root()).await {
        Err(error) if error.is_not_found() => return Ok(Vec::new()),
        dirs => dirs.map_err(|error| volume_error(&error))?.into_iter(),
    };
    let numbers = dirs.filter_map(|it| it.name.strip_prefix("shard-")?.parse().ok());
    Ok(numbers.map(ShardId).collect())
}

async fn files(volume: &dyn Volume, shard: ShardId) -> Result<Files, StoreError> {
    let names = volume.list(&dir(shard)).await;
    let names = names.map_err(|error| volume_error(&error))?.into_iter();
    let files = names.filter_map(|it| {
        let writer = it.name.strip_suffix(".json")?.parse().ok()?;
        Some((writer, dir(shard).join(&it.name)))
    });
    Ok(files.collect())
}

/// Removes the counts, so that brokers accept the store's current state. No broker may be running.
/// Await it only in an I/O task.
pub async fn forget_commit_counts(volume: &dyn Volume) -> Result<(), StoreError> {
    let failed = |error| volume_error(&error);
    for shard in shards(volume).await? {
        for path in files(volume, shard).await?.values() {
            volume.remove(path).await.map_err(failed)?;
        }
        volume.sync_dir(&dir(shard)).await.map_err(failed)?;
    }
    Ok(())
}

impl CommitCounts {
    pub(super) fn new(env: Env, volume: Arc<dyn Volume>) -> Self {
        Self {
            env,
            volume,
            writers: Mutex::default(),
            log_limiter: Mutex::default(),
        }
    }

    /// Checks the store's last commit, `stored`, against the count, and resumes counting from it.
    /// `claim` names the shard and this broker's owner epoch.
    pub(super) async fn open(&self, claim: Claim, stored: i64) -> Result<(), StoreError> {
        let owned_files = self.owned_files();
        let ((opened, outcome), (writer, updates)) =
            (oneshot::channel(), mpsc::unbounded_channel());
        let task = async move {
            let file = take_over(&owned_files, claim, stored).await;
            drop(opened.send(file.as_ref().map(drop).map_err(Clone::clone)));
            if let Ok(file) = file {
                run_writer(&*file, stored, updates).await;
            }
        };
        drop(self.env.runtime.spawn_io("commit-count", Box::pin(task)));
        outcome.await.map_err(|_| stopped())??;
        self.writers.lock().insert(claim.shard, writer);
        Ok(())
    }

    /// Copies the count to the file of an owner that the store has fenced. If the cause is an
    /// outdated volume, later owners would otherwise mistake this one for an older Fencepost
    /// version that keeps no count, and skip the upper limit.
    pub(super) async fn carry_forward(&self, claim: Claim) {
        let owned_files = self.owned_files();
        let task = async move {
            if let Ok((file, _, Some(count))) = create_and_scan(&owned_files, claim).await {
                // On failure, the next attempt to open the shard retries the write.
                (file.write_at(0, &[count.encode()]).await).unwrap_or_default();
            }
        };
        (self.env.runtime.spawn_io("commit-count", Box::pin(task))).await;
    }

    /// Returns the shards whose count disagrees with `stored`. Read-only; await it in an I/O task.
    pub(super) async fn compare(
        &self,
        stored: &BTreeMap<ShardId, i64>,
    ) -> Result<Vec<(ShardId, String)>, StoreError> {
        let mut found = Vec::new();
        for shard in shards(&*self.volume).await? {
            let files = files(&*self.volume, shard).await?;
            let last = stored.get(&shard).copied().unwrap_or(0);
            let reason = match newest_count(&self.owned_files(), shard, &files).await {
                Ok(count) => count.and_then(|it| it.1.disagreement(last)),
                Err(error @ StoreError::Corrupt { .. }) => Some(error.to_string()),
                Err(error) => return Err(error),
            };
            found.extend(reason.map(|reason| (shard, reason)));
        }
        Ok(found)
    }

    fn owned_files(&self) -> OwnedFiles {
        OwnedFiles::new(Arc::clone(&self.volume), Arc::clone(&self.env.random))
    }

    /// Counts a commit that the store has applied. A failure is `Uncertain`, so that the commit is
    /// retried and not acknowledged.
    pub(super) async fn commit(&self, shard: ShardId, number: i64) -> Result<(), StoreError> {
        self.record(shard, Some(number)).await.map_err(|error| {
            if self.log_limiter.lock().is_due(self.env.clock.monotonic()) {
                let shard = shard.0;
                tracing::warn!(shard, %error, "failed to count a commit in the data directory");
            }
            StoreError::Uncertain { fenced: false }
        })
    }

    /// Counts a commit, or with `None` records that the shard has closed.
    pub(super) async fn record(
        &self,
        shard: ShardId,
        commit: Option<i64>,
    ) -> Result<(), StoreError> {
        let (reply, outcome) = oneshot::channel();
        if let Some(writer) = self.writers.lock().get(&shard) {
            drop(writer.send((commit, reply)));
        }
        outcome.await.map_err(|_| stopped())?
    }
}

fn stopped() -> StoreError {
    StoreError::Unavailable("the thread that counts commits has stopped".to_owned())
}

async fn run_writer(
    file: &dyn VolumeFile,
    stored: i64,
    mut updates: mpsc::UnboundedReceiver<Update>,
) {
    let (mut last, mut synced) = (stored, stored);
    while let Some((commit, reply)) = updates.recv().await {
        last = commit.unwrap_or(last);
        let is_closed = commit.is_none();
        let write = async {
            let count = Count::new(last, is_closed);
            file.write_at(0, &[count.encode()]).await?;
            if is_closed || last - synced >= SYNC_EVERY {
                file.sync_data().await?;
                synced = last;
            }
            Ok(())
        };
        drop(reply.send(write.await.map_err(|error| volume_error(&error))));
        if is_closed {
            return;
        }
    }
}

/// Reads a count; `None` if the file is missing or its owner has not written it yet.
async fn read(volume: &dyn Volume, path: &VolumePath) -> Result<Option<Count>, StoreError> {
    // The first read may overlap the last write of a fenced owner.
    for _ in 0..2 {
        let bytes = match volume.read(path, FILE_BYTES_MAX).await {
            Err(error) if error.is_not_found() => return Ok(None),
            bytes => bytes.map_err(|error| volume_error(&error))?,
        };
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if let (Ok(()), Ok(count)) = (verify_checksum(&bytes), serde_json::from_slice(&bytes)) {
            return Ok(Some(count));
        }
    }
    Err(StoreError::Corrupt {
        path: path.to_string(),
        why: "the file is corrupt; remove it, unless the store may have lost writes".to_owned(),
    })
}

/// The newest count and the owner that wrote it. The count has no upper limit if an older Fencepost
/// version, which keeps no count, has owned the shard since.
async fn newest_count(
    owned_files: &OwnedFiles,
    shard: ShardId,
    files: &Files,
) -> Result<Option<(OwnerEpoch, Count)>, StoreError> {
    for (writer, path) in files.iter().rev() {
        let Some(mut count) = read(&**owned_files.volume(), path).await? else {
            continue;
        };
        match owned_files.current_owner(Area::Shard(shard)).await {
            Ok(owner) if owner.is_none_or(|it| it.epoch <= *writer) => {}
            Ok(_) | Err(OwnedError::Damaged { .. }) => count.limit = i64::MAX,
            Err(error) => return Err(owned_error(&error)),
        }
        return Ok(Some((*writer, count)));
    }
    Ok(None)
}

/// Creates the owner's file. Also returns the files of all owners, and the newest count.
async fn create_and_scan(
    owned_files: &OwnedFiles,
    claim: Claim,
) -> Result<(Arc<dyn VolumeFile>, Files, Option<Count>), StoreError> {
    let (volume, failed) = (owned_files.volume(), |error| volume_error(&error));
    let dir = dir(claim.shard);
    let own_path = dir.join(&format!("{}.json", claim.owner));
    volume.create_dir_all(&dir).await.map_err(failed)?;
    // Create before listing: only a listing that follows a create is guaranteed to be current.
    let file = match volume.create_new(&own_path).await {
        Err(VolumeError::AlreadyExists { .. }) => volume.open_write(&own_path).await,
        file => file,
    };
    let (file, files) = (file.map_err(failed)?, files(&**volume, claim.shard).await?);
    let found = match newest_count(owned_files, claim.shard, &files).await? {
        Some((writer, _)) if writer > claim.owner => return Err(StoreError::Fenced),
        // An epoch was skipped. A version that keeps no count may have owned the shard in between,
        // too briefly to record its ownership.
        Some((writer, count)) if claim.owner.assignment - writer.assignment > 1 => Some(Count {
            limit: i64::MAX,
            ..count
        }),
        found => found.map(|it| it.1),
    };
    Ok((file, files, found))
}

/// Replaces the files of earlier owners with this owner's. Fails if `stored` disagrees with the
/// count, which keeps the shard offline (`INV-S7`). The new file then holds the old count, so that
/// the next owner detects the disagreement too.
async fn take_over(
    owned_files: &OwnedFiles,
    claim: Claim,
    stored: i64,
) -> Result<Arc<dyn VolumeFile>, StoreError> {
    let (volume, failed) = (owned_files.volume(), |error| volume_error(&error));
    let (file, files, found) = create_and_scan(owned_files, claim).await?;
    let rejected = found.and_then(|count| Some((count, count.disagreement(stored)?)));
    let count = rejected.as_ref().map(|it| it.0);
    let count = count.unwrap_or(Count::new(stored, false));
    file.write_at(0, &[count.encode()]).await.map_err(failed)?;
    file.sync_data().await.map_err(failed)?;
    volume.sync_dir(&dir(claim.shard)).await.map_err(failed)?;
    for (_, path) in files.range(..claim.owner) {
        // A file that remains is ignored, and the next owner retries the removal.
        volume.remove(path).await.unwrap_or_default();
    }
    match rejected {
        None => Ok(file),
        Some((_, reason)) => Err(StoreError::Corrupt {
            path: dir(claim.shard).to_string(),
            why: format!("{reason}; {RECOVERY_ADVICE}"),
        }),
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::ids::BrokerId;
    use crate::volume::MemoryVolume;
    use crate::volume::owned::CurrentOwner;

    const SHARD: ShardId = ShardId(0);

    fn claim(owner: &str) -> Claim {
        Claim {
            shard: SHARD,
            owner: owner.parse().unwrap(),
            token: Uuid::nil(),
        }
    }

    async fn open(
        volume: &Arc<dyn Volume>,
        owner: &str,
        stored: i64,
    ) -> Result<CommitCounts, String> {
        let counts = CommitCounts::new(Env::real(), Arc::clone(volume));
        let opened = counts.open(claim(owner), stored).await;
        opened.map(|()| counts).map_err(|error| error.to_string())
    }

    /// A volume on which owner 1.1 has counted commit 10.
    async fn volume_at_commit_10(is_closed: bool) -> Arc<dyn Volume> {
        let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
        let counts = open(&volume, "1.1", 9).await.unwrap();
        counts.record(SHARD, Some(10)).await.unwrap();
        if is_closed {
            counts.record(SHARD, None).await.unwrap();
        }
        volume
    }

    #[tokio::test]
    async fn last_commit_must_be_between_count_and_limit() {
        for (is_closed, owner, stored, error) in [
            (false, "1.2", 9, Some("lost acknowledged writes")),
            (false, "5.1", 9, Some("lost acknowledged writes")),
            (false, "1.2", 10, None),
            (false, "1.2", 267, None),
            (false, "1.2", 268, Some("older than the store")),
            (true, "2.1", 11, None),
            (true, "2.1", 12, Some("older than the store")),
            // The owner in between may have run a release without counts.
            (true, "3.1", 12, None),
        ] {
            let found = open(&volume_at_commit_10(is_closed).await, owner, stored)
                .await
                .err();
            assert_eq!(found.is_some(), error.is_some(), "{stored}: {found:?}");
            assert!(found.zip(error).is_none_or(|(it, part)| it.contains(part)));
        }
    }

    #[tokio::test]
    async fn mismatch_survives_takeovers_until_counts_are_removed() {
        for stored in [9, 12] {
            let volume = volume_at_commit_10(true).await;
            for owner in ["1.2", "2.1", "3.1", "4.1"] {
                assert!(open(&volume, owner, stored).await.is_err(), "{owner}");
            }
            forget_commit_counts(&*volume).await.unwrap();
            open(&volume, "5.1", stored).await.unwrap();
        }
    }

    #[tokio::test]
    async fn outdated_volume_is_detected_after_its_epochs_catch_up() {
        let volume = volume_at_commit_10(true).await;
        let counts = CommitCounts::new(Env::real(), Arc::clone(&volume));
        for fenced in ["2.1", "3.1", "4.1"] {
            counts.carry_forward(claim(fenced)).await;
        }
        let error = open(&volume, "5.1", 500).await.unwrap_err();
        assert!(error.contains("older than the store"), "{error}");
    }

    #[tokio::test]
    async fn rollback_to_release_without_counts_is_accepted() {
        let volume = volume_at_commit_10(true).await;
        let older = CurrentOwner {
            epoch: "1.2".parse().unwrap(),
            broker: BrokerId(0),
            instance: 2,
        };
        let owned_files = OwnedFiles::new(Arc::clone(&volume), Env::real().random);
        owned_files
            .take_over(Area::Shard(SHARD), older)
            .await
            .unwrap();
        open(&volume, "1.3", 5000).await.unwrap();
    }

    #[tokio::test]
    async fn fenced_owner_neither_lowers_count_nor_reports_loss() {
        let volume = volume_at_commit_10(false).await;
        let old = open(&volume, "2.1", 10).await.unwrap();
        let new = open(&volume, "4.1", 11).await.unwrap();
        new.record(SHARD, Some(12)).await.unwrap();
        old.record(SHARD, Some(11)).await.unwrap();
        let late = open(&volume, "3.1", 11).await.err();
        assert_eq!(late, Some(StoreError::Fenced.to_string()));
        assert!(open(&volume, "5.1", 11).await.is_err());
    }
}
