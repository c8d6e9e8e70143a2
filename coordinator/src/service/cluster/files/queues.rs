//! `marker_queue/*` on the volume. The owner of the transactional ID's slot writes entries under
//! its claim. The receiving broker renames them when done, so unlike other owned files they are not
//! recorded as written, and a missing entry is not corruption.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerId};
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::owned::{Claim, OwnedError};
use store_adapter::volume::sum::with_sum;
use store_adapter::volume::{DirEntry, VolumeError, VolumePath};
use tokio::sync::watch;

use super::Files;
use super::txns::VolumeSlotFiles;
use crate::service::cluster::view::ClusterView;
use crate::service::marker_queue::{
    QueueFileError, QueueFiles, QueueName, Received, Standing, Stray,
};
use crate::slot_hash::fnv1a32;
use crate::volume::format::{self, Format, MarkerQueueFile};
use crate::volume::layout::{self, Place};

/// Maximum entries read from this broker's queue per poll.
const TAKE: usize = 1000;
/// Maximum written entries to remember. Forgetting one only costs a redundant write.
const PUT_MAX: usize = 1 << 16;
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
    made: Mutex<BTreeSet<BrokerId>>,
    /// Entries that this process has written durably, with their transaction sequence numbers.
    put: Mutex<BTreeSet<(QueueName, u64)>>,
    /// The last entry selected from this broker's queue. The next poll resumes after it.
    last: Mutex<Option<VolumePath>>,
    /// Polls since this broker's queue last held a file.
    empty_polls: AtomicU64,
}

/// The result of reading a queue file.
enum Found {
    Nothing,
    Damaged,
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
            made: Mutex::default(),
            put: Mutex::default(),
            last: Mutex::default(),
            empty_polls: AtomicU64::new(0),
        }
    }

    async fn read(&self, path: &VolumePath, pid: ProducerId) -> Result<Found, VolumeError> {
        let bytes = match self.files.volume.read(path, MarkerQueueFile::LEN_MAX).await {
            Ok(bytes) => bytes,
            Err(VolumeError::NotFound { .. }) => return Ok(Found::Nothing),
            Err(VolumeError::TooLarge { len, .. }) => {
                self.files
                    .damaged(path, format!("the file is too large ({len} bytes)"), None)
                    .await;
                return Ok(Found::Damaged);
            }
            Err(error) => return Err(error),
        };
        let decoded = format::decode::<MarkerQueueFile>(&bytes);
        let why = match decoded {
            Ok(file) if file.producer_id == pid.0 => return Ok(Found::File(file)),
            Ok(file) => format!("the file belongs to producer {}", file.producer_id),
            Err(error) => error.to_string(),
        };
        self.files.damaged(path, why, Some(bytes)).await;
        Ok(Found::Damaged)
    }

    /// Writes an entry unless this process already has and it is still intact. The coordinator
    /// repeats this call until the whole transaction completes, which may take indefinitely.
    async fn put_entry(
        &self,
        name: QueueName,
        entry: &MarkerQueueFile,
    ) -> Result<(), QueueFileError> {
        let put = entry.txn_seq.map(|txn_seq| (name, txn_seq));
        let known = put.filter(|put| self.put.lock().contains(put));
        if let Some((_, txn_seq)) = known {
            let stands = self.stands(name, txn_seq, entry).await;
            if stands.map_err(unavailable)? {
                return Ok(());
            }
        }
        self.write_entry(name, entry).await?;
        let mut known = self.put.lock();
        if known.len() >= PUT_MAX {
            known.clear();
        }
        known.extend(put);
        Ok(())
    }

    /// Whether a previously written entry is still queued unchanged, or has been completed.
    async fn stands(
        &self,
        name: QueueName,
        txn_seq: u64,
        entry: &MarkerQueueFile,
    ) -> Result<bool, VolumeError> {
        match self.read(&entry_path(name), name.pid).await? {
            Found::File(file) => return Ok(waits(&file, entry)),
            Found::Damaged => return Ok(false),
            Found::Nothing => {}
        }
        let wanted = entry.asked();
        Ok(
            match self.read(&done_path(name, txn_seq), name.pid).await? {
                Found::File(done) => {
                    done.is_same_decision(entry) && done.asked().shared_with(&wanted) == wanted
                }
                Found::Damaged | Found::Nothing => false,
            },
        )
    }

    async fn write_entry(
        &self,
        name: QueueName,
        entry: &MarkerQueueFile,
    ) -> Result<(), QueueFileError> {
        let slots = self.view.borrow().assignment.txn_slots.len();
        let slots = u32::try_from(slots).unwrap_or(u32::MAX);
        let slot = fnv1a32(entry.transactional_id.as_bytes()).checked_rem(slots);
        let claim = slot.and_then(|slot| self.slots.claim_of(slot));
        let claim = claim.ok_or(QueueFileError::Stale)?;
        let path = entry_path(name);
        if !self.made.lock().contains(&name.to) {
            let made = self.files.volume.create_dir_all(&path.parent()).await;
            made.map_err(unavailable)?;
            self.made.lock().insert(name.to);
        }
        let found = self.read(&path, name.pid).await.map_err(unavailable)?;
        let Found::File(file) = found else {
            return put(&claim, &path, entry).await;
        };
        if is_obsolete(&file, entry) {
            return put(&claim, &path, entry).await;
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
        let (asked, wanted) = (file.asked(), entry.asked());
        let both = asked.shared_with(&wanted);
        if both == wanted {
            return put(&claim, &path, entry).await;
        }
        if both != asked {
            put(&claim, &path, &entry.asking(&both)).await?;
        }
        Err(QueueFileError::Waits)
    }

    async fn own_entries(&self) -> Result<Vec<Received>, VolumeError> {
        let dir = layout::marker_queue_dir(self.files.broker);
        let looks_empty = match self.files.volume.list(&dir).await {
            // No entry was ever queued for this broker. If that is stale, the next poll finds it.
            Err(VolumeError::NotFound { .. }) => return Ok(Vec::new()),
            listed => listed?.is_empty(),
        };
        let polls = self.empty_polls.fetch_add(1, Ordering::Relaxed);
        if looks_empty && polls > IDLE_POLLS && !polls.is_multiple_of(IDLE_POLLS) {
            return Ok(Vec::new());
        }
        let listed = self.files.fresh_list(&dir).await?;
        if !listed.is_empty() {
            self.empty_polls.store(0, Ordering::Relaxed);
        }
        let mut received = Vec::new();
        for path in self.turn(&dir, &listed) {
            let Some(Place::MarkerQueue(_, pid, record_epoch)) = Place::parse(&path) else {
                continue;
            };
            match self.read(&path, pid).await {
                Ok(Found::File(file)) => received.push(Received {
                    pid,
                    record_epoch,
                    file,
                }),
                Ok(Found::Nothing | Found::Damaged) => {}
                // One unreadable entry must not block the others.
                Err(error) => tracing::warn!(%path, %error, "failed to read a marker queue entry"),
            }
        }
        Ok(received)
    }

    /// Selects the entries for this poll round-robin, so that stuck entries cannot starve others.
    fn turn(&self, dir: &VolumePath, listed: &[DirEntry]) -> Vec<VolumePath> {
        let paths = listed.iter().map(|entry| dir.join(&entry.name));
        let is_entry =
            |path: &VolumePath| matches!(Place::parse(path), Some(Place::MarkerQueue(..)));
        let mut paths: Vec<VolumePath> = paths.filter(is_entry).collect();
        paths.sort();
        let mut last = self.last.lock();
        let seen = |path: &VolumePath| last.as_ref().is_some_and(|last| path <= last);
        let first = paths.partition_point(seen);
        paths.rotate_left(first);
        paths.truncate(TAKE);
        *last = paths.last().cloned();
        paths
    }

    async fn set_done(&self, one: &Received) -> Result<(), VolumeError> {
        let own = self.files.broker;
        let entry = Place::MarkerQueue(own, one.pid, one.record_epoch).path();
        match self.read(&entry, one.pid).await? {
            Found::File(file) => {
                let (asked, done) = (file.asked(), one.file.asked());
                if !file.is_same_decision(&one.file) || asked.shared_with(&done) != asked {
                    return Ok(());
                }
            }
            // The entry is gone, so a rename could only affect the producer's next entry.
            Found::Nothing => return self.slots.owned.sync_dir(&entry.parent()).await,
            Found::Damaged => {}
        }
        match one.file.txn_seq {
            None => self.files.remove_if_there(&entry).await?,
            Some(txn_seq) => {
                let done = Place::MarkerDone(own, one.pid, one.record_epoch, txn_seq).path();
                match self.files.volume.rename(&entry, &done).await {
                    // Already removed by its owner, or renamed by a call whose response was lost.
                    Err(error) if !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
        }
        self.slots.owned.sync_dir(&entry.parent()).await
    }

    async fn standing(
        &self,
        name: QueueName,
        txn_seq: u64,
        wanted: &MarkerQueueFile,
    ) -> Result<Standing, VolumeError> {
        // Read the entry first: if it is renamed concurrently, the done file is found below.
        let entry = self.read(&entry_path(name), name.pid).await?;
        let done = done_path(name, txn_seq);
        match self.read(&done, name.pid).await? {
            Found::File(file) if file.is_same_decision(wanted) => {
                // The caller drops state based on this file, so it must survive a power cut.
                self.slots.owned.sync_dir(&done.parent()).await?;
                return Ok(Standing::Done(Box::new(file)));
            }
            Found::File(file) => {
                let found = file.txn_seq;
                tracing::error!(
                    path = %done,
                    ?found,
                    "removing a marker queue done file that belongs to another transaction"
                );
                self.files.remove_if_there(&done).await?;
            }
            Found::Damaged => self.files.remove_if_there(&done).await?,
            Found::Nothing => {}
        }
        Ok(match entry {
            Found::File(file) if waits(&file, wanted) => Standing::Queued,
            Found::File(_) | Found::Damaged | Found::Nothing => Standing::Missing,
        })
    }

    async fn everything(&self) -> Result<Vec<Stray>, VolumeError> {
        let root = layout::marker_queues_dir();
        let queues = match self.files.volume.list(&root).await {
            Err(VolumeError::NotFound { .. }) => return Ok(Vec::new()),
            queues => queues?,
        };
        let mut found = Vec::new();
        for queue in queues.iter().filter(|queue| queue.is_dir) {
            let dir = root.join(&queue.name);
            for entry in self.files.volume.list(&dir).await? {
                let path = dir.join(&entry.name);
                let (to, pid, record_epoch, done) = match Place::parse(&path) {
                    Some(Place::MarkerQueue(to, pid, epoch)) => (to, pid, epoch, None),
                    Some(Place::MarkerDone(to, pid, epoch, seq)) => (to, pid, epoch, Some(seq)),
                    _ => continue,
                };
                let file = match self.read(&path, pid).await {
                    Ok(Found::Nothing) => continue,
                    Ok(Found::Damaged) => None,
                    Ok(Found::File(file)) => Some(file),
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
                found.push(Stray { name, done, file });
            }
        }
        Ok(found)
    }

    async fn unlink(&self, path: &VolumePath) -> Result<(), QueueFileError> {
        let removed = self.files.remove_if_there(path).await;
        removed.map_err(unavailable)?;
        let synced = self.slots.owned.sync_dir(&path.parent()).await;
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
fn waits(file: &MarkerQueueFile, wanted: &MarkerQueueFile) -> bool {
    file.is_same_decision(wanted)
        && file.asked() == wanted.asked()
        && file.coordinator_epoch >= wanted.coordinator_epoch
}

async fn put(
    claim: &Claim,
    path: &VolumePath,
    entry: &MarkerQueueFile,
) -> Result<(), QueueFileError> {
    let bytes =
        format::encode(entry).map_err(|error| QueueFileError::Unavailable(error.to_string()))?;
    claim.put(path, with_sum(&bytes)).await.map_err(owned_error)
}

fn entry_path(name: QueueName) -> VolumePath {
    Place::MarkerQueue(name.to, name.pid, name.record_epoch).path()
}

fn done_path(name: QueueName, txn_seq: u64) -> VolumePath {
    Place::MarkerDone(name.to, name.pid, name.record_epoch, txn_seq).path()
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

    fn received(&self) -> BoxFuture<'_, Result<Vec<Received>, QueueFileError>> {
        Box::pin(async move { self.own_entries().await.map_err(unavailable) })
    }

    fn done<'a>(&'a self, one: &'a Received) -> BoxFuture<'a, Result<(), QueueFileError>> {
        Box::pin(async move { self.set_done(one).await.map_err(unavailable) })
    }

    fn look<'a>(
        &'a self,
        name: QueueName,
        txn_seq: u64,
        wanted: &'a MarkerQueueFile,
    ) -> BoxFuture<'a, Result<Standing, QueueFileError>> {
        Box::pin(async move {
            let standing = self.standing(name, txn_seq, wanted).await;
            standing.map_err(unavailable)
        })
    }

    fn remove_done(
        &self,
        name: QueueName,
        txn_seq: u64,
    ) -> BoxFuture<'_, Result<(), QueueFileError>> {
        Box::pin(async move {
            self.put.lock().remove(&(name, txn_seq));
            self.unlink(&done_path(name, txn_seq)).await
        })
    }

    fn all(&self) -> BoxFuture<'_, Result<Vec<Stray>, QueueFileError>> {
        Box::pin(async move { self.everything().await.map_err(unavailable) })
    }

    fn remove<'a>(&'a self, stray: &'a Stray) -> BoxFuture<'a, Result<(), QueueFileError>> {
        Box::pin(async move {
            let path = match stray.done {
                Some(txn_seq) => done_path(stray.name, txn_seq),
                None => entry_path(stray.name),
            };
            self.unlink(&path).await
        })
    }
}
