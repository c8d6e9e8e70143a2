//! Log compaction: keeps the newest record of each key.
//!
//! A pass is planned (`due.rs`, `plan.rs`), scans the log (`scanner.rs`, `scan.rs`), builds a
//! compaction filter (`filter.rs`), and has the store rewrite the log through that filter. It
//! changes nothing at or after the last stable offset. It also keeps the log's last batch, against
//! which the newest snapshot is validated (`INV-P4`). That snapshot is written before any record is
//! removed, to preserve producer and transaction state (`INV-P5`).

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

/// Maximum number of partitions submitted to the store together.
const TOGETHER_MAX: usize = 1024;
/// Backoff in ms after a pass that made no progress. It doubles each time.
const STUCK_MS: RangeInclusive<i64> = 1_000..=600_000;

/// A partition's in-memory compaction progress. By default the whole log counts as dirty.
#[derive(Debug, Default)]
pub(super) struct Cleaned {
    /// First dirty offset: below it, each key has only one record.
    upto: i64,
    /// Whether the clean section holds transactional batches or markers.
    transactional: bool,
    /// End offset of the last batch known to be unreadable or in a corrupt file.
    opaque_upto: Option<i64>,
    /// The latest pending delete horizon in the clean section, or 0 if there is none.
    awaited_ms: i64,
    /// No pass runs before this time, in ms since the Unix epoch.
    not_before_ms: i64,
    /// Current backoff in ms, or 0 if the last pass made progress.
    stuck_ms: i64,
    /// Cached `(offset, timestamp)` of the first dirty piece, for `max.compaction.lag.ms`.
    first: Option<(i64, i64)>,
    /// The same for the first dirty piece in the active file, for `segment.ms`.
    first_open: Option<(i64, i64)>,
}

impl Cleaned {
    /// Backs off after a pass without progress, since a retry would likely repeat the wasted reads.
    fn stick(&mut self, now_ms: i64) {
        self.stuck_ms = (self.stuck_ms * 2).clamp(*STUCK_MS.start(), *STUCK_MS.end());
        self.not_before_ms = now_ms.saturating_add(self.stuck_ms);
    }
}

/// Settings for one compaction pass.
#[derive(Debug, Clone, Copy)]
pub struct CompactionPass {
    /// The topic's compaction configs.
    pub rules: CompactionRules,
    /// The topic's retention configs, for `segment.bytes` and `segment.ms`.
    pub retention: RetentionRules,
    /// `log.cleaner.dedupe.buffer.size`: memory for the keys of all partitions that are compacted
    /// together, in bytes.
    pub budget: usize,
    /// Whether the pass may seal the store's active file.
    pub may_seal: bool,
    /// `log.cleaner.io.max.bytes.per.second`; `None` is no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

/// Returns a log's compaction settings from its topic's current configs, or `None` to skip it.
pub type PassOf = Arc<dyn Fn(LogId) -> Option<CompactionPass> + Send + Sync>;

/// Wraps a compaction filter and cancels the rewrite if the topic's configs change to retain more.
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

/// A scanned partition that is ready to be rewritten.
#[derive(Debug)]
struct Judged {
    scan: Scan,
    rewrite: Rewrite,
    /// See [`Survivors::awaited_ms`].
    awaited_ms: Arc<AtomicI64>,
    /// Memory used by its filter, in bytes.
    bytes: usize,
}

/// The result for one partition: `Ok(None)` if it was skipped.
type Outcome = Result<Option<Compacted>, TrimError>;

/// Compacts the `partitions` that are due and reports each outcome to `tell`. Their logs share
/// files, so they are submitted to the store together. They also share one memory budget for keys.
///
/// A pass can take long, so `pass_of` is called when a partition is planned and again before each
/// part of its log is replaced. A config change acknowledged in between must protect the records
/// that it retains.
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

/// Plans the next partitions that are due, until they use an eighth of the memory budget.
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

/// Finishes scanning partitions from the front of `waiting`, until half the memory budget is used.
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
    /// Compacts only this partition. Returns `None` if no pass is due.
    ///
    /// # Errors
    /// See [`TrimError`]. The next pass retries.
    pub async fn compact(&self, pass: CompactionPass) -> Result<Option<Compacted>, TrimError> {
        let Some(reading) = self.plan_reading(pass).await? else {
            return Ok(None);
        };
        let judged = self.judge_records(reading).await?;
        self.rewrite_records(judged).await.map(Some)
    }

    /// Prepares the scan, if a pass is due.
    async fn plan_reading(&self, pass: CompactionPass) -> Result<Option<Reading>, TrimError> {
        if self.deps.env.clock.wall_ms() < self.cleaned.lock().not_before_ms {
            return Ok(None);
        }
        let plan = self.plan_compaction(&pass).await?;
        let Some(plan) = plan.or_else(|| self.plan_expiry()) else {
            if pass.may_seal {
                // No work is left, so the partition no longer counts as stuck.
                self.cleaned.lock().stuck_ms = 0;
            }
            return Ok(None);
        };
        Ok(Some(Reading::begin(self, pass, plan)))
    }

    /// Finishes the scan, builds the compaction filter, and writes a producer snapshot.
    async fn judge_records(&self, reading: Reading) -> Result<Judged, TrimError> {
        let (pass, plan) = (reading.pass, reading.plan);
        let looked = reading.finish(self).await;
        if let Err(TrimError::Storage(_)) = looked {
            self.cleaned.lock().stick(self.deps.env.clock.wall_ms());
        }
        let (survivors, scan, bytes) = looked?;
        self.forget_aborted(&survivors.needless_markers);
        // `INV-P5`: after the rewrite, producer state can't be rebuilt from the log alone.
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

    /// Removes aborted transactions with no remaining batches from the producer state.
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
        // Keep the previous delete horizon if the rewrite did not cover the whole clean section.
        let unseen = if rewritten.upto < cleaned.upto {
            cleaned.awaited_ms
        } else {
            0
        };
        cleaned.awaited_ms = judged.awaited_ms.load(Ordering::Relaxed).max(unseen);
        if rewritten.upto > cleaned.upto.max(log_start) || rewritten.upto >= judged.rewrite.upto {
            cleaned.stuck_ms = 0;
        } else if stands {
            // The store could not rewrite one of the log's files, and has logged the reason.
            cleaned.stick(self.deps.env.clock.wall_ms());
        }
        cleaned.upto = cleaned.upto.max(rewritten.upto);
    }

    /// Whether the last pass made no progress, or part of the log is unreadable or corrupt.
    pub fn is_uncleanable(&self) -> bool {
        let log_start = self.visible().log_start;
        let cleaned = self.cleaned.lock();
        cleaned.stuck_ms > 0 || cleaned.opaque_upto > Some(log_start)
    }
}
