//! Compaction: of every key the newest record stays.
//!
//! A pass looks at the log in the background (`scan.rs`), decides what survives (`survivors.rs`),
//! and has the store leave out the rest. It changes nothing at or behind the last stable offset,
//! nor the last batch of the log, by which the newest snapshot proves that it belongs to the log
//! (`INV-P4`). That snapshot is written before anything goes: what the log told of producers and
//! transactions is in it (`INV-P5`).

mod due;
mod plan;
#[cfg(test)]
mod samples;
mod scan;
mod survivors;

pub use plan::{CompactionRules, Look, Plan, Planner, WHOLE};
pub use scan::Scan;
pub use survivors::{Aborted, LastWritten, NewestOffsets, Survivors, last_written};

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::future::join_all;
use store_adapter::ids::LogId;
use store_adapter::runtime::Pace;
use store_adapter::store::{Left, Rewrite, Rewritten, Sieve, StoredBatch};

use super::{Partition, RetentionRules, Status, TrimError, caught_up};
pub use crate::metrics::Compacted;

/// Bytes read at once.
const READ_BYTES: usize = 1 << 20;
/// Most partitions that are handed to the store at once.
const TOGETHER_MAX: usize = 1024;
/// How long a log is left alone with which a pass came no further, ms: twice as long each time.
const STUCK_MS: RangeInclusive<i64> = 1_000..=600_000;

/// What compaction remembers of a partition. Without it the whole log is looked at.
#[derive(Debug, Default)]
pub(super) struct Cleaned {
    /// Below it every key has but one record.
    upto: i64,
    /// Whether there is something of a transaction below it.
    transactional: bool,
    /// Behind the last batch of which it is known that it can't be taken apart or replaced.
    opaque_upto: Option<i64>,
    /// The latest delete horizon that something below it waits for; 0 is none.
    awaited_ms: i64,
    /// Left alone until then, ms since the Unix epoch.
    not_before_ms: i64,
    /// For how long that was, ms; 0 if the last pass came further.
    stuck_ms: i64,
    /// The time of the first piece from an offset on, by `max.compaction.lag.ms`.
    first: Option<(i64, i64)>,
    /// The same of the first piece that is not settled, by `segment.ms`.
    first_open: Option<(i64, i64)>,
}

impl Cleaned {
    /// A pass came no further: the next one would read as much, perhaps for as little.
    fn stick(&mut self, now_ms: i64) {
        self.stuck_ms = (self.stuck_ms * 2).clamp(*STUCK_MS.start(), *STUCK_MS.end());
        self.not_before_ms = now_ms.saturating_add(self.stuck_ms);
    }
}

/// How a pass is to go.
#[derive(Debug, Clone, Copy)]
pub struct CompactionPass {
    /// Rules of the topic.
    pub rules: CompactionRules,
    /// When its segments would close.
    pub retention: RetentionRules,
    /// `log.cleaner.dedupe.buffer.size`: bytes of memory for the keys of all partitions that are
    /// compacted together.
    pub budget: usize,
    /// Whether the file that is being written may be closed.
    pub may_seal: bool,
    /// `log.cleaner.io.max.bytes.per.second`; `None` is no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// How a log is to be compacted as its topic is now; `None`: not at all.
pub type PassOf = Arc<dyn Fn(LogId) -> Option<CompactionPass> + Send + Sync>;

/// A sieve that stands while the configs of its topic allow what it was made by.
struct WhileAllowed {
    sieve: Arc<dyn Sieve>,
    log: LogId,
    rules: CompactionRules,
    pass_of: PassOf,
}

impl fmt::Debug for WhileAllowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sieve.fmt(f)
    }
}

impl Sieve for WhileAllowed {
    fn sift(&self, batch: &StoredBatch) -> Left {
        self.sieve.sift(batch)
    }

    fn sift_behind_unsifted(&self, batch: &StoredBatch) -> Left {
        self.sieve.sift_behind_unsifted(batch)
    }

    fn stands(&self) -> bool {
        (self.pass_of)(self.log).is_some_and(|now| now.rules.allow(&self.rules))
    }
}

/// A partition of which it is known what survives.
#[derive(Debug)]
struct Judged {
    scan: Scan,
    rewrite: Rewrite,
    /// See [`Survivors::awaited_ms`].
    awaited_ms: Arc<AtomicI64>,
    /// Bytes of memory for what is known of it.
    bytes: usize,
}

/// What became of a partition: nothing, if it was not time.
type Outcome = Result<Option<Compacted>, TrimError>;

/// Compacts those of `partitions` for which it is time, as `pass_of` says of each; tells of each
/// what was done, if anything. Their logs lie in the same files: what comes due together is handed
/// to the store together, and the memory for keys is one for all.
///
/// That takes long. So each is asked for when it is looked at, and again before each part of it
/// is replaced: what a change of configs keeps that was answered meanwhile must stay.
pub async fn compact_together(
    partitions: impl IntoIterator<Item = Arc<Partition>>,
    pass_of: PassOf,
    tell: &mut (dyn FnMut(&Partition, Outcome) + Send),
) {
    let mut partitions = partitions.into_iter();
    loop {
        let (mut due, mut bytes) = (Vec::new(), 0_usize);
        for partition in partitions.by_ref() {
            let Some(pass) = pass_of(partition.id) else {
                continue;
            };
            let budget = pass.budget.saturating_sub(bytes);
            match partition
                .judge_records(CompactionPass { budget, ..pass })
                .await
            {
                Ok(None) => tell(&partition, Ok(None)),
                Err(error) => tell(&partition, Err(error)),
                Ok(Some(mut judged)) => {
                    bytes = bytes.saturating_add(judged.bytes);
                    judged.rewrite.sieve = Arc::new(WhileAllowed {
                        sieve: judged.rewrite.sieve,
                        log: partition.id,
                        rules: pass.rules,
                        pass_of: Arc::clone(&pass_of),
                    });
                    due.push((partition, judged));
                }
            }
            // The next one finds at least half of the memory free.
            if due.len() >= TOGETHER_MAX || bytes > pass.budget / 2 {
                break;
            }
        }
        if due.is_empty() {
            return;
        }
        due.retain(|(partition, judged)| {
            let stands = judged.rewrite.sieve.stands();
            if !stands {
                tell(partition, Ok(None));
            }
            stands
        });
        let rewriting = due.into_iter().map(|(partition, judged)| async move {
            let done = partition.rewrite_records(judged).await;
            (partition, done)
        });
        for (partition, done) in join_all(rewriting).await {
            tell(&partition, done.map(Some));
        }
    }
}

impl Partition {
    /// Compacts the partition alone, if it is time. What was done, if anything.
    ///
    /// # Errors
    /// See [`TrimError`]; the next pass tries again.
    pub async fn compact(&self, pass: CompactionPass) -> Result<Option<Compacted>, TrimError> {
        match self.judge_records(pass).await? {
            Some(judged) => self.rewrite_records(judged).await.map(Some),
            None => Ok(None),
        }
    }

    /// Finds out what of the log survives, and makes durable what it will tell no more.
    async fn judge_records(&self, pass: CompactionPass) -> Result<Option<Judged>, TrimError> {
        if self.deps.env.clock.wall_ms() < self.cleaned.lock().not_before_ms {
            return Ok(None);
        }
        let plan = self.plan_compaction(&pass).await?;
        let Some(plan) = plan.or_else(|| self.plan_expiry()) else {
            if pass.may_seal {
                // What it was stuck with is not to be done any more.
                self.cleaned.lock().stuck_ms = 0;
            }
            return Ok(None);
        };
        let looked = self.look_for_survivors(&pass, plan.upto).await;
        if let Err(TrimError::Storage(_)) = looked {
            self.cleaned.lock().stick(self.deps.env.clock.wall_ms());
        }
        let (survivors, scan, bytes) = looked?;
        self.forget_aborted(&survivors.needless_markers);
        // From here on the log alone does not tell everything any more.
        self.write_snapshot()
            .await
            .map_err(TrimError::Unavailable)?;
        let awaited_ms = Arc::clone(&survivors.awaited_ms);
        let known_upto = scan.end().max(self.cleaned.lock().upto);
        let rewrite = Rewrite {
            log: self.id,
            epoch: self.epoch(),
            upto: known_upto.min(plan.upto),
            seal: plan.seal,
            sieve: Arc::new(survivors),
            bytes_per_second: pass.bytes_per_second,
        };
        Ok(Some(Judged {
            scan,
            rewrite,
            awaited_ms,
            bytes,
        }))
    }

    async fn rewrite_records(&self, judged: Judged) -> Result<Compacted, TrimError> {
        let sealed = judged.rewrite.seal;
        let rewritten = self.deps.store.rewrite(judged.rewrite.clone()).await;
        let stick = |_: &_| self.cleaned.lock().stick(self.deps.env.clock.wall_ms());
        let rewritten = rewritten.inspect_err(stick)?;
        self.remember(&judged, &rewritten);
        Ok(Compacted { rewritten, sealed })
    }

    /// Reads the log, and says what of it survives, and how much memory that needs.
    async fn look_for_survivors(
        &self,
        pass: &CompactionPass,
        upto: i64,
    ) -> Result<(Survivors, Scan, usize), TrimError> {
        // Nobody appends meanwhile: copied here, and put in order behind it.
        let (visible, (aborted, producers)) = self.look(|producers| {
            let aborted = producers.all_aborted().to_vec();
            (aborted, last_written(producers, upto))
        });
        let (aborted, producers) = (Aborted::new(&aborted), producers.into_iter().collect());
        let (clean_upto, transactional, opaque) = {
            let cleaned = self.cleaned.lock();
            let clean_upto = cleaned.upto.max(visible.log_start);
            let opaque = cleaned
                .opaque_upto
                .is_some_and(|end| end > visible.log_start);
            (clean_upto, cleaned.transactional, opaque)
        };
        let now_ms = self.deps.env.clock.wall_ms();
        let mut scan = Scan::new(aborted.clone(), clean_upto, pass.budget, now_ms);
        scan.transactional = transactional;
        // What is clean has to be looked at for the sake of transactions only.
        let mut next = if transactional {
            visible.log_start
        } else {
            clean_upto
        };
        let mut room = true;
        let mut pace = Pace::new(&self.deps.env.clock, pass.bytes_per_second);
        while room && next < upto {
            if self.state.lock().status != Status::Open {
                return Err(TrimError::NotLeader);
            }
            let store = &*self.deps.store;
            let batches = caught_up::read(store, self.id, next, READ_BYTES, upto).await?;
            let Some(last) = batches.last() else { break };
            next = last.last_offset.saturating_add(1);
            room = batches.iter().all(|batch| scan.take(batch));
            let read = batches.into_iter().map(|batch| batch.bytes.len() as u64);
            pace.after(read.sum()).await;
        }
        if scan.opaque > 0 {
            let batches = scan.opaque;
            tracing::warn!(log = %self.id, batches, "compaction skipped unreadable batches");
        }
        let bytes = scan.bytes();
        let survivors = Survivors {
            newest: std::mem::take(&mut scan.newest),
            aborted,
            needless_markers: std::mem::take(&mut scan.needless_markers),
            producers,
            now_ms: self.deps.env.clock.wall_ms(),
            delete_retention_ms: pass.rules.delete_retention_ms,
            tombstones_stay: opaque || scan.opaque > 0,
            awaited_ms: Arc::default(),
        };
        let bytes = bytes.saturating_add(survivors.known_bytes());
        Ok((survivors, scan, bytes))
    }

    /// Forgets aborted transactions of which nothing is left.
    fn forget_aborted(&self, needless_markers: &BTreeSet<i64>) {
        let mut state = self.state.lock();
        if state.producers.forget_aborted(needless_markers) > 0 {
            state.aborted_forgotten += 1;
        }
    }

    fn remember(&self, judged: &Judged, rewritten: &Rewritten) {
        let (scan, stands) = (&judged.scan, judged.rewrite.sieve.stands());
        let log_start = self.visible().log_start;
        self.oldest.forget();
        let mut cleaned = self.cleaned.lock();
        (cleaned.first, cleaned.first_open) = (None, None);
        cleaned.transactional = scan.transactional;
        if rewritten.unsifted_upto > cleaned.opaque_upto {
            let what = "compaction skipped records in a corrupt file; tombstones are retained";
            tracing::warn!(topic = %self.topic(), log = %self.id, "{what}");
            cleaned.opaque_upto = rewritten.unsifted_upto;
        }
        if scan.opaque > 0 {
            cleaned.opaque_upto = cleaned.opaque_upto.max(Some(scan.end()));
        }
        // Of what it did not come to, what was known holds.
        let unseen = if rewritten.upto < cleaned.upto {
            cleaned.awaited_ms
        } else {
            0
        };
        cleaned.awaited_ms = judged.awaited_ms.load(Ordering::Relaxed).max(unseen);
        if rewritten.upto > cleaned.upto.max(log_start) || rewritten.upto >= judged.rewrite.upto {
            cleaned.stuck_ms = 0;
        } else if stands {
            // A file of the log can't be written anew: why, the store has said.
            cleaned.stick(self.deps.env.clock.wall_ms());
        }
        cleaned.upto = cleaned.upto.max(rewritten.upto);
    }

    /// Whether the last pass came no further, or a part of the log has to stay as it is.
    pub fn is_uncleanable(&self) -> bool {
        let log_start = self.visible().log_start;
        let cleaned = self.cleaned.lock();
        cleaned.stuck_ms > 0 || cleaned.opaque_upto > Some(log_start)
    }
}
