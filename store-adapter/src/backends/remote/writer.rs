//! The tasks of an open shard: the writer, and the sweeper that frees space.
//!
//! A round whose outcome is unknown is sent again, unchanged, until it is decided. A read could not
//! prove that it failed, because the request may still arrive. No other round is sent meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::calls::{Core, no_response};
use super::draft::{Draft, ROUND_BYTES};
use super::log::Log;
use super::shard::{Queued, Reply, Shard};
use super::{Claim, Head, Logs, Round};
use crate::store::StoreError;

/// How long callers wait for a round before they learn that its outcome is unknown.
const PATIENCE: Duration = Duration::from_secs(10);
const RESEND_MIN: Duration = Duration::from_millis(20);
const RESEND_MAX: Duration = Duration::from_secs(1);
/// Between sweeps that find nothing. They also notice an outage while nothing is written.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// Publishes the logs of a claimed shard, and starts its tasks.
pub(super) fn start(core: &Arc<Core>, claim: Claim, (round, logs): (i64, Logs)) -> Arc<Shard> {
    let (sender, queue) = mpsc::unbounded_channel();
    let shard = Arc::new(Shard::new(claim, sender));
    let logs = logs
        .into_iter()
        .map(|(head, parts)| Log::new(&shard, head, parts));
    core.logs.insert(logs);
    let writer = Writer {
        core: Arc::clone(core),
        shard: Arc::clone(&shard),
        queue,
        next: None,
        round,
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
    let sweeping = async {
        loop {
            let more = core.sweep(id).await;
            shard.note(|it| it.sweep = more.clone().err());
            if more != Ok(true) {
                core.env.clock.sleep(SWEEP_INTERVAL).await;
            }
        }
    };
    shard.ended.run_until_cancelled(sweeping).await;
}

/// Sends a round until its outcome is known, or can no longer be learned.
async fn decide(core: &Core, round: &Arc<Round>) -> Result<(), StoreError> {
    let (mut is_unclear, mut pause) = (false, RESEND_MIN);
    loop {
        match core.commit(Arc::clone(round)).await {
            Err(StoreError::Fenced) if is_unclear => {
                return Err(StoreError::Uncertain { fenced: true });
            }
            Err(StoreError::Uncertain { .. }) => is_unclear = true,
            outcome @ (Ok(()) | Err(StoreError::Corrupt { .. })) => return outcome,
            rejected if !is_unclear => return rejected,
            // This attempt failed, which says nothing about the earlier one.
            _ => {}
        }
        core.env.clock.sleep(pause).await;
        pause = RESEND_MAX.min(pause * 2);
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
    /// Taken from the queue, but left for the next round.
    next: Option<Queued>,
    /// The number of the last committed round.
    round: i64,
}

impl Writer {
    async fn run(mut self) {
        let _ended = self.shard.ended.clone().drop_guard();
        let mut due = Duration::ZERO;
        while let Some(first) = self.receive().await {
            self.linger(due).await;
            let (round, mut replies) = self.plan(first);
            let outcome = match round {
                Some(round) => {
                    due = self.core.env.clock.monotonic() + self.core.engine.interval();
                    self.commit(Arc::new(round), &mut replies).await
                }
                None => Ok(()),
            };
            let end = match &outcome {
                Err(StoreError::Fenced | StoreError::Uncertain { fenced: true }) => {
                    Some(StoreError::Fenced)
                }
                Err(error @ StoreError::Corrupt { .. }) => {
                    tracing::error!(shard = self.shard.claim.shard.0, %error, "shard is offline");
                    Some(error.clone())
                }
                _ => None,
            };
            if let Some(why) = end {
                self.shard.end(why.clone());
                self.reject_all(why).await;
            }
            reply_all(&mut replies, &outcome);
        }
    }

    /// Lets commands gather until the next round is due or full.
    async fn linger(&self, due: Duration) {
        let clock = &self.core.env.clock;
        if let Some(rest) = due
            .checked_sub(clock.monotonic())
            .filter(|it| !it.is_zero())
        {
            tokio::select! {
                biased;
                () = self.shard.has_queued(ROUND_BYTES) => {}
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
    async fn reject_all(&mut self, why: StoreError) {
        while let Some((_, reply)) = self.receive().await {
            reply.send(Err(why.clone()));
        }
    }

    /// The next round, and the replies of the commands that it carries out.
    fn plan(&mut self, first: Queued) -> (Option<Round>, Vec<Reply>) {
        let mut draft = Draft::new(&self.core.logs, self.shard.claim, self.round + 1);
        let (mut replies, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        while let Some((command, reply)) = next.take_if(|it| bytes == 0 || !it.0.is_alone()) {
            bytes += if command.is_alone() {
                ROUND_BYTES
            } else {
                command.bytes()
            };
            match draft.add(command) {
                Ok(()) => replies.push(reply),
                Err(error) => reply.send(Err(error)),
            }
            if bytes < ROUND_BYTES {
                next = self.queue.try_recv().ok();
            }
        }
        self.next = next;
        (draft.finish(), replies)
    }

    async fn commit(
        &mut self,
        round: Arc<Round>,
        replies: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let core = Arc::clone(&self.core);
        let unknown = Err(StoreError::Uncertain { fenced: false });
        let mut decided = pin!(decide(&core, &round));
        let stall = async {
            core.env.clock.sleep(PATIENCE).await;
            reply_all(replies, &unknown);
            self.shard.note(|it| it.is_overdue = true);
            self.reject_all(no_response()).await;
        };
        let outcome = tokio::select! {
            biased;
            outcome = &mut decided => outcome,
            // The shard was closed. The claim of its next owner decides the round.
            () = stall => return unknown,
        };
        self.shard.note(|it| it.is_overdue = false);
        outcome?;
        self.round = round.number;
        for change in &round.changes {
            let id = change.head.id;
            let known = core.logs.get(id).filter(|it| it.shard.claim == round.claim);
            let log = known.unwrap_or_else(|| {
                let empty = Head::new(change.head.number, id, change.head.name.clone());
                let log = Log::new(&self.shard, empty, Vec::new());
                core.logs.insert([Arc::clone(&log)]);
                log
            });
            log.apply(change, &core.cache);
            if change.head.is_deleted {
                core.logs.remove(id, round.claim.shard);
            }
        }
        self.shard.note(|it| it.sweep = None);
        Ok(())
    }
}
