//! The writer task of a shard: one journal, shared by many partition logs so that one fdatasync
//! serves them all. It group-commits queued commands, publishes the result and acknowledges them.
//!
//! There is no linger timer: a group commit holds the commands queued during the previous one. Only
//! the writer changes the catalogue (each log's offsets and leader epoch), and readers see only its
//! published state. It holds no lock while it writes or syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::group_commit::{CommitPlan, EncodedCommit, PendingReply};
use super::housekeeping::Job;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::embedded::flush::FlushPolicy;
use crate::backends::embedded::queue::{Command, QueuedCommand};
use crate::backends::journal::JournalConfig;
use crate::backends::journal::catalogue::Catalogue;
use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::reclaim::rewriter::Rewriter;
use crate::backends::journal::reclaim::select_files::ReclaimState;
use crate::backends::journal::recovery::open_shard::{ActiveFile, RecoveredShard};
use crate::backends::journal::shard::{Log, LogRegistry, Shard};
use crate::fault::{Fault, planted};
use crate::ids::LogId;
use crate::runtime::Env;
use crate::store::StoreError;
use crate::volume::VolumeError;
use crate::volume::owned::{Claim, OwnedError};

/// Attempts at an ownership check that fails with an I/O error, and the pause between them.
const CHECK_TRIES: u32 = 5;
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// The writer's dependencies, other than its shard.
#[derive(Debug, Clone)]
pub(crate) struct WriterDeps {
    pub(crate) env: Env,
    pub(crate) config: JournalConfig,
    pub(crate) files: Arc<JournalFiles>,
    pub(crate) registry: Arc<LogRegistry>,
    /// Committed data length of each file whose write or sync failed. Recovery uses it if this
    /// process reopens the shard.
    pub(crate) committed_lens: Arc<Mutex<BTreeMap<FileId, u64>>>,
    pub(crate) housekeeping: mpsc::Sender<Job>,
    /// Whether the next checkpoint of the local index must hold all logs.
    pub(crate) needs_all_logs: Arc<AtomicBool>,
}

/// The writer of one shard.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) deps: WriterDeps,
    pub(crate) shard: Arc<Shard>,
    /// This broker's ownership of the shard. Checking it fails once another owner has taken over.
    pub(super) claim: Arc<Claim>,
    /// State shared with the rewriter, which reclaims disk space.
    pub(crate) reclaim: Arc<ReclaimState>,
    pub(super) catalogue: Catalogue,
    pub(crate) logs: BTreeMap<LogId, Arc<Log>>,
    pub(super) active: ActiveFile,
    /// Reference count of each closed file: the number of logs with batches in it.
    pub(crate) refs: BTreeMap<FileId, usize>,
    /// For each log with a failed write, the number of the last command that must also fail.
    failed_until: BTreeMap<LogId, u64>,
    /// The active file may hold a failed group commit, so the writer must roll before the next.
    pub(super) must_roll: bool,
    /// Files whose data length is recorded only in the next file's header.
    pub(super) footerless: BTreeSet<FileId>,
    /// Logs that changed since the last checkpoint of the local index.
    pub(super) dirty_logs: BTreeSet<LogId>,
    /// Bytes written since that checkpoint.
    pub(super) dirty_bytes: u64,
}

/// Why a group commit failed.
enum Failure {
    /// Nothing was written.
    NotWritten(StoreError),
    /// The frames may be in the file, or may still reach it.
    InDoubt(VolumeError),
}

impl Writer {
    /// Creates the writer of a recovered shard and publishes its logs.
    pub(crate) fn new(deps: WriterDeps, shard: Arc<Shard>, recovered: RecoveredShard) -> Self {
        let mut logs = BTreeMap::new();
        let mut indexes = recovered.indexes;
        for (id, entry) in &recovered.catalogue {
            let log = Arc::new(Log::new(*id, entry, &shard));
            *log.index.write() = indexes.remove(id).unwrap_or_default();
            logs.insert(*id, log);
        }
        // Lets a failed read check for a takeover, after which a missing file is no error.
        if let Some(failures) = &deps.files.failures {
            failures.set_claim(shard.id, Arc::clone(&recovered.claim));
        }
        deps.registry.remove_shard(shard.id);
        deps.registry.insert(logs.values().cloned());
        Self {
            reclaim: Arc::new(ReclaimState::new(Arc::clone(&recovered.active.file))),
            deps,
            shard,
            claim: recovered.claim,
            catalogue: recovered.catalogue,
            logs,
            active: recovered.active,
            refs: recovered.refs,
            failed_until: BTreeMap::new(),
            must_roll: false,
            footerless: recovered.footerless,
            dirty_logs: BTreeSet::new(),
            dirty_bytes: 0,
        }
    }

    /// Creates the rewriter, which reclaims the shard's disk space until [`ReclaimState::stopped`].
    pub(crate) fn rewriter(&self) -> Rewriter {
        Rewriter {
            env: self.deps.env.clone(),
            config: self.deps.config.clone(),
            files: Arc::clone(&self.deps.files),
            registry: Arc::clone(&self.deps.registry),
            shard: Arc::clone(&self.shard),
            claim: Arc::clone(&self.claim),
            reclaim: Arc::clone(&self.reclaim),
            housekeeping: self.deps.housekeeping.clone(),
        }
    }

    /// Deletes `unused_files`, then executes commands until the shard is closed.
    pub(crate) async fn run(mut self, unused_files: Vec<FileId>) {
        self.remove_files(unused_files).await;
        loop {
            let config = &self.deps.config;
            // In configuration and metric fields, a `round` is a group commit.
            let (max_commands, max_bytes) = (config.round_groups, config.round_bytes);
            let mut commands = self.shard.queue.take(max_commands, max_bytes).await;
            if commands.is_empty() {
                return;
            }
            let standalone = commands.pop_if(|queued| queued.command.runs_alone());
            match standalone.map(|queued| queued.command) {
                None => self.group_commit(commands).await,
                Some(Command::Close(reply)) => {
                    self.close(reply).await;
                    return;
                }
                Some(Command::Roll(reply)) => self.roll_if_used(reply).await,
                // The rewriter pins a file while it merges others into it, then reports the result.
                Some(Command::RetainFile(id, reply)) => self.retain_file(id, reply),
                Some(Command::ApplyMerge(merged, reply)) => self.apply_merge(merged, reply).await,
                // Only the kv store sends any other standalone command.
                Some(other) => other.reject(StoreError::NotFound),
            }
        }
    }

    async fn group_commit(&mut self, commands: Vec<QueuedCommand>) {
        if self.must_roll
            && let Err(error) = self.roll().await
        {
            let error = self.roll_failed(&error);
            for queued in commands {
                queued.command.reject(error.clone());
            }
            return;
        }
        let last = commands.last().map_or(0, |queued| queued.number);
        // Appends are rejected while free disk space is below the configured reserve.
        let full_error = self.reserve_error(&commands).await;
        let mut plan = CommitPlan::with_capacity(commands.len());
        for queued in commands {
            if let Some(error) = full_error
                .as_ref()
                .filter(|_| queued.command.append_bytes() > 0)
            {
                queued.command.reject(error.clone());
                continue;
            }
            let max = self.deps.config.max_append;
            let failed_until = |log| self.failed_until.get(&log).copied().unwrap_or(0);
            plan.add(&self.catalogue, queued, max, failed_until);
        }
        self.failed_until.retain(|_, number| *number > last);
        if !plan.replies.is_empty() {
            self.commit(plan).await;
        }
        if self.active.position >= self.deps.config.segment_bytes
            && !self.must_roll
            && self.shard.check().is_ok()
            && let Err(error) = self.roll().await
        {
            // The active file can keep growing, and the next group commit retries the roll. A full
            // disk is reported elsewhere, so it needs no warning here.
            if matches!(error, VolumeError::NoSpace { .. }) {
                tracing::debug!(%error, "failed to roll to a new journal file");
            } else {
                tracing::warn!(%error, "failed to roll to a new journal file");
            }
        }
    }

    async fn commit(&mut self, mut plan: CommitPlan) {
        let mut encoded = None;
        if !plan.is_empty() {
            let active = &self.active;
            let commit = plan.encode(active.id.seed(), active.position, active.first_lsn);
            let began = self.deps.env.clock.monotonic();
            if let Err(failure) = self.write(&commit).await {
                self.fail_commit(plan, failure).await;
                return;
            }
            self.deps
                .files
                .commit_delay
                .record(began, self.deps.env.clock.monotonic(), commit.len);
            encoded = Some(commit);
        }
        if let Err(error) = self.check_claim().await {
            self.on_lost_claim(plan.replies, &error, encoded.is_some());
            return;
        }
        self.publish(plan, encoded).await;
    }

    async fn write(&mut self, commit: &EncodedCommit) -> Result<(), Failure> {
        self.preallocate(commit.len)
            .await
            .map_err(Failure::NotWritten)?;
        let file = &self.active.file;
        let written = match self.deps.config.flush {
            FlushPolicy::Fsync => file.write_for_sync(self.active.position, &commit.buffers),
            FlushPolicy::Os => file.write_at(self.active.position, &commit.buffers),
        };
        written.await.map_err(Failure::InDoubt)?;
        let counters = &self.deps.config.counters;
        counters.rounds.fetch_add(1, Ordering::Relaxed);
        counters.bytes.fetch_add(commit.len, Ordering::Relaxed);
        match self.deps.config.flush {
            FlushPolicy::Fsync => {
                counters.syncs.fetch_add(1, Ordering::Relaxed);
                file.sync_data().await.map_err(Failure::InDoubt)
            }
            FlushPolicy::Os => Ok(()),
        }
    }

    async fn fail_commit(&mut self, plan: CommitPlan, failure: Failure) {
        // INV-P3: the commands already queued for these logs must fail too.
        let number = self.shard.queue.last_number();
        for log in plan.staged.logs() {
            self.failed_until.insert(*log, number);
        }
        let error = match failure {
            Failure::NotWritten(error) => error,
            Failure::InDoubt(cause) => {
                let path = path(self.active.id);
                tracing::error!(
                    %path,
                    %cause,
                    "group commit failed; no more writes will go to this journal file"
                );
                self.must_roll = true;
                // The file's content is now uncertain, so reads must verify its checksums again.
                self.deps.files.clear_verified(self.active.id);
                let committed_len = (self.active.id, self.active.position);
                self.deps.committed_lens.lock().extend([committed_len]);
                if let Err(error) = self.roll().await {
                    self.roll_failed(&error);
                }
                StoreError::Uncertain { fenced: false }
            }
        };
        for pending in plan.replies {
            pending.fail(error.clone());
        }
    }

    /// Handles a failed roll away from an unusable file. A full disk may be temporary; any other
    /// error takes the shard offline.
    fn roll_failed(&self, error: &VolumeError) -> StoreError {
        let error = volume_error(error);
        if matches!(error, StoreError::Full { .. }) {
            return error;
        }
        let error = match error {
            StoreError::Offline(reason) => StoreError::Offline(reason),
            other => StoreError::Offline(other.to_string()),
        };
        tracing::error!(shard = self.shard.id.0, %error, "the shard is offline");
        self.shard.queue.close(&error);
        error
    }

    /// Checks that this broker still owns the shard, retrying on I/O errors. Runs after the sync
    /// and before the acknowledgement (INV-S1).
    async fn check_claim(&self) -> Result<(), OwnedError> {
        // A deliberate bug, which only tests of the simulation enable.
        if planted(Fault::NoClaimCheck) {
            return Ok(());
        }
        let mut tries = 1;
        loop {
            match self.claim.check().await {
                Err(OwnedError::NotApplied(error)) if tries < CHECK_TRIES => {
                    tracing::warn!(%error, "failed to read the shard's owner; retrying");
                    self.deps.env.clock.sleep(CHECK_PAUSE).await;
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
        let shard = self.shard.id.0;
        if fenced {
            tracing::info!(shard, "closing the shard: it has a new owner");
        } else {
            tracing::warn!(shard, %error, "closing the shard: ownership check failed");
        }
        self.shard.queue.close(&shard_error);
        for pending in pending {
            pending.fail(if written {
                StoreError::Uncertain { fenced }
            } else {
                shard_error.clone()
            });
        }
    }

    pub(crate) async fn remove_files(&mut self, files: Vec<FileId>) {
        let unsynced = self.deps.config.flush == FlushPolicy::Os;
        for file in files {
            let previous = file.seq.checked_sub(1).map(|seq| FileId { seq, ..file });
            if previous.is_some_and(|previous| self.footerless.contains(&previous)) {
                // This header records the previous file's length. The next owner deletes both.
                continue;
            }
            // INV-S5: the change that made the file obsolete must be durable before the deletion.
            let sync_first = unsynced.then(|| Arc::clone(&self.active.file));
            self.send_job(Job::Remove(file, sync_first)).await;
        }
    }

    pub(super) async fn send_job(&self, job: Job) {
        if self.deps.housekeeping.send(job).await.is_err() {
            tracing::debug!("cleanup task has stopped; the shard's next owner will clean up");
        }
    }
}
