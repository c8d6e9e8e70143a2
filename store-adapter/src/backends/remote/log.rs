//! The in-memory state of a log that is stored on a server, one batch per row. It holds only
//! committed data: the metadata, a cache of the newest rows, and a sparse index whose entries,
//! *parts*, each summarize consecutive rows. A row's key is its last offset.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::shard::Shard;
use super::{Change, Head, Row, Span};
use crate::ids::{LogId, ShardId};
use crate::store::registry::Registered;
use crate::store::{Bounds, LogInfo, Piece, Size, StoreError};

/// The size of the cache of recent batches, which all logs share. It serves reads near the log end.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// The memory that a cached row uses in addition to its batch.
const ROW_OVERHEAD: u64 = 160;

#[derive(Debug)]
struct State {
    head: Head,
    /// The parts that cover the log. The first may begin before the log start offset.
    parts: VecDeque<Piece>,
    /// The last rows of the log. A row's `piece` is its offset range and size.
    recent: VecDeque<Row>,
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

impl Registered for Log {
    fn id(&self) -> LogId {
        self.id
    }

    fn shard_id(&self) -> ShardId {
        self.shard.claim.shard
    }
}

impl Log {
    pub(super) fn new(shard: &Arc<Shard>, head: Head, mut parts: Vec<Piece>) -> Arc<Self> {
        parts.retain(|part| part.last >= head.bounds.start);
        Arc::new(Self {
            number: head.number,
            shard: Arc::clone(shard),
            id: head.id,
            bounds: watch::Sender::new(head.bounds),
            state: Mutex::new(State {
                head,
                parts: parts.into(),
                recent: VecDeque::new(),
            }),
        })
    }

    pub(super) fn head(&self) -> Head {
        self.state.lock().head.clone()
    }

    pub(super) fn bounds(&self) -> Bounds {
        self.state.lock().head.bounds
    }

    /// The bounds, if a read may begin at `from`.
    pub(super) fn bounds_for(&self, from: i64) -> Result<Bounds, StoreError> {
        let state = self.state.lock();
        let Bounds { start, end } = state.head.bounds;
        if state.head.is_deleted {
            return Err(StoreError::NotFound);
        }
        let is_inside = (start..=end).contains(&from);
        is_inside
            .then_some(state.head.bounds)
            .ok_or(StoreError::OutOfRange { start, end })
    }

    pub(super) fn span(&self, keys: RangeInclusive<i64>, max_bytes: u64) -> Span {
        Span {
            shard: self.shard_id(),
            log: self.number,
            keys,
            max_bytes,
            // The first row may exceed `max_bytes`.
            within: false,
        }
    }

    /// A span of about `max_bytes` that starts at `from`, or `None` at the log end offset. It ends
    /// at a part boundary, so that the engine scans a bounded range of committed rows only.
    pub(super) fn span_from(&self, from: i64, max_bytes: u64) -> Option<Span> {
        let parts = self.parts(from, |_, _| false);
        // Most of the first part may be before `from`.
        let target_bytes = max_bytes.saturating_add(parts.first()?.bytes);
        let last = self
            .parts(from, |taken, _| taken < target_bytes)
            .last()?
            .last;
        Some(self.span(from..=last, max_bytes))
    }

    pub(super) fn watch(&self) -> watch::Receiver<Bounds> {
        self.bounds.subscribe()
    }

    pub(super) fn info(&self) -> LogInfo {
        let Head {
            id, name, bounds, ..
        } = self.head();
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
    pub(super) fn parts(&self, from: i64, more: impl Fn(u64, &Piece) -> bool) -> Vec<Piece> {
        let (parts, mut bytes) = (&self.state.lock().parts, 0);
        let rest = parts.range(parts.partition_point(|it| it.last < from)..);
        let taken = rest.take_while(|part| {
            let is_taken = bytes == 0 || more(bytes, part);
            bytes += part.bytes;
            is_taken
        });
        taken.copied().collect()
    }

    /// The first part from `from` on whose maximum timestamp is at least `timestamp_ms`.
    pub(super) fn first_part_by_time(&self, from: i64, timestamp_ms: i64) -> Option<Piece> {
        let parts = &self.state.lock().parts;
        let mut rest = parts.range(parts.partition_point(|it| it.last < from)..);
        rest.find(|it| it.max_timestamp >= timestamp_ms).copied()
    }

    pub(super) fn size(&self) -> Size {
        let state = self.state.lock();
        let Bounds { start, end } = state.head.bounds;
        let whole = || state.parts.iter().filter(|it| it.base >= start);
        Size {
            bytes: whole().map(|it| it.bytes).sum(),
            from: whole().next().map_or(end, |it| it.base),
        }
    }

    /// Cached rows from the one containing `from`, up to the first that exceeds `max_bytes` in
    /// total.
    pub(super) fn recent(&self, from: i64, max_bytes: u64) -> Option<Vec<Row>> {
        let (recent, mut bytes) = (&self.state.lock().recent, 0);
        recent.front().filter(|first| first.piece.base <= from)?;
        let rest = recent.range(recent.partition_point(|it| it.piece.last < from)..);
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
        let is_append = bounds.end > state.head.bounds.end;
        if is_append {
            state.recent.extend(change.rows.iter().cloned());
        }
        // A compaction has replaced the rows at these offsets.
        if let Some(cleared) = &change.cleared {
            state.recent = VecDeque::new();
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
        state.head.clone_from(&change.head);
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
        let recent = &mut self.state.lock().recent;
        recent.drain(..recent.partition_point(|it| it.piece.last <= key));
        if recent.len() < recent.capacity() / 4 {
            recent.shrink_to_fit();
        }
    }
}

/// Bounds the cached rows of all logs. It holds their total bytes, and a FIFO eviction queue.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<(u64, VecDeque<Cached>)>);

/// A log, the key of the last row that a commit appended to it, and the bytes of the commit's rows.
type Cached = (Weak<Log>, i64, u64);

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
