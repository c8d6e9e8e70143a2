//! The in-memory state of a log that is stored on a server, one batch per row. It holds only
//! committed data: the metadata, a cache of the newest rows, and a sparse index whose entries,
//! *parts*, each summarize consecutive rows. A row's key is its last offset.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::plan::PART_BYTES;
use super::shard::Shard;
use super::{Change, LogMetadata, Row, RowSpan};
use crate::ids::{LogId, ShardId};
use crate::store::registry::RegistryEntry;
use crate::store::{BatchRange, Bounds, LogInfo, Size, StoreError};

/// The size of the cache of recent batches, which all logs share. It serves reads near the log end.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// The memory that a cached row uses in addition to its batch.
pub(super) const ROW_OVERHEAD: u64 = 160;

#[derive(Debug)]
struct State {
    metadata: LogMetadata,
    /// The parts that cover the log. The first may begin before the log start offset.
    parts: VecDeque<BatchRange>,
    /// The last rows of the log. A row's `piece` is its offset range and size.
    cached_rows: VecDeque<Row>,
    /// How often compaction has replaced rows under this claim.
    compactions: u64,
}

#[derive(Debug)]
pub(super) struct Log {
    /// Identifies the log on the server.
    pub(super) number: i64,
    pub(super) shard: Arc<Shard>,
    id: LogId,
    state: Mutex<State>,
    bounds: watch::Sender<Bounds>,
}

impl RegistryEntry for Log {
    fn id(&self) -> LogId {
        self.id
    }

    fn shard_id(&self) -> ShardId {
        self.shard.claim.shard
    }
}

impl Log {
    pub(super) fn new(
        shard: &Arc<Shard>,
        metadata: LogMetadata,
        mut parts: Vec<BatchRange>,
    ) -> Arc<Self> {
        parts.retain(|part| part.last >= metadata.bounds.start);
        Arc::new(Self {
            number: metadata.number,
            shard: Arc::clone(shard),
            id: metadata.id,
            bounds: watch::Sender::new(metadata.bounds),
            state: Mutex::new(State {
                metadata,
                parts: parts.into(),
                cached_rows: VecDeque::new(),
                compactions: 0,
            }),
        })
    }

    pub(super) fn metadata(&self) -> LogMetadata {
        self.state.lock().metadata.clone()
    }

    pub(super) fn bounds(&self) -> Bounds {
        self.state.lock().metadata.bounds
    }

    #[cfg(all(feature = "postgres", feature = "s3"))]
    pub(super) fn local_start(&self) -> i64 {
        self.state.lock().metadata.local_start()
    }

    pub(super) fn compactions(&self) -> u64 {
        self.state.lock().compactions
    }

    /// If `from` is archived, a span of whole parts. No archived run crosses the end of a part.
    pub(super) fn archived_span(&self, from: i64, max_bytes: u64) -> Option<RowSpan> {
        let end = Some(self.state.lock().metadata.archived_offset).filter(|it| from < *it)?;
        let parts = self.parts(from, |taken, next| {
            taken + next.bytes <= max_bytes && next.base < end
        });
        let bytes = parts.iter().map(|it| it.bytes).sum();
        Some(self.span(from..=parts.last()?.last.min(end - 1), bytes))
    }

    /// The bounds, if a read may begin at `from`.
    pub(super) fn bounds_for(&self, from: i64) -> Result<Bounds, StoreError> {
        let state = self.state.lock();
        let Bounds { start, end } = state.metadata.bounds;
        if state.metadata.is_deleted {
            return Err(StoreError::NotFound);
        }
        let is_inside = (start..=end).contains(&from);
        is_inside
            .then_some(state.metadata.bounds)
            .ok_or(StoreError::OutOfRange { start, end })
    }

    pub(super) fn span(&self, keys: RangeInclusive<i64>, max_bytes: u64) -> RowSpan {
        RowSpan {
            shard: self.shard_id(),
            log: self.number,
            is_archived: *keys.start() < self.state.lock().metadata.archived_offset,
            keys,
            max_bytes,
            // The first row may exceed `max_bytes`.
            within: false,
        }
    }

    /// A span of about `max_bytes` that starts at `from`, or `None` at the log end offset. It ends
    /// at a part boundary, so that the engine scans a bounded range of committed rows only.
    pub(super) fn span_from(&self, from: i64, max_bytes: u64) -> Option<RowSpan> {
        let parts = self.parts(from, |_, _| false);
        // Most of the first part may be before `from`.
        let target_bytes = max_bytes.saturating_add(parts.first()?.bytes);
        let parts = self.parts(from, |taken, _| taken < target_bytes);
        let max_bytes = max_bytes.min(parts.iter().map(|it| it.bytes).sum());
        Some(self.span(from..=parts.last()?.last, max_bytes))
    }

    /// The span from `from` to the end of its part.
    pub(super) fn rest_of_part(&self, from: i64) -> Option<RowSpan> {
        let part = self.parts(from, |_, _| false).pop()?;
        Some(self.span(from..=part.last, part.bytes))
    }

    /// Estimates the size of a read, as if the offsets of a part were of equal size.
    pub(super) fn estimate(&self, from: i64, max_bytes: u64) -> u64 {
        let (parts, mut bytes) = (&self.state.lock().parts, 0);
        for part in parts.range(parts.partition_point(|it| it.last < from)..) {
            let [unread, all] =
                [from.max(part.base), part.base].map(|it| part.last.abs_diff(it) + 1);
            bytes += part.bytes.saturating_mul(unread) / all;
            if bytes >= max_bytes {
                // Only a large batch makes a part much too large, and a read returns it whole.
                return max_bytes.max(part.bytes.saturating_sub(PART_BYTES));
            }
        }
        bytes
    }

    /// Whether the log contains `from`, but the cache of its newest rows does not.
    pub(super) fn is_cold(&self, from: i64) -> bool {
        let state = self.state.lock();
        let Bounds { start, end } = state.metadata.bounds;
        (start..state.cached_rows.front().map_or(end, |it| it.piece.base)).contains(&from)
    }

    pub(super) fn watch(&self) -> watch::Receiver<Bounds> {
        self.bounds.subscribe()
    }

    pub(super) fn info(&self) -> LogInfo {
        let LogMetadata {
            id, name, bounds, ..
        } = self.metadata();
        let shard = self.shard_id();
        LogInfo {
            id,
            name,
            shard,
            bounds,
        }
    }

    /// The part that contains `from`, and the following parts while `should_take` returns `true`.
    /// It receives the bytes taken so far and the next part.
    pub(super) fn parts(
        &self,
        from: i64,
        should_take: impl Fn(u64, &BatchRange) -> bool,
    ) -> Vec<BatchRange> {
        let (parts, mut bytes) = (&self.state.lock().parts, 0);
        let rest = parts.range(parts.partition_point(|it| it.last < from)..);
        let taken = rest.take_while(|part| {
            let is_taken = bytes == 0 || should_take(bytes, part);
            bytes += part.bytes;
            is_taken
        });
        taken.copied().collect()
    }

    /// The first part from `from` on whose maximum timestamp is at least `timestamp_ms`.
    pub(super) fn first_part_by_time(&self, from: i64, timestamp_ms: i64) -> Option<BatchRange> {
        let parts = &self.state.lock().parts;
        let mut rest = parts.range(parts.partition_point(|it| it.last < from)..);
        rest.find(|it| it.max_timestamp >= timestamp_ms).copied()
    }

    pub(super) fn size(&self) -> Size {
        let state = self.state.lock();
        let Bounds { start, end } = state.metadata.bounds;
        let untrimmed = || state.parts.iter().filter(|it| it.base >= start);
        Size {
            bytes: untrimmed().map(|it| it.bytes).sum(),
            from: untrimmed().next().map_or(end, |it| it.base),
        }
    }

    /// Cached rows from the one containing `from`, up to the first that exceeds `max_bytes` in
    /// total.
    pub(super) fn cached_rows(&self, from: i64, max_bytes: u64) -> Option<Vec<Row>> {
        let (cached_rows, mut bytes) = (&self.state.lock().cached_rows, 0);
        cached_rows
            .front()
            .filter(|first| first.piece.base <= from)?;
        let rest = cached_rows.range(cached_rows.partition_point(|it| it.piece.last < from)..);
        let taken = rest.take_while(|row| {
            let fits = bytes <= max_bytes;
            bytes += row.piece.bytes;
            fits
        });
        Some(taken.cloned().collect())
    }

    /// Applies a committed change, whose `head` is the log's new metadata.
    pub(super) fn apply(self: &Arc<Self>, change: &Change, cache: &Cache) {
        let mut guard = self.state.lock();
        let (state, bounds) = (&mut *guard, change.head.bounds);
        let is_append = bounds.end > state.metadata.bounds.end;
        if is_append {
            // Inherited runs would leave a gap among the cached rows.
            if change.rows.is_empty() {
                state.cached_rows.clear();
            }
            state.cached_rows.extend(change.rows.iter().cloned());
        }
        // A compaction has replaced the rows at these offsets.
        if let Some(cleared) = &change.cleared {
            state.compactions += 1;
            state.cached_rows = VecDeque::new();
            state.parts.retain(|it| !cleared.contains(&it.base));
        }
        for part in &change.parts {
            match state.parts.binary_search_by_key(&part.base, |it| it.base) {
                Ok(index) => state.parts[index] = *part,
                Err(index) => state.parts.insert(index, *part),
            }
        }
        while state
            .parts
            .pop_front_if(|it| it.last < bounds.start)
            .is_some()
        {}
        state.metadata.clone_from(&change.head);
        drop(guard);
        self.bounds
            .send_if_modified(|old| std::mem::replace(old, bounds) != bounds);
        if let Some(last) = change.rows.last().filter(|_| is_append) {
            let bytes = change
                .rows
                .iter()
                .map(|it| it.piece.bytes + ROW_OVERHEAD)
                .sum();
            cache.add(self, last.piece.last, bytes);
        }
    }

    fn evict_through(&self, key: i64) {
        let cached_rows = &mut self.state.lock().cached_rows;
        cached_rows.drain(..cached_rows.partition_point(|it| it.piece.last <= key));
        if cached_rows.len() < cached_rows.capacity() / 4 {
            cached_rows.shrink_to_fit();
        }
    }
}

/// Bounds the cached rows of all logs. It holds their total bytes, and a FIFO eviction queue.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<(u64, VecDeque<CacheEntry>)>);

/// A log, the key of the last row that a commit appended to it, and the bytes of the commit's rows.
type CacheEntry = (Weak<Log>, i64, u64);

impl Cache {
    fn add(&self, log: &Arc<Log>, key: i64, bytes: u64) {
        let (total, order) = &mut *self.0.lock();
        *total += bytes;
        order.push_back((Arc::downgrade(log), key, bytes));
        while let Some((log, key, bytes)) = order.pop_front_if(|_| *total > CACHE_BYTES_MAX) {
            *total -= bytes;
            if let Some(log) = log.upgrade() {
                log.evict_through(key);
            }
        }
    }
}
