//! Compaction: of every key the newest record stays.
//!
//! A pass reads the log (`reading.rs`, `scan.rs`), decides what survives (`survivors.rs`),
//! and has the store leave out the rest. It changes nothing at or behind the last stable offset,
//! nor the last batch of the log, by which the newest snapshot proves that it belongs to the log
//! (`INV-P4`). That snapshot is written before anything goes: what the log told of producers and
//! transactions is in it (`INV-P5`).

mod due;
mod plan;
mod reading;
#[cfg(test)]
mod samples;
mod scan;
mod survivors;

pub use plan::{CompactionRules, Look, Plan, Planner, WHOLE};
pub use scan::Scan;
pub use survivors::{Aborted, LastWritten, NewestOffsets, Survivors, last_written};

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::future::join_all;
use store_adapter::ids::LogId;
use store_adapter::store::{Left, Rewrite, Rewritten, Sieve, StoredBatch};

use self::reading::{Reading, read_together};
use super::{Partition, RetentionRules, TrimError};
pub use crate::metrics::Compacted;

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
        let mut waiting = plan_some(&mut partitions, &pass_of, tell).await;
        if waiting.is_empty() {
            return;
        }
        read_together(&mut waiting).await;
        let mut waiting = VecDeque::from(waiting);
        while !waiting.is_empty() {
            let due = judge_some(&mut waiting, &pass_of, tell).await;
            rewrite_all(due, tell).await;
        }
    }
}

type Tell<'a> = dyn FnMut(&Partition, Outcome) + Send + 'a;

/// The next partitions that are due, in at most an eighth of the memory.
async fn plan_some(
    partitions: &mut impl Iterator<Item = Arc<Partition>>,
    pass_of: &PassOf,
    tell: &mut Tell<'_>,
) -> Vec<(Arc<Partition>, Reading)> {
    let (mut due, mut bytes) = (Vec::new(), 0_usize);
    for partition in partitions {
        let Some(pass) = pass_of(partition.id) else {
            continue;
        };
        match partition.plan_reading(pass).await {
            Ok(None) => tell(&partition, Ok(None)),
            Err(error) => tell(&partition, Err(error)),
            Ok(Some(reading)) => {
                bytes = bytes.saturating_add(reading.bytes());
                due.push((partition, reading));
            }
        }
        if due.len() >= TOGETHER_MAX || bytes > pass.budget / 8 {
            break;
        }
    }
    due
}

/// Finishes reading the first of `waiting`, until they take half of the memory.
async fn judge_some(
    waiting: &mut VecDeque<(Arc<Partition>, Reading)>,
    pass_of: &PassOf,
    tell: &mut Tell<'_>,
) -> Vec<(Arc<Partition>, Judged)> {
    let mut due = Vec::new();
    let mut bytes: usize = waiting.iter().map(|(_, reading)| reading.bytes()).sum();
    while let Some((partition, mut reading)) = waiting.pop_front() {
        let pass = reading.pass;
        bytes = bytes.saturating_sub(reading.bytes());
        reading.scan.budget = pass.budget.saturating_sub(bytes);
        match partition.judge_records(reading).await {
            Err(error) => tell(&partition, Err(error)),
            Ok(mut judged) => {
                bytes = bytes.saturating_add(judged.bytes);
                judged.rewrite.sieve = Arc::new(WhileAllowed {
                    sieve: judged.rewrite.sieve,
                    log: partition.id,
                    rules: pass.rules,
                    pass_of: Arc::clone(pass_of),
                });
                due.push((partition, judged));
            }
        }
        if bytes > pass.budget / 2 {
            break;
        }
    }
    due
}

async fn rewrite_all(mut due: Vec<(Arc<Partition>, Judged)>, tell: &mut Tell<'_>) {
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

impl Partition {
    /// Compacts the partition alone, if it is time. What was done, if anything.
    ///
    /// # Errors
    /// See [`TrimError`]; the next pass tries again.
    pub async fn compact(&self, pass: CompactionPass) -> Result<Option<Compacted>, TrimError> {
        let Some(reading) = self.plan_reading(pass).await? else {
            return Ok(None);
        };
        let judged = self.judge_records(reading).await?;
        self.rewrite_records(judged).await.map(Some)
    }

    /// What is to be read, if it is time for a pass.
    async fn plan_reading(&self, pass: CompactionPass) -> Result<Option<Reading>, TrimError> {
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
        Ok(Some(Reading::begin(self, pass, plan)))
    }

    /// Finds out what of the log survives, and makes durable what it will tell no more.
    async fn judge_records(&self, reading: Reading) -> Result<Judged, TrimError> {
        let (pass, plan) = (reading.pass, reading.plan);
        let looked = reading.finish(self).await;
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
        Ok(Judged {
            scan,
            rewrite,
            awaited_ms,
            bytes,
        })
    }

    async fn rewrite_records(&self, judged: Judged) -> Result<Compacted, TrimError> {
        let sealed = judged.rewrite.seal;
        let rewritten = self.deps.store.rewrite(judged.rewrite.clone()).await;
        let stick = |_: &_| self.cleaned.lock().stick(self.deps.env.clock.wall_ms());
        let rewritten = rewritten.inspect_err(stick)?;
        self.remember(&judged, &rewritten);
        Ok(Compacted { rewritten, sealed })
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
