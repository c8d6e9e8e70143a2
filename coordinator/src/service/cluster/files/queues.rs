//! Reads and writes `marker_queue/*`: one directory per broker, in which transaction coordinators
//! leave the markers and offset decisions that this broker must apply.
//!
//! The receiver acknowledges an entry by renaming it to a done file. Unlike other state files,
//! entries are therefore not recorded as written, and a missing one is not corruption.
//!
//! An entry is named after its producer ID and the producer epoch of the transaction's records
//! (`record_epoch`). It holds a *decision*, the transaction's number (`txn_seq`) and outcome, and
//! the *work*, the partitions and groups to apply it to. `shared_with` intersects two sets of work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerId};
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::sum::with_checksum;
use store_adapter::volume::{DirEntry, VolumeError, VolumePath};
use tokio::sync::watch;

use super::Files;
use super::txns::VolumeSlotFiles;
use crate::service::marker_queue::{
    ListedFile, QueueEntryStatus, QueueFileError, QueueFiles, QueueName, ReceivedEntry,
};
use crate::service::metadata::view::ClusterView;
use crate::slot_hash::fnv1a32;
use crate::volume::format::{self, Format, MarkerQueueFile};
use crate::volume::layout::{self, StateFile};

/// Maximum entries read from this broker's queue per poll.
const POLL_ENTRIES_MAX: usize = 1000;
/// Maximum written entries to remember. Forgetting one only costs a redundant write.
const WRITTEN_MAX: usize = 1 << 16;
/// An uncached listing costs a file server several requests. After this many empty polls, only one
/// poll in this many makes one, unless the cached listing shows a file.
const IDLE_POLLS: u64 = 5;

/// The marker queues on the volume. Await its futures only in I/O tasks.
#[derive(Debug)]
pub struct VolumeQueueFiles {
    files: Files,
    slots: Arc<VolumeSlotFiles>,
    view: watch::Receiver<Arc<ClusterView>>,
    /// Brokers whose queue directory is known to exist.
    created_dirs: Mutex<BTreeSet<BrokerId>>,
    /// Entries that this process has written durably, with their transaction numbers.
    written_entries: Mutex<BTreeSet<(QueueName, u64)>>,
    /// The last entry selected from this broker's queue. The next poll resumes after it.
    poll_cursor: Mutex<Option<VolumePath>>,
    /// Polls since this broker's queue last held a file.
    empty_polls: AtomicU64,
}

/// The result of reading a queue file.
enum ReadOutcome {
    Missing,
    Corrupt,
    File(MarkerQueueFile),
}

impl VolumeQueueFiles {
    pub(in crate::service::cluster) fn new(
        files: Files,
        slots: Arc<VolumeSlotFiles>,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self {
            files,
            slots,
            view,
            created_dirs: Mutex::default(),
            written_entries: Mutex::default(),
            poll_cursor: Mutex::default(),
            empty_polls: AtomicU64::new(0),
        }
    }

    async fn read(&self, path: &VolumePath, pid: ProducerId) -> Result<ReadOutcome, VolumeError> {
        let bytes = match self.files.volume.read(path, MarkerQueueFile::LEN_MAX).await {
            Ok(bytes) => bytes,
            Err(VolumeError::NotFound { .. }) => return Ok(ReadOutcome::Missing),
            Err(VolumeError::TooLarge { len, .. }) => {
                self.files
                    .report_corrupt(path, format!("the file is too large ({len} bytes)"), None)
                    .await;
                return Ok(ReadOutcome::Corrupt);
            }
            Err(error) => return Err(error),
        };
        let decoded = format::decode::<MarkerQueueFile>(&bytes);
        let reason = match decoded {
            Ok(file) if file.producer_id == pid.0 => return Ok(ReadOutcome::File(file)),
            Ok(file) => format!("the file belongs to producer {}", file.producer_id),
            Err(error) => error.to_string(),
        };
        self.files.report_corrupt(path, reason, Some(bytes)).await;
        Ok(ReadOutcome::Corrupt)
    }

    /// Writes an entry unless this process already has and it is still intact. The coordinator
    /// repeats this call until the whole transaction completes, which may take indefinitely.
    async fn put_entry(
        &self,
        name: QueueName,
        entry: &MarkerQueueFile,
    ) -> Result<(), QueueFileError> {
        let key = entry.txn_seq.map(|txn_seq| (name, txn_seq));
        let known = key.filter(|key| self.written_entries.lock().contains(key));
        if let Some((_, txn_seq)) = known {
            let is_intact = self.is_queued_or_done(name, txn_seq, entry).await;
            if is_intact.map_err(unavailable)? {
                return Ok(());
            }
        }
        self.write_entry(name, entry).await?;
        let mut known = self.written_entries.lock();
        if known.len() >= WRITTEN_MAX {
            known.clear();
        }
        known.extend(key);
        Ok(())
    }

    /// Whether a previously written entry is still queued unchanged, or has been completed.
    async fn is_queued_or_done(
        &self,
        name: QueueName,
        txn_seq: u64,
        entry: &MarkerQueueFile,
    ) -> Result<bool, VolumeError> {
        match self.read(&entry_path(name), name.pid).await? {
            ReadOutcome::File(file) => return Ok(is_queued_as(&file, entry)),
            ReadOutcome::Corrupt => return Ok(false),
            ReadOutcome::Missing => {}
        }
        let wanted = entry.pending_work();
        Ok(
            match self.read(&done_path(name, txn_seq), name.pid).await? {
                ReadOutcome::File(done) => {
                    done.is_same_decision(entry)
                        && done.pending_work().shared_with(&wanted) == wanted
                }
                ReadOutcome::Corrupt | ReadOutcome::Missing => false,
            },
        )
    }

    async fn write_entry(
        &self,
        name: QueueName,
        entry: &MarkerQueueFile,
    ) -> Result<(), QueueFileError> {
        // Write as the owner of the ID's hash slot, so that a replaced coordinator is fenced.
        let slots = self.view.borrow().assignment.txn_slots.len();
        let slots = u32::try_from(slots).unwrap_or(u32::MAX);
        let slot = fnv1a32(entry.transactional_id.as_bytes()).checked_rem(slots);
        let claim = slot.and_then(|slot| self.slots.claim_of(slot));
        let claim = claim.ok_or(QueueFileError::Stale)?;
        let path = entry_path(name);
        if !self.created_dirs.lock().contains(&name.to) {
            let created = self.files.volume.create_dir_all(&path.parent()).await;
            created.map_err(unavailable)?;
            self.created_dirs.lock().insert(name.to);
        }
        let found = self.read(&path, name.pid).await.map_err(unavailable)?;
        let ReadOutcome::File(file) = found else {
            return write_file(&claim, &path, entry).await;
        };
        if is_obsolete(&file, entry) {
            return write_file(&claim, &path, entry).await;
        }
        if !file.is_same_decision(entry) {
            let (found, txn_seq) = (file.txn_seq, entry.txn_seq);
            tracing::error!(
                %path,
                ?found,
                ?txn_seq,
                "the marker queue entry belongs to another transaction"
            );
            return Err(QueueFileError::Taken { found, txn_seq });
        }
        // An entry may shrink but never grow: the receiver applies the version that it read, but
        // renames the current file. Additional work must wait until this entry is done.
        let (queued, wanted) = (file.pending_work(), entry.pending_work());
        let common = queued.shared_with(&wanted);
        if common == wanted {
            return write_file(&claim, &path, entry).await;
        }
        if common != queued {
            write_file(&claim, &path, &entry.with_work(&common)).await?;
        }
        Err(QueueFileError::Waits)
    }

    async fn own_entries(&self) -> Result<Vec<ReceivedEntry>, VolumeError> {
        let dir = layout::marker_queue_dir(self.files.broker);
        let mut listed = match self.files.volume.list(&dir).await {
            // No entry was ever queued for this broker. If that is stale, the next poll finds it.
            Err(VolumeError::NotFound { .. }) => return Ok(Vec::new()),
            listed => listed?,
        };
        let polls = self.empty_polls.fetch_add(1, Ordering::Relaxed);
        if listed.is_empty() && polls > IDLE_POLLS && !polls.is_multiple_of(IDLE_POLLS) {
            return Ok(Vec::new());
        }
        if self.files.volume.database().is_none() {
            listed = self.files.list_uncached(&dir).await?;
        }
        if !listed.is_empty() {
            self.empty_polls.store(0, Ordering::Relaxed);
        }
        let mut received = Vec::new();
        for path in self.select_entries(&dir, &listed) {
            let Some(StateFile::MarkerQueue(_, pid, record_epoch)) = StateFile::parse(&path) else {
                continue;
            };
            match self.read(&path, pid).await {
                Ok(ReadOutcome::File(file)) => received.push(ReceivedEntry {
                    pid,
                    record_epoch,
                    file,
                }),
                Ok(ReadOutcome::Missing | ReadOutcome::Corrupt) => {}
                // One unreadable entry must not block the others.
                Err(error) => tracing::warn!(%path, %error, "failed to read a marker queue entry"),
            }
        }
        Ok(received)
    }

    /// Selects the entries for this poll round-robin, so that stuck entries cannot starve others.
    fn select_entries(&self, dir: &VolumePath, listed: &[DirEntry]) -> Vec<VolumePath> {
        let paths = listed.iter().map(|entry| dir.join(&entry.name));
        let is_entry =
            |path: &VolumePath| matches!(StateFile::parse(path), Some(StateFile::MarkerQueue(..)));
        let mut paths: Vec<VolumePath> = paths.filter(is_entry).collect();
        paths.sort();
        let mut last = self.poll_cursor.lock();
        let seen = |path: &VolumePath| last.as_ref().is_some_and(|last| path <= last);
        let first = paths.partition_point(seen);
        paths.rotate_left(first);
        paths.truncate(POLL_ENTRIES_MAX);
        *last = paths.last().cloned();
        paths
    }

    /// Acknowledges an entry, unless its file now holds work that `received` did not include.
    async fn acknowledge(&self, received: &ReceivedEntry) -> Result<(), VolumeError> {
        let own = self.files.broker;
        let entry = StateFile::MarkerQueue(own, received.pid, received.record_epoch).path();
        match self.read(&entry, received.pid).await? {
            ReadOutcome::File(file) => {
                let (queued, done) = (file.pending_work(), received.file.pending_work());
                if !file.is_same_decision(&received.file) || queued.shared_with(&done) != queued {
                    return Ok(());
                }
            }
            // The entry is gone, so a rename could only affect the producer's next entry.
            ReadOutcome::Missing => return self.slots.owned_files.sync_dir(&entry.parent()).await,
            ReadOutcome::Corrupt => {}
        }
        match received.file.txn_seq {
            // No coordinator waits for an entry without a transaction number.
            None => self.files.remove_if_exists(&entry).await?,
            Some(txn_seq) => {
                let done =
                    StateFile::MarkerDone(own, received.pid, received.record_epoch, txn_seq).path();
                match self.files.volume.rename(&entry, &done).await {
                    // Already removed by its owner, or renamed by a call whose response was lost.
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
        }
        self.slots.owned_files.sync_dir(&entry.parent()).await
    }

    async fn entry_status(
        &self,
        name: QueueName,
        txn_seq: u64,
        wanted: &MarkerQueueFile,
    ) -> Result<QueueEntryStatus, VolumeError> {
        // Read the entry first: if it is renamed concurrently, the done file is found below.
        let entry = self.read(&entry_path(name), name.pid).await?;
        let done = done_path(name, txn_seq);
        match self.read(&done, name.pid).await? {
            ReadOutcome::File(file) if file.is_same_decision(wanted) => {
                // The caller drops state based on this file, so it must survive a power cut.
                self.slots.owned_files.sync_dir(&done.parent()).await?;
                return Ok(QueueEntryStatus::Done(Box::new(file)));
            }
            ReadOutcome::File(file) => {
                let found = file.txn_seq;
                tracing::error!(
                    path = %done,
                    ?found,
                    "removing a marker queue done file that belongs to another transaction"
                );
                self.files.remove_if_exists(&done).await?;
            }
            ReadOutcome::Corrupt => self.files.remove_if_exists(&done).await?,
            ReadOutcome::Missing => {}
        }
        Ok(match entry {
            ReadOutcome::File(file) if is_queued_as(&file, wanted) => QueueEntryStatus::Queued,
            ReadOutcome::File(_) | ReadOutcome::Corrupt | ReadOutcome::Missing => {
                QueueEntryStatus::Missing
            }
        })
    }

    async fn list_all(&self) -> Result<Vec<ListedFile>, VolumeError> {
        let root = layout::marker_queues_dir();
        let queues = match self.files.volume.list(&root).await {
            Err(VolumeError::NotFound { .. }) => return Ok(Vec::new()),
            queues => queues?,
        };
        let mut files = Vec::new();
        for queue in queues.iter().filter(|queue| queue.is_dir) {
            let dir = root.join(&queue.name);
            for entry in self.files.volume.list(&dir).await? {
                let path = dir.join(&entry.name);
                let (to, pid, record_epoch, done) = match StateFile::parse(&path) {
                    Some(StateFile::MarkerQueue(to, pid, epoch)) => (to, pid, epoch, None),
                    Some(StateFile::MarkerDone(to, pid, epoch, seq)) => (to, pid, epoch, Some(seq)),
                    _ => continue,
                };
                let file = match self.read(&path, pid).await {
                    Ok(ReadOutcome::Missing) => continue,
                    Ok(ReadOutcome::Corrupt) => None,
                    Ok(ReadOutcome::File(file)) => Some(file),
                    Err(error) => {
                        tracing::warn!(%path, %error, "failed to read a marker queue entry");
                        continue;
                    }
                };
                let name = QueueName {
                    to,
                    pid,
                    record_epoch,
                };
                files.push(ListedFile { name, done, file });
            }
        }
        Ok(files)
    }

    async fn unlink(&self, path: &VolumePath) -> Result<(), QueueFileError> {
        let removed = self.files.remove_if_exists(path).await;
        removed.map_err(unavailable)?;
        let synced = self.slots.owned_files.sync_dir(&path.parent()).await;
        synced.map_err(unavailable)
    }
}

/// Whether `file` is left from an earlier transaction of the producer. That transaction was
/// complete before `next` began (`INV-T2`), so no coordinator is waiting for its entry.
fn is_obsolete(file: &MarkerQueueFile, next: &MarkerQueueFile) -> bool {
    let numbers = file.txn_seq.zip(next.txn_seq);
    file.transactional_id == next.transactional_id && numbers.is_some_and(|(old, new)| old < new)
}

/// Whether `file` requests the same work as `wanted`, with at least its coordinator epoch.
fn is_queued_as(file: &MarkerQueueFile, wanted: &MarkerQueueFile) -> bool {
    file.is_same_decision(wanted)
        && file.pending_work() == wanted.pending_work()
        && file.coordinator_epoch >= wanted.coordinator_epoch
}

async fn write_file(
    claim: &Claim,
    path: &VolumePath,
    entry: &MarkerQueueFile,
) -> Result<(), QueueFileError> {
    let bytes =
        format::encode(entry).map_err(|error| QueueFileError::Unavailable(error.to_string()))?;
    claim
        .put(path, with_checksum(&bytes))
        .await
        .map_err(owned_error)
}

fn entry_path(name: QueueName) -> VolumePath {
    StateFile::MarkerQueue(name.to, name.pid, name.record_epoch).path()
}

fn done_path(name: QueueName, txn_seq: u64) -> VolumePath {
    StateFile::MarkerDone(name.to, name.pid, name.record_epoch, txn_seq).path()
}

#[allow(clippy::needless_pass_by_value, reason = "maps errors")]
fn unavailable(error: VolumeError) -> QueueFileError {
    QueueFileError::Unavailable(error.to_string())
}

fn owned_error(error: OwnedError) -> QueueFileError {
    match error {
        OwnedError::Stale => QueueFileError::Stale,
        error => QueueFileError::Unavailable(error.to_string()),
    }
}

impl QueueFiles for VolumeQueueFiles {
    fn put<'a>(
        &'a self,
        name: QueueName,
        entry: &'a MarkerQueueFile,
    ) -> BoxFuture<'a, Result<(), QueueFileError>> {
        Box::pin(self.put_entry(name, entry))
    }

    fn received(&self) -> BoxFuture<'_, Result<Vec<ReceivedEntry>, QueueFileError>> {
        Box::pin(async move { self.own_entries().await.map_err(unavailable) })
    }

    fn done<'a>(
        &'a self,
        received: &'a ReceivedEntry,
    ) -> BoxFuture<'a, Result<(), QueueFileError>> {
        Box::pin(async move { self.acknowledge(received).await.map_err(unavailable) })
    }

    /// Returns the entry's status.
    fn look<'a>(
        &'a self,
        name: QueueName,
        txn_seq: u64,
        wanted: &'a MarkerQueueFile,
    ) -> BoxFuture<'a, Result<QueueEntryStatus, QueueFileError>> {
        Box::pin(async move {
            let status = self.entry_status(name, txn_seq, wanted).await;
            status.map_err(unavailable)
        })
    }

    fn remove_done(
        &self,
        name: QueueName,
        txn_seq: u64,
    ) -> BoxFuture<'_, Result<(), QueueFileError>> {
        Box::pin(async move {
            self.written_entries.lock().remove(&(name, txn_seq));
            self.unlink(&done_path(name, txn_seq)).await
        })
    }

    fn all(&self) -> BoxFuture<'_, Result<Vec<ListedFile>, QueueFileError>> {
        Box::pin(async move { self.list_all().await.map_err(unavailable) })
    }

    fn remove<'a>(&'a self, listed: &'a ListedFile) -> BoxFuture<'a, Result<(), QueueFileError>> {
        Box::pin(async move {
            let path = match listed.done {
                Some(txn_seq) => done_path(listed.name, txn_seq),
                None => entry_path(listed.name),
            };
            self.unlink(&path).await
        })
    }
}
