//! Transaction history: a bounded, best-effort log of state transitions, for operators.
//!
//! Each slot (hash bucket of transactional IDs) has its own files in shared storage. Their names
//! include the epoch of the slot's owner, so two owners never write the same file.
//!
//! One I/O task appends transitions from a bounded queue. It never syncs, and no Kafka request
//! waits for it. Entries are counted and dropped if the queue is full or a write fails. Reads use
//! the same queue, so they see all earlier writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::txn::{Transition, TxnState};
use coordinator::service::txns::HistorySink;
use coordinator::volume::format::HistoryLine;
use coordinator::volume::layout::{StateFile, history_dir};
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use store_adapter::ids::OwnerEpoch;
use store_adapter::runtime::Env;
use store_adapter::volume::{Volume, VolumeError, VolumeFile, VolumePath};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::activity::{Activity, Event};
pub use crate::metrics::HistoryCounters;

/// Maximum queued transitions; further ones are dropped.
const QUEUE_MAX: usize = 4096;
/// Maximum partitions and groups in all queued transitions; further transitions are dropped.
const QUEUE_PARTICIPANTS_MAX: usize = 1 << 18;
/// The time between batches of writes under load. A thread wake-up and a write for each transition
/// would cost a fifteenth of the broker's CPU time.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);
/// Burst allowance, so that a quiet broker writes each transition immediately.
const BURST: Duration = Duration::from_secs(5);
/// Size at which a file is rolled.
const FILE_BYTES_MAX: u64 = 256 << 10;
/// Bytes of closed files retained per slot; older files are removed.
const SLOT_BYTES_MAX: u64 = 1 << 20;
/// Files retained per slot.
const SLOT_FILES_MAX: usize = 64;
/// Largest file that is read. One batch with many partitions can far exceed the roll size.
const READ_BYTES_MAX: u64 = 64 << 20;
/// How long entries are dropped after a failed write.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// The retained history of one transactional ID.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryRead {
    /// Its transitions, oldest first.
    pub lines: Vec<HistoryLine>,
    /// Lines and files of its slot that could not be read.
    pub unreadable: usize,
}

/// A queued transition.
#[derive(Debug)]
struct Record {
    slot: u32,
    event: Arc<Event>,
    /// Its share of [`QUEUE_PARTICIPANTS_MAX`], released after the write.
    permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
enum Command {
    Record(Record),
    /// The slot, the transactional ID, and the channel for the result.
    Read(u32, Arc<str>, oneshot::Sender<Result<HistoryRead, String>>),
    /// The sender is dropped when everything before it is written.
    Flush(oneshot::Sender<()>),
}

/// A handle to the history log. Dropping it ends the I/O task.
#[derive(Debug)]
pub struct History {
    commands: mpsc::Sender<Command>,
    /// Enforces [`QUEUE_PARTICIPANTS_MAX`].
    budget: Arc<Semaphore>,
    slot_epochs: Arc<Mutex<BTreeMap<u32, OwnerEpoch>>>,
    counters: Arc<HistoryCounters>,
    /// Recent transitions in memory, and the transaction metrics.
    pub(crate) activity: Arc<Activity>,
}

impl History {
    /// Starts the history writer for the slots that this broker owns.
    pub fn start(
        env: &Env,
        volume: Arc<dyn Volume>,
        slot_epochs: Vec<(u32, OwnerEpoch)>,
    ) -> Arc<Self> {
        let (commands, queue) = mpsc::channel(QUEUE_MAX);
        let counters = Arc::new(HistoryCounters::default());
        let slot_epochs = Arc::new(Mutex::new(BTreeMap::from_iter(slot_epochs)));
        let worker = Worker {
            env: env.clone(),
            volume,
            slot_epochs: Arc::clone(&slot_epochs),
            active_files: BTreeMap::new(),
            paused_until: None,
            counters: Arc::clone(&counters),
        };
        let task = Box::pin(worker.run(queue));
        drop(env.runtime.spawn_io("txn-history", task));
        Arc::new(Self {
            commands,
            budget: Arc::new(Semaphore::new(QUEUE_PARTICIPANTS_MAX)),
            slot_epochs,
            counters,
            activity: Arc::new(Activity::new(env.clock.wall_ms())),
        })
    }

    /// Sets the epochs under which these slots are written. A lost slot keeps its epoch, for the
    /// transitions that are still queued.
    pub(crate) fn assign(&self, slot_epochs: &[(u32, OwnerEpoch)]) {
        self.slot_epochs.lock().extend(slot_epochs.iter().copied());
    }

    /// Counts of the entries lost since startup.
    pub fn counters(&self) -> &Arc<HistoryCounters> {
        &self.counters
    }

    /// Waits until the queued transitions are written.
    pub(crate) async fn flushed(&self) {
        let (done, dropped) = oneshot::channel();
        if self.commands.send(Command::Flush(done)).await.is_ok() {
            dropped.await.unwrap_or_default();
        }
    }

    /// Reads the history of `id` in `slot`, including entries from earlier owners.
    ///
    /// # Errors
    /// If the directory cannot be read, or the broker is shutting down.
    pub async fn read(&self, slot: u32, id: &str) -> Result<HistoryRead, String> {
        let (reply, response) = oneshot::channel();
        let command = Command::Read(slot, id.into(), reply);
        let stopped = || "the broker is shutting down".to_owned();
        self.commands.send(command).await.map_err(|_| stopped())?;
        response.await.unwrap_or_else(|_| Err(stopped()))
    }
}

impl HistorySink for History {
    fn record(&self, slot: u32, transactional_id: &str, transition: &Transition) {
        if (transition.from, transition.to) == (TxnState::Ongoing, TxnState::Ongoing) {
            // A line per added partition, each listing all partitions so far, would evict the
            // history of other IDs. The transition that ends the transaction lists them all.
            return;
        }
        let event = Arc::new(Event {
            id: transactional_id.into(),
            transition: transition.clone(),
            participants: count_participants(transition),
        });
        self.activity.record(Arc::clone(&event));
        let participants =
            u32::try_from(event.participants.min(QUEUE_PARTICIPANTS_MAX)).unwrap_or(u32::MAX);
        let sent = match Arc::clone(&self.budget).try_acquire_many_owned(participants) {
            Ok(permit) => {
                let record = Record {
                    slot,
                    event,
                    permit,
                };
                self.commands.try_send(Command::Record(record)).is_ok()
            }
            Err(_) => false,
        };
        if !sent {
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn completed(&self, commit: bool, duration_ms: i64) {
        self.activity.record_completion(commit, duration_ms);
    }
}

/// Counts the partitions and groups of a transition.
fn count_participants(transition: &Transition) -> usize {
    let partitions = transition.partitions.values().map(BTreeSet::len);
    partitions.sum::<usize>() + transition.groups.len()
}

/// A slot's active file.
#[derive(Debug)]
struct ActiveFile {
    file: Arc<dyn VolumeFile>,
    epoch: OwnerEpoch,
    seq: u64,
    len: u64,
}

/// The I/O task that writes and reads history files.
#[derive(Debug)]
struct Worker {
    env: Env,
    volume: Arc<dyn Volume>,
    slot_epochs: Arc<Mutex<BTreeMap<u32, OwnerEpoch>>>,
    /// The active file of each slot.
    active_files: BTreeMap<u32, ActiveFile>,
    /// When writes resume after a failure, by the monotonic clock.
    paused_until: Option<Duration>,
    counters: Arc<HistoryCounters>,
}

impl Worker {
    async fn run(mut self, mut queue: mpsc::Receiver<Command>) {
        let mut next = None;
        // A rate limit: each batch advances `due` by its interval, and waits if `due` is then more
        // than `BURST` ahead of the clock.
        let mut due = Duration::ZERO;
        loop {
            let first = match next.take() {
                Some(command) => Some(command),
                None => queue.recv().await,
            };
            match first {
                None => return,
                Some(Command::Flush(_done)) => self.flush().await,
                Some(Command::Read(slot, id, reply)) => {
                    // The read ended a batch early. The rest of that batch does not wait again.
                    due = due.saturating_sub(BATCH_INTERVAL);
                    let read = self.read(slot, &id).await;
                    if reply.send(read.map_err(|error| error.to_string())).is_err() {
                        tracing::trace!("transaction history request was canceled");
                    }
                }
                Some(Command::Record(first)) => {
                    let now = self.env.clock.monotonic();
                    due = due.max(now) + BATCH_INTERVAL;
                    if let Some(early) = due.checked_sub(now + BURST) {
                        self.env.clock.sleep(early).await;
                    }
                    next = self.write_batch(first, &mut queue).await;
                }
            }
        }
    }

    /// Writes the queued transitions as one batch. Returns the read or flush that ended it, if any.
    async fn write_batch(
        &mut self,
        first: Record,
        queue: &mut mpsc::Receiver<Command>,
    ) -> Option<Command> {
        let mut lines: BTreeMap<u32, Vec<Bytes>> = BTreeMap::new();
        let mut current = Some(first);
        let mut next = None;
        let mut permits = Vec::new();
        while let Some(Record {
            slot,
            event,
            permit,
        }) = current.take()
        {
            let id = &event.id;
            match HistoryLine::of(id, &event.transition).encode() {
                Ok(line) => lines.entry(slot).or_default().push(line.into()),
                Err(error) => {
                    tracing::warn!(%error, %id, "failed to encode a transaction history entry");
                    self.counters.failed.fetch_add(1, Ordering::Relaxed);
                }
            }
            permits.push(permit);
            if permits.len() < QUEUE_MAX {
                match queue.try_recv() {
                    Ok(Command::Record(record)) => current = Some(record),
                    Ok(other) => next = Some(other),
                    Err(_) => {}
                }
            }
        }
        let slots = Vec::from_iter(lines);
        for slots in slots.chunks(self.concurrency()) {
            self.write_slots(slots).await;
        }
        next
    }

    /// In a database, concurrent calls share a statement.
    fn concurrency(&self) -> usize {
        self.volume.database().map_or(1, |_| SLOT_FILES_MAX)
    }

    async fn write_slots(&mut self, slots: &[(u32, Vec<Bytes>)]) {
        let mut failed: usize = slots.iter().map(|it| it.1.len()).sum();
        if !self.is_paused() {
            let mut files: Vec<_> = slots
                .iter()
                .map(|it| self.active_files.remove(&it.0))
                .collect();
            let outcomes = join_all(
                slots
                    .iter()
                    .zip(&mut files)
                    .map(|((slot, lines), file)| self.append(*slot, file, lines)),
            )
            .await;
            for (((slot, lines), file), outcome) in slots.iter().zip(files).zip(outcomes) {
                self.active_files.extend(file.map(|it| (*slot, it)));
                match outcome {
                    Ok(()) => failed -= lines.len(),
                    Err(error) => self.pause(*slot, &error),
                }
            }
        }
        self.counters
            .failed
            .fetch_add(failed as u64, Ordering::Relaxed);
    }

    /// A volume in a database buffers writes in this process, so they would be lost at its exit.
    async fn flush(&self) {
        if self.volume.database().is_some() {
            for active in self.active_files.values() {
                active.file.sync_data().await.unwrap_or_default();
            }
        }
    }

    fn is_paused(&self) -> bool {
        let now = self.env.clock.monotonic();
        self.paused_until.is_some_and(|until| now < until)
    }

    fn pause(&mut self, slot: u32, error: &VolumeError) {
        let was_paused = self.is_paused();
        self.paused_until = Some(self.env.clock.monotonic() + FAILURE_PAUSE);
        if let VolumeError::NoSpace { .. } = error {
            // `SpaceWatch` logs a full disk once. The next write overwrites any partial data.
            tracing::debug!(slot, %error, "failed to write transaction history; dropping entries");
            return;
        }
        if !was_paused {
            tracing::warn!(slot, %error, "failed to write transaction history; dropping entries");
        }
        if let Some(active) = self.active_files.get_mut(&slot) {
            // Make the next write roll the file.
            active.len = FILE_BYTES_MAX;
        }
    }

    async fn append(
        &self,
        slot: u32,
        active: &mut Option<ActiveFile>,
        lines: &[Bytes],
    ) -> Result<(), VolumeError> {
        let epoch = self.slot_epochs.lock().get(&slot).copied();
        let must_roll =
            |active: &ActiveFile| active.len >= FILE_BYTES_MAX || Some(active.epoch) != epoch;
        if active.as_ref().is_none_or(must_roll) {
            self.roll(slot, active).await?;
        }
        let Some(active) = active else {
            return Ok(());
        };
        active.file.write_at(active.len, lines).await?;
        let bytes: usize = lines.iter().map(Bytes::len).sum();
        active.len += u64::try_from(bytes).unwrap_or(u64::MAX);
        Ok(())
    }

    /// Starts a slot's next file, and removes the oldest ones.
    async fn roll(&self, slot: u32, active: &mut Option<ActiveFile>) -> Result<(), VolumeError> {
        let Some(epoch) = self.slot_epochs.lock().get(&slot).copied() else {
            return Ok(());
        };
        self.volume.create_dir_all(&history_dir(slot)).await?;
        let mut seq = active.as_ref().map_or(0, |active| active.seq + 1);
        let file = loop {
            let path = StateFile::TxnHistory(slot, epoch, seq).path();
            match self.volume.create_new(&path).await {
                Ok(file) => break file,
                // An earlier attempt may have created it despite returning an error.
                Err(VolumeError::AlreadyExists { .. }) => seq += 1,
                Err(error) => return Err(error),
            }
        };
        *active = Some(ActiveFile {
            file,
            epoch,
            seq,
            len: 0,
        });
        if let Err(error) = self.prune(slot).await {
            tracing::debug!(slot, %error, "failed to remove old transaction history files");
        }
        Ok(())
    }

    async fn prune(&self, slot: u32) -> Result<(), VolumeError> {
        let mut files = self.files(slot).await?;
        let mut bytes = 0;
        // Always keep the active file.
        files.pop();
        let sizes = try_join_all(
            files
                .iter()
                .map(|path| async { self.volume.open(path).await?.size().await }),
        )
        .await?;
        for (index, (path, size)) in files.iter().zip(sizes).rev().enumerate() {
            bytes += size;
            if bytes > SLOT_BYTES_MAX || index + 1 >= SLOT_FILES_MAX {
                self.volume.remove(path).await?;
            }
        }
        Ok(())
    }

    /// The files of a slot, oldest first.
    async fn files(&self, slot: u32) -> Result<Vec<VolumePath>, VolumeError> {
        let dir = history_dir(slot);
        let names = match self.volume.list(&dir).await {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            names => names?,
        };
        let mut files: Vec<_> = names
            .iter()
            .filter_map(|entry| match StateFile::parse(&dir.join(&entry.name)) {
                Some(StateFile::TxnHistory(_, epoch, seq)) => Some((epoch, seq)),
                _ => None,
            })
            .collect();
        files.sort_unstable();
        let path =
            |(epoch, seq): &(OwnerEpoch, u64)| StateFile::TxnHistory(slot, *epoch, *seq).path();
        Ok(files.iter().map(path).collect())
    }

    async fn read(&self, slot: u32, id: &str) -> Result<HistoryRead, VolumeError> {
        let mut history = HistoryRead::default();
        let files = self.files(slot).await?;
        for read in join_all(
            files
                .iter()
                .map(|path| self.volume.read(path, READ_BYTES_MAX)),
        )
        .await
        {
            match read {
                Ok(bytes) => {
                    let (lines, unreadable) = HistoryLine::read(&bytes);
                    let matching = lines.into_iter().filter(|line| line.transactional_id == id);
                    history.lines.extend(matching);
                    history.unreadable += unreadable;
                }
                // The slot's owner removed it after the listing.
                Err(error) if error.is_not_found() => {}
                Err(error) => {
                    tracing::debug!(%error, "failed to read a transaction history file");
                    history.unreadable += 1;
                }
            }
        }
        Ok(history)
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
