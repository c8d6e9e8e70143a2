//! The writer task of a shard: one sled database, shared by many partition logs. It writes the
//! queued commands as one group commit, publishes the new state and responds. Between commits it
//! removes obsolete keys (the sweep).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use super::KvConfig;
use super::commit_counter::CommitCounter;
use super::db::{Changes, Db};
use super::recovery::OpenedShard;
use super::shard::{Log, LogRegistry, Shard, size};
use super::space::SpaceEstimate;
use super::state::{CommitPlan, GroupCommit, LogEntry, LogTable, PendingReply};
use super::sweep::Sweep;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::embedded::queue::{Command, QueuedCommand, respond};
use crate::ids::LogId;
use crate::runtime::Env;
use crate::store::{LogState, StoreError};
use crate::volume::owned::{Claim, OwnedError};
use crate::volume::{Volume, VolumeFile};

/// How often an idle writer checks that it still owns the shard. A new owner has to wait for this
/// writer to release the database's lock.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Attempts at an ownership check that fails with an I/O error, and the pause between them.
const CHECK_ATTEMPTS: u32 = 5;
const CHECK_BACKOFF: Duration = Duration::from_millis(50);

/// The writer of one shard.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) env: Env,
    pub(super) config: KvConfig,
    pub(super) volume: Arc<dyn Volume>,
    pub(super) registry: Arc<LogRegistry>,
    pub(super) shard: Arc<Shard>,
    /// This broker's ownership of the shard. Checking it fails once another owner has taken over.
    claim: Claim,
    db: Arc<Db>,
    /// sled's data file. The writer syncs it, because sled's flush does not survive power loss.
    file: Arc<dyn VolumeFile>,
    commit_counter: CommitCounter,
    /// The number of the last group commit written.
    last_commit: u64,
    table: LogTable,
    logs: BTreeMap<LogId, Arc<Log>>,
    next_creation_seq: u64,
    sweep: Sweep,
    space: SpaceEstimate,
    /// The time of the last ownership check during a sweep.
    last_owner_check: Duration,
    /// Whether a sync failed, so that the page cache may differ from the disk.
    sync_failed: bool,
}

/// The writer's dependencies, passed in by the task that opens the shard.
#[derive(Debug)]
pub(super) struct WriterDeps {
    pub(super) env: Env,
    pub(super) config: KvConfig,
    pub(super) volume: Arc<dyn Volume>,
    pub(super) registry: Arc<LogRegistry>,
    pub(super) shard: Arc<Shard>,
}

impl Writer {
    /// Creates the writer of a recovered shard, and publishes its logs.
    pub(super) fn new(deps: WriterDeps, opened: OpenedShard) -> Self {
        let shard = deps.shard;
        *shard.db.lock() = Some(Arc::clone(&opened.db));
        let recovered = opened.recovered;
        let (mut logs, mut space) = (BTreeMap::new(), SpaceEstimate::default());
        deps.registry.remove_shard(shard.id);
        for (id, entry) in &recovered.table {
            let log = Log::new(*id, entry, &shard);
            deps.registry.insert([Arc::clone(&log)]);
            space.record_resize(0, size(entry).bytes);
            logs.insert(*id, log);
        }
        Self {
            env: deps.env,
            config: deps.config,
            volume: deps.volume,
            registry: deps.registry,
            shard,
            claim: opened.claim,
            db: opened.db,
            file: opened.file,
            commit_counter: opened.commit_counter,
            last_commit: recovered.last_commit,
            table: recovered.table,
            logs,
            next_creation_seq: recovered.next_creation_seq,
            sweep: Sweep {
                deleted_logs: recovered.deleted_logs,
                trimmed_logs: recovered.trimmed_logs,
            },
            space,
            last_owner_check: Duration::ZERO,
            sync_failed: false,
        }
    }

    /// Performs group commits until the shard is closed. Returns whether a sync failed.
    pub(super) async fn run(mut self) -> bool {
        let close = loop {
            let Some(commands) = self.next().await else {
                continue;
            };
            let mut commands = commands.into_iter().peekable();
            match commands.peek() {
                None => break None,
                Some(queued) if matches!(queued.command, Command::Close(_)) => {
                    break commands.next().map(|queued| queued.command);
                }
                Some(_) => self.group_commit(commands.collect()).await,
            }
        };
        self.shut_down(close).await
    }

    /// Takes the queued commands. Returns `None` after a sweep step or an ownership check instead.
    async fn next(&mut self) -> Option<Vec<QueuedCommand>> {
        // In the configuration, a `round` is a group commit.
        let (max_commands, max_bytes) = (self.config.round_groups, self.config.round_bytes);
        if !self.sweep.is_done() {
            let now = self.env.clock.monotonic();
            if now.saturating_sub(self.last_owner_check) >= OWNER_CHECK_INTERVAL {
                self.last_owner_check = now;
                self.close_if_fenced().await;
            }
            let queued = self
                .shard
                .queue
                .take(max_commands, max_bytes)
                .now_or_never();
            if queued.is_none()
                && let Err(error) = self.sweep.step(&self.db, &self.table)
            {
                self.shard.take_offline(&error);
            }
            return queued;
        }
        tokio::select! {
            biased;
            queued = self.shard.queue.take(max_commands, max_bytes) => Some(queued),
            () = self.env.clock.sleep(OWNER_CHECK_INTERVAL) => {
                self.close_if_fenced().await;
                None
            }
        }
    }

    async fn close_if_fenced(&self) {
        if self.claim.check().await == Err(OwnedError::Stale) {
            self.on_lost_claim(Vec::new(), &OwnedError::Stale, false);
        }
    }

    async fn group_commit(&mut self, commands: Vec<QueuedCommand>) {
        let full_error = self.disk_full_error(&commands).await;
        let mut plan = CommitPlan::new(&self.table, self.config.max_append, self.next_creation_seq);
        let mut db_error = None;
        for queued in commands {
            let rejection = full_error
                .as_ref()
                .filter(|_| queued.command.append_bytes() > 0)
                .or(db_error.as_ref());
            match rejection {
                Some(error) => queued.command.reject(error.clone()),
                None if self.is_stale(&queued.command) => {
                    let reason = "the log was compacted concurrently".to_owned();
                    queued.command.reject(StoreError::Unavailable(reason));
                }
                None => db_error = plan.add(queued, &*self.db).err(),
            }
        }
        let commit = plan.finish(self.last_commit + 1);
        if let Some(error) = db_error {
            self.shard.take_offline(&error);
            fail(commit.replies, &error);
        } else if !commit.replies.is_empty() {
            self.commit(commit).await;
        }
        if !self.sweep.is_done()
            && self.shard.check().is_ok()
            && let Err(error) = self.sweep.step(&self.db, &self.table)
        {
            self.shard.take_offline(&error);
        }
    }

    /// Whether `command` is a compaction step whose batches may have changed since it read them.
    fn is_stale(&self, command: &Command) -> bool {
        let Command::Replace(replace, _) = command else {
            return false;
        };
        let log = self.logs.get(&replace.log);
        log.is_none_or(|log| log.compaction_seq() != replace.compaction_seq)
    }

    async fn commit(&mut self, mut commit: GroupCommit) {
        let written = !commit.changed_logs.is_empty();
        let compacted_log = commit
            .compacted_log
            .and_then(|id| self.logs.get(&id).cloned());
        if let Some(log) = &compacted_log {
            // As in a seqlock, an odd counter warns readers that batches are being replaced.
            log.bump_compaction_seq();
        }
        if written {
            let changes = std::mem::take(&mut commit.changes);
            if let Err(error) = self.write(changes).await {
                tracing::error!(shard = self.shard.id.0, %error, "group commit failed");
                self.shard.take_offline(&error);
                fail(commit.replies, &StoreError::Uncertain { fenced: false });
                return;
            }
        }
        if let Err(error) = self.check_claim().await {
            self.on_lost_claim(commit.replies, &error, written);
            return;
        }
        // Before the response, or the next step of the compaction could read the count too early.
        if let Some(log) = compacted_log {
            log.bump_compaction_seq();
        }
        self.publish(commit);
    }

    async fn write(&mut self, changes: Changes) -> Result<(), StoreError> {
        let number = self.last_commit + 1;
        self.db.apply(changes)?;
        self.last_commit = number;
        if self.config.flush == FlushPolicy::Fsync {
            self.sync().await?;
        }
        Ok(())
    }

    /// Syncs the database, then counts the commit outside it, so that its loss is detectable
    /// (`INV-S6`).
    async fn sync(&mut self) -> Result<(), StoreError> {
        let synced = async {
            self.file.sync_data().await?;
            self.commit_counter.acknowledge(self.last_commit).await
        };
        let synced = synced.await;
        self.sync_failed |= synced.is_err();
        synced.map_err(|error| match volume_error(&error) {
            StoreError::Offline(reason) => StoreError::Offline(reason),
            other => StoreError::Offline(other.to_string()),
        })
    }

    /// Checks that this broker still owns the shard (`INV-S1`), with a few retries on I/O errors.
    async fn check_claim(&self) -> Result<(), OwnedError> {
        let mut tries = 1;
        loop {
            match self.claim.check().await {
                Err(OwnedError::NotApplied(error)) if tries < CHECK_ATTEMPTS => {
                    tracing::warn!(%error, "failed to read the shard's owner; retrying");
                    self.env.clock.sleep(CHECK_BACKOFF).await;
                    tries += 1;
                }
                outcome => return outcome,
            }
        }
    }

    /// Closes the shard after a failed ownership check. If the group commit was `written`, the next
    /// owner may or may not recover it, so its outcome is uncertain.
    fn on_lost_claim(&self, pending: Vec<PendingReply>, error: &OwnedError, written: bool) {
        let fenced = *error == OwnedError::Stale;
        let shard_error = match owned_error(error) {
            StoreError::Fenced => StoreError::Fenced,
            other => StoreError::Offline(other.to_string()),
        };
        tracing::warn!(
            shard = self.shard.id.0,
            %error,
            "closing the shard: ownership check failed"
        );
        self.shard.queue.close(&shard_error);
        if written {
            fail(pending, &StoreError::Uncertain { fenced });
        } else {
            fail(pending, &shard_error);
        }
    }

    fn publish(&mut self, commit: GroupCommit) {
        self.next_creation_seq = commit.next_creation_seq;
        self.sweep.deleted_logs.extend(commit.deleted_logs);
        for (id, entry) in commit.changed_logs {
            let before = self.table.get(&id);
            let bytes = |entry: Option<&LogEntry>| entry.map_or(0, |entry| size(entry).bytes);
            self.space
                .record_resize(bytes(before), bytes(entry.as_ref()));
            let creation_seq = entry.as_ref().map(|entry| entry.creation_seq);
            if before.is_some_and(|before| Some(before.creation_seq) != creation_seq) {
                // The log was deleted, and possibly created again.
                self.registry.remove(id, self.shard.id);
                self.logs.remove(&id);
            } else if let (Some(before), Some(entry)) = (before, &entry)
                && before.bounds.start < entry.bounds.start
            {
                self.sweep.trimmed_logs.insert(id);
            }
            let Some(entry) = entry else {
                self.table.remove(&id);
                continue;
            };
            if let Some(log) = self.logs.get(&id) {
                log.publish(&entry);
            } else {
                let log = Log::new(id, &entry, &self.shard);
                self.registry.insert([Arc::clone(&log)]);
                self.logs.insert(id, log);
                if entry.bounds.start > 0 {
                    self.sweep.trimmed_logs.insert(id);
                }
            }
            self.table.insert(id, entry);
        }
        // Respond in reverse order, so a task that awaits several in order is woken only once.
        for pending in commit.replies.into_iter().rev() {
            match pending {
                PendingReply::Done(reply) => respond(reply, Ok(())),
                PendingReply::Acquired(log, reply) => respond(reply, self.state(log)),
            }
        }
    }

    fn state(&self, log: LogId) -> Result<LogState, StoreError> {
        let entry = self.table.get(&log).ok_or(StoreError::NotFound)?;
        Ok(LogState {
            bounds: entry.bounds,
            last_epoch: entry.last_epoch,
        })
    }

    /// Returns the error for appends if disk space is low, because sled cannot survive a full disk.
    /// Trims and deletions are still accepted.
    async fn disk_full_error(&self, commands: &[QueuedCommand]) -> Option<StoreError> {
        let bytes = commands.iter().map(|queued| queued.command.append_bytes());
        let bytes = bytes.sum::<usize>() as u64;
        if bytes == 0 {
            return None;
        }
        let space = self.volume.space().await.ok()?;
        let len = self.file.size().await.unwrap_or(0);
        // Compaction removes more than it writes, and has a group commit to itself.
        let compacts = commands
            .iter()
            .all(|queued| matches!(queued.command, Command::Replace(..)));
        if compacts && SpaceEstimate::can_compact(bytes, space) {
            return None;
        }
        let fits_in_file = self.sweep.is_done() && self.space.fits_in_file(bytes, len, space);
        if fits_in_file || SpaceEstimate::can_grow_file(bytes, len, space, self.config.reserve) {
            return None;
        }
        let path = super::sled_dir(self.shard.id).to_string();
        if let Some(space) = &self.config.space {
            space.mark_full(&path);
        }
        Some(StoreError::Full { path })
    }

    /// Releases the database, then responds to the close command. Returns whether a sync failed.
    async fn shut_down(mut self, close: Option<Command>) -> bool {
        let mut outcome = Ok(());
        if self.shard.check().is_ok() {
            outcome = match self.db.flush() {
                Ok(()) => self.sync().await,
                Err(error) => Err(error),
            };
        }
        let closed = StoreError::Offline("the shard was closed".to_owned());
        self.shard.queue.close(&closed);
        let sync_failed = self.sync_failed;
        let shard = Arc::clone(&self.shard);
        drop(shard.db.lock().take());
        drop(self);
        if let Some(Command::Close(reply)) = close {
            respond(reply, outcome);
        }
        sync_failed
    }
}

fn fail(pending: Vec<PendingReply>, error: &StoreError) {
    for pending in pending {
        pending.fail(error.clone());
    }
}
