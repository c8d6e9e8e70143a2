//! The tasks of a shard, a set of logs that this broker has claimed on the storage server. The
//! writer batches queued commands into group commits, and the sweeper deletes obsolete rows.
//!
//! A group commit with an unknown outcome is retried unchanged until its outcome is known, and no
//! other commit is sent meanwhile. A read could not prove that it failed, because the request may
//! still arrive.
//!
//! A rejected commit makes the shard unready, after which clients may stop writing. The writer
//! therefore sends probe commits until the server accepts one.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use uuid::Uuid;

use super::calls::{Core, no_response};
use super::ceilings::Ceilings;
use super::log::Log;
use super::plan::{COMMIT_BYTES, Command, Plan};
use super::shard::{Queued, Reply, Shard};
use super::{Claim, GroupCommit, LogMetadata, Logs, Row};
use crate::ids::LogId;
use crate::store::StoreError;

/// How long callers wait for a commit before they get `Uncertain`.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The interval between sweeps that find nothing. Sweeps also detect an outage on an idle shard.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// How often the writer checks whether a probe is needed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The log that a probe creates and deletes. No topic has this id.
const PROBE_LOG: LogId = LogId {
    topic: Uuid::nil(),
    partition: 0,
};

/// Publishes the logs of a claimed shard, and starts its tasks.
pub(super) fn start(
    core: &Arc<Core>,
    claim: Claim,
    (last_commit, logs): (i64, Logs),
) -> Arc<Shard> {
    let (sender, queue) = mpsc::unbounded_channel();
    let shard = Arc::new(Shard::new(claim, sender));
    let logs = logs
        .into_iter()
        .map(|(metadata, parts)| Log::new(&shard, metadata, parts));
    core.logs.insert(logs);
    let writer = Writer {
        core: Arc::clone(core),
        shard: Arc::clone(&shard),
        queue,
        next: None,
        last_commit,
        probe_row: None,
        failures: failed_commits(core),
        has_committed: false,
    };
    let runtime = &core.env.runtime;
    drop(runtime.spawn("store-writer", Box::pin(writer.run())));
    drop(runtime.spawn(
        "store-sweeper",
        Box::pin(sweep(Arc::clone(core), Arc::clone(&shard))),
    ));
    shard
}

async fn sweep(core: Arc<Core>, shard: Arc<Shard>) {
    let id = shard.claim.shard;
    core.sweepers.fetch_add(1, Ordering::SeqCst);
    let sweeping = async {
        loop {
            let has_more = core.sweep(id).await;
            shard.update_health(|it| it.sweep_error = has_more.clone().err());
            core.downloads.lock().expire(core.env.clock.monotonic());
            if has_more.is_ok() {
                core.check_ceilings_if_due().await;
            }
            if has_more != Ok(true) {
                core.env.clock.sleep(SWEEP_INTERVAL).await;
            }
        }
    };
    shard.writer_ended.run_until_cancelled(sweeping).await;
    // Only sweepers refresh these.
    if core.sweepers.fetch_sub(1, Ordering::SeqCst) == 1 {
        core.downloads.lock().expire(Duration::MAX);
        *core.ceilings.lock() = Ceilings::default();
    }
}

/// The number of failed commits across all of this broker's shards.
fn failed_commits(core: &Core) -> u64 {
    let totals = core.call_metrics.totals();
    totals.get("commit").map_or(0, |it| it.failures)
}

/// The batches that a commit writes, one per row.
fn rows(commit: &GroupCommit) -> impl Iterator<Item = &Row> {
    commit.changes.iter().flat_map(|it| &it.rows)
}

/// Retries a commit until its outcome is known, or can no longer be determined.
async fn commit_until_resolved(
    core: &Core,
    shard: &Shard,
    commit: &Arc<GroupCommit>,
) -> Result<(), StoreError> {
    let (mut is_uncertain, mut backoff) = (false, BACKOFF_MIN);
    loop {
        match core.commit(Arc::clone(commit)).await {
            Err(StoreError::Fenced) if is_uncertain => {
                return Err(StoreError::Uncertain { fenced: true });
            }
            Err(StoreError::Uncertain { .. }) => is_uncertain = true,
            outcome @ (Ok(()) | Err(StoreError::Fenced | StoreError::Corrupt { .. })) => {
                return outcome;
            }
            Err(error) => {
                shard.update_health(|it| it.rejection = Some(error.clone()));
                // An earlier attempt may still be applied, even though this one failed.
                if !is_uncertain {
                    return Err(error);
                }
            }
        }
        core.env.clock.sleep(backoff).await;
        backoff = BACKOFF_MAX.min(backoff * 2);
    }
}

fn reply_all(replies: &mut Vec<Reply>, outcome: &Result<(), StoreError>) {
    for reply in replies.drain(..) {
        reply.send(outcome.clone());
    }
}

struct Writer {
    core: Arc<Core>,
    shard: Arc<Shard>,
    queue: mpsc::UnboundedReceiver<Queued>,
    /// A command taken from the queue that must wait for the next commit.
    next: Option<Queued>,
    /// The number of the last successful commit.
    last_commit: i64,
    /// The largest batch of the last rejected commit that had batches. Probes write it.
    probe_row: Option<Row>,
    /// [`failed_commits`] at the last check, and whether this shard has committed since.
    failures: u64,
    has_committed: bool,
}

impl Writer {
    async fn run(mut self) {
        let _ended = self.shard.writer_ended.clone().drop_guard();
        let mut due = Duration::ZERO;
        let mut probe_timer = self.core.env.clock.sleep(PROBE_INTERVAL);
        loop {
            let (commit, mut replies) = tokio::select! {
                biased;
                () = &mut probe_timer => {
                    probe_timer = self.core.env.clock.sleep(PROBE_INTERVAL);
                    (self.needs_probe().then(|| self.probe()).flatten(), Vec::new())
                }
                first = self.receive() => {
                    let Some(first) = first else { return };
                    self.linger(due).await;
                    self.plan(first)
                }
            };
            let outcome = match commit {
                Some(commit) => {
                    due = self.core.env.clock.monotonic() + self.core.engine.interval();
                    self.commit(Arc::new(commit), &mut replies).await
                }
                None => Ok(()),
            };
            let fatal_error = match &outcome {
                Err(StoreError::Fenced | StoreError::Uncertain { fenced: true }) => {
                    Some(StoreError::Fenced)
                }
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::error!(shard = self.shard.claim.shard.0, %error, "shard is offline");
                    Some(error.clone())
                }
                _ => None,
            };
            if let Some(reason) = fatal_error {
                self.shard.close_queue(reason.clone());
                self.reject_all(reason).await;
            }
            reply_all(&mut replies, &outcome);
        }
    }

    /// An idle shard also probes after another shard's commit fails, because they share the server.
    fn needs_probe(&mut self) -> bool {
        let before = std::mem::replace(&mut self.failures, failed_commits(&self.core));
        let is_idle = !std::mem::take(&mut self.has_committed);
        let is_suspect = self.shard.is_rejected() || (is_idle && self.failures > before);
        // A closed shard may have a commit with an unknown outcome, whose number must not be
        // reused.
        is_suspect && !self.queue.is_closed()
    }

    /// A commit that writes `probe_row` to an already deleted log, for a sweep to remove. An empty
    /// commit would prove too little: it succeeds on a full disk.
    fn probe(&self) -> Option<GroupCommit> {
        let mut plan = Plan::new(&self.core.logs, self.shard.claim, self.last_commit + 1);
        plan.add(Command::Create(PROBE_LOG, String::new())).ok()?;
        let mut commit = plan.finish()?;
        let change = commit.changes.first_mut()?;
        // `head` is the log's metadata, `piece` a row's offset range, and `parts` the log's index.
        change.head.is_deleted = true;
        if let Some(row) = &self.probe_row {
            change.head.bounds.start = row.piece.base;
            change.head.bounds.end = row.piece.last + 1;
            (change.parts, change.rows) = (vec![row.piece], vec![row.clone()]);
        }
        Some(commit)
    }

    /// Lets commands accumulate until the next commit is due or full.
    async fn linger(&self, due: Duration) {
        let clock = &self.core.env.clock;
        if let Some(rest) = due
            .checked_sub(clock.monotonic())
            .filter(|it| !it.is_zero())
        {
            tokio::select! {
                biased;
                () = self.shard.wait_for_queued(COMMIT_BYTES) => {}
                () = clock.sleep(rest) => {}
            }
        }
    }

    async fn receive(&mut self) -> Option<Queued> {
        match self.next.take() {
            Some(next) => Some(next),
            None => self.queue.recv().await,
        }
    }

    /// Rejects commands until the queue is closed and empty.
    async fn reject_all(&mut self, reason: StoreError) {
        while let Some((_, reply)) = self.receive().await {
            reply.send(Err(reason.clone()));
        }
    }

    /// Plans the next group commit, and returns it with the replies of its commands.
    fn plan(&mut self, first: Queued) -> (Option<GroupCommit>, Vec<Reply>) {
        let mut plan = Plan::new(&self.core.logs, self.shard.claim, self.last_commit + 1);
        let (mut replies, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some((command, reply)) = next.take_if(|it| bytes == 0 || !it.0.needs_own_commit())
        {
            bytes += if command.needs_own_commit() {
                COMMIT_BYTES
            } else {
                command.bytes()
            };
            match plan.add(command) {
                Ok(()) => replies.push(reply),
                Err(error) => reply.send(Err(error)),
            }
            if bytes < COMMIT_BYTES {
                next = self.queue.try_recv().ok();
            }
        }
        self.next = next;
        (plan.finish(), replies)
    }

    /// Sends a commit, and on success applies it to the logs in memory. While it is overdue, new
    /// commands are rejected.
    async fn commit(
        &mut self,
        commit: Arc<GroupCommit>,
        replies: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let (core, shard) = (Arc::clone(&self.core), Arc::clone(&self.shard));
        let unknown = Err(StoreError::Uncertain { fenced: false });
        let mut resolved = pin!(commit_until_resolved(&core, &shard, &commit));
        let stall = async {
            core.env.clock.sleep(COMMIT_TIMEOUT).await;
            reply_all(replies, &unknown);
            self.shard.update_health(|it| it.is_overdue = true);
            self.reject_all(no_response()).await;
        };
        let outcome = tokio::select! {
            biased;
            outcome = &mut resolved => outcome,
            // The shard was closed. The next owner's claim determines the commit's outcome.
            () = stall => return unknown,
        };
        self.shard.update_health(|it| it.is_overdue = false);
        if let Err(error) = outcome {
            let largest = rows(&commit).max_by_key(|it| it.piece.bytes);
            self.probe_row = largest.cloned().or(self.probe_row.take());
            return Err(error);
        }
        (self.last_commit, self.has_committed) = (commit.number, true);
        for change in commit.changes.iter().filter(|it| it.head.id != PROBE_LOG) {
            let id = change.head.id;
            let known = core
                .logs
                .get(id)
                .filter(|it| it.shard.claim == commit.claim);
            let log = known.unwrap_or_else(|| {
                let empty = LogMetadata::new(change.head.number, id, change.head.name.clone());
                let log = Log::new(&self.shard, empty, Vec::new());
                core.logs.insert([Arc::clone(&log)]);
                log
            });
            log.apply(change, &core.cache);
            if let Some(replaced) = &change.cleared {
                core.downloads.lock().invalidate(&log, replaced);
            }
            if change.head.is_deleted {
                core.logs.remove(id, commit.claim.shard);
            }
        }
        // If batches were rejected, only a commit with batches proves that the server has
        // recovered.
        if self.probe_row.is_none() || rows(&commit).next().is_some() {
            self.probe_row = None;
            self.shard.update_health(|it| it.rejection = None);
        }
        self.shard.update_health(|it| it.sweep_error = None);
        Ok(())
    }
}
