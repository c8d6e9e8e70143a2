//! Incremental checkpoints, without I/O. A shard's index is stored as a *chain*: a full checkpoint,
//! and increments that each hold the changes since the previous link.
//!
//! Every eighth increment of a tier replaces the other seven, and belongs to the next tier. So the
//! chain's length, and the number of times that a change is written, grow only logarithmically.

use super::format::{Index, Log, ObjectId, Part, Run};

const TIER_LEN: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) id: ObjectId,
    /// See [`Log::generation`].
    pub(super) generation: u32,
    /// `None` for a full checkpoint.
    tier: Option<u32>,
    /// An estimate.
    bytes: u64,
}

impl Link {
    pub(super) fn new(id: ObjectId, generation: u32, index: &Index) -> Self {
        Self {
            id,
            generation,
            tier: index.tier,
            bytes: estimated_bytes(&index.logs, index.objects.len()),
        }
    }
}

/// A little more than the usual size of an index.
pub(super) fn estimated_bytes<'a>(logs: impl IntoIterator<Item = &'a Log>, objects: usize) -> u64 {
    let logs = logs
        .into_iter()
        .map(|it| 250 + 50 * it.parts.len() + 100 * it.runs.len());
    (logs.sum::<usize>() + 25 * objects) as u64
}

/// The links that the next checkpoint builds on, and its tier. It is a full one once half of the
/// chain is outdated.
pub(super) fn next(mut chain: &[Link], full_bytes: u64) -> (&[Link], Option<u32>) {
    if chain.is_empty() || chain.iter().map(|it| it.bytes).sum::<u64>() >= 2 * full_bytes {
        return (&[], None);
    }
    let mut tier = 0;
    while let Some((rest, last)) = chain.split_last_chunk::<{ TIER_LEN - 1 }>()
        && last.iter().all(|it| it.tier == Some(tier))
    {
        (chain, tier) = (rest, tier + 1);
    }
    (chain, Some(tier))
}

/// An entry is removed only at the start of its log or next to a new one. So two keys describe a
/// series of old entries.
trait Entry: Copy {
    fn key(&self) -> i64;
    fn generation(&self) -> u32;
}

impl Entry for Part {
    fn key(&self) -> i64 {
        self.range.base
    }

    fn generation(&self) -> u32 {
        self.generation
    }
}

impl Entry for Run {
    fn key(&self) -> i64 {
        self.last
    }

    fn generation(&self) -> u32 {
        self.generation
    }
}

fn split<T: Entry>(entries: &[T], since: u32) -> (Vec<T>, Vec<(i64, i64)>) {
    let (mut new, mut kept) = (Vec::new(), Vec::new());
    let is_new = |it: &T| it.generation() > since;
    for series in entries.chunk_by(|a, b| is_new(a) == is_new(b)) {
        if is_new(&series[0]) {
            new.extend(series);
        } else {
            kept.push((series[0].key(), series[series.len() - 1].key()));
        }
    }
    (new, kept)
}

fn join<T: Entry>(mut old: Vec<T>, kept: &[(i64, i64)], new: &[T]) -> Vec<T> {
    old.retain(|it| {
        kept.get(kept.partition_point(|series| series.1 < it.key()))
            .is_some_and(|series| series.0 <= it.key())
    });
    old.reserve_exact(new.len());
    old.extend(new);
    old.sort_by_key(T::key);
    old
}

impl Log {
    /// The changes after a generation.
    pub(super) fn increment(&self, since: u32) -> Self {
        let mut increment = Self::new(&self.metadata());
        increment.deleted = self.deleted;
        (increment.parts, increment.kept_parts) = split(&self.parts, since);
        (increment.runs, increment.kept_runs) = split(&self.runs, since);
        increment
    }

    /// Turns an increment into the whole log.
    pub(super) fn build_on(&mut self, old: Self) {
        self.parts = join(
            old.parts,
            &std::mem::take(&mut self.kept_parts),
            &self.parts,
        );
        self.runs = join(old.runs, &std::mem::take(&mut self.kept_runs), &self.runs);
    }
}
