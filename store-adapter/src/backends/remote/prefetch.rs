//! Downloads the rows of many logs concurrently, before they are read. A download is kept until it
//! has been read, so one that misses its response serves the next.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use uuid::Uuid;

use super::calls::Core;
use super::engine::Row;
use super::log::{Log, ROW_OVERHEAD};
use super::plan::PART_BYTES;
use super::read::{READ_BYTES_MAX, count_within_limits};
use crate::ids::LogId;
use crate::runtime::BoxFuture;
use crate::store::distance::{Prefetch, Residence};
use crate::store::{ReadParams, StoreError};

/// The memory of all downloads. Reading ahead stops at half of it.
const BUFFER_BYTES: u64 = 128 << 20;
/// A reader that has this much must use some of it before it gets more.
const READER_BYTES_MAX: u64 = 56 << 20;
/// With this much late, the link is slow rather than a log, and more downloads would not help.
const LATE_BYTES_MAX: u64 = 6 << 20;
/// The smallest limit of a download.
const DOWNLOAD_BYTES_MIN: u64 = 256 << 10;
/// Added to the size of each download, which bounds their number.
const DOWNLOAD_OVERHEAD: u64 = 16 << 10;
/// How long unused rows are kept, and how long if a response needs their memory.
const IDLE_MAX: Duration = Duration::from_secs(30);
const CONTENDED_IDLE_MAX: Duration = Duration::from_secs(2);
/// How long rows that were read are kept for other consumers at the same offset.
const READ_IDLE_MAX: Duration = Duration::from_millis(50);

type Outcome = Arc<SetOnce<Result<Vec<Row>, StoreError>>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    claim: Uuid,
    log: i64,
    from: i64,
}

fn key(log: &Log, from: i64) -> Key {
    Key {
        claim: log.shard.claim.token,
        log: log.number,
        from,
    }
}

#[derive(Debug)]
struct Download {
    /// The key of its last row, once that is known.
    last: Option<i64>,
    bytes: u64,
    outcome: Outcome,
    /// When it started, ended or was last read.
    used_at: Duration,
    is_read: bool,
}

#[derive(Debug, Default)]
pub(super) struct Downloads {
    all: BTreeMap<Key, Download>,
    bytes: u64,
}

impl Downloads {
    fn find(&mut self, log: &Log, from: i64) -> Option<&mut Download> {
        let mut earlier = self.all.range_mut(key(log, i64::MIN)..=key(log, from));
        Some(
            earlier
                .rfind(|(key, it)| from <= it.last.unwrap_or(key.from))?
                .1,
        )
    }

    /// Discards the downloads that may have rows which a compaction has replaced.
    pub(super) fn invalidate(&mut self, log: &Log, replaced: &RangeInclusive<i64>) {
        let earlier = key(log, i64::MIN)..=key(log, *replaced.end());
        self.all
            .extract_if(earlier, |_, it| {
                it.last.is_none_or(|last| last >= *replaced.start())
            })
            .for_each(drop);
    }

    /// Returns whether a reader that has nothing may start a download. If the memory is full, it
    /// takes the place of the least recently used one.
    fn make_room(&mut self, now: Duration) -> bool {
        while self.bytes >= BUFFER_BYTES {
            let idle = self
                .all
                .iter()
                .filter(|(_, it)| it.outcome.initialized() && now >= it.used_at + READ_IDLE_MAX);
            let oldest = idle.min_by_key(|(_, it)| it.used_at).map(|it| *it.0);
            let Some(evicted) = oldest.and_then(|key| self.all.remove(&key)) else {
                return false;
            };
            self.bytes -= evicted.bytes;
        }
        true
    }

    fn evict(&mut self, now: Duration, idle_max: Duration, read_idle_max: Duration) {
        self.all.retain(|_, it| {
            !it.outcome.initialized()
                || now < it.used_at + if it.is_read { read_idle_max } else { idle_max }
        });
        self.bytes = self.all.values().map(|it| it.bytes).sum();
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.evict(now, IDLE_MAX, READ_IDLE_MAX);
        if self.bytes >= BUFFER_BYTES {
            self.evict(now, CONTENDED_IDLE_MAX, Duration::ZERO);
        } else if self.bytes >= BUFFER_BYTES / 2 {
            self.evict(now, IDLE_MAX, Duration::ZERO);
        }
    }
}

/// A reader's position in a log.
struct Cursor {
    log: Arc<Log>,
    from: i64,
    upto: i64,
    max_bytes: u64,
    /// Whether its downloads extend to the end of a part. Their ends are then known in advance, so
    /// several can run at once even if the engine reads single rows.
    takes_parts: bool,
}

impl Cursor {
    fn is_cold(&self) -> bool {
        self.from < self.upto && self.log.is_cold(self.from)
    }

    /// Moves past the downloads at this position, and returns their size.
    fn skip(&mut self, downloads: &mut Downloads) -> u64 {
        let mut bytes = 0;
        while self.is_cold()
            && let Some(download) = downloads.find(&self.log, self.from)
        {
            self.from = download.last.map_or(self.upto, |last| last + 1);
            bytes += download.bytes;
        }
        bytes
    }
}

fn rows_from(rows: &[Row], from: i64) -> &[Row] {
    &rows[rows.partition_point(|it| it.piece.last < from)..]
}

impl Core {
    pub(super) fn residence(&self, id: LogId, from: i64) -> Residence {
        let Some(log) = self.log(id).ok().filter(|it| it.is_cold(from)) else {
            return Residence::Local;
        };
        match self.downloads.lock().find(&log, from) {
            Some(download) if download.outcome.initialized() => Residence::Downloaded,
            _ => Residence::Remote,
        }
    }

    /// At least one row, if a download has any. A failed download returns its error once.
    pub(super) fn downloaded_rows(
        &self,
        log: &Log,
        params: &ReadParams,
    ) -> Result<Vec<Row>, StoreError> {
        let mut downloads = self.downloads.lock();
        let Some(download) = downloads.find(log, params.from) else {
            return Ok(Vec::new());
        };
        let rows = match download.outcome.get() {
            None => return Ok(Vec::new()),
            Some(Ok(rows)) => rows_from(rows, params.from),
            Some(Err(error)) => {
                (download.last, download.is_read) = (Some(i64::MIN), true);
                return Err(error.clone());
            }
        };
        let count = count_within_limits(rows.iter().map(|it| it.piece), params);
        if count > 0 && !download.is_read {
            download.used_at = self.env.clock.monotonic();
        }
        download.is_read |= count == rows.len();
        Ok(rows.iter().take(count.max(1)).cloned().collect())
    }

    fn start_download(self: &Arc<Self>, downloads: &mut Downloads, cursor: &Cursor) {
        let (core, log, from) = (Arc::clone(self), Arc::clone(&cursor.log), cursor.from);
        let (key, max_bytes) = (key(&log, from), cursor.max_bytes.max(DOWNLOAD_BYTES_MIN));
        let aligned = (self.aligned_span(&log, from, max_bytes))
            .or_else(|| cursor.takes_parts.then(|| log.rest_of_part(from))?);
        let download = Download {
            last: aligned.as_ref().map(|it| *it.keys.end()),
            bytes: DOWNLOAD_OVERHEAD
                + aligned
                    .as_ref()
                    .map_or_else(|| log.estimate(from, max_bytes), |it| it.max_bytes),
            outcome: Arc::default(),
            used_at: self.env.clock.monotonic(),
            is_read: false,
        };
        let span = aligned.or_else(|| log.span_from(from, max_bytes));
        let span = span.unwrap_or_else(|| log.span(from..=from, max_bytes));
        downloads.bytes += download.bytes;
        let outcome = Arc::clone(&download.outcome);
        downloads.all.insert(key, download);
        let task = async move {
            let rows = core.rows(&log, span).await;
            let mut downloads = core.downloads.lock();
            if let Some(download) = downloads.all.get_mut(&key)
                && Arc::ptr_eq(&download.outcome, &outcome)
            {
                let found = rows.as_deref().unwrap_or_default();
                download.last = found.last().map(|it| it.piece.last);
                download.bytes = download
                    .bytes
                    .max(found.iter().map(|it| it.piece.bytes + ROW_OVERHEAD).sum());
                download.used_at = core.env.clock.monotonic();
            }
            drop(outcome.set(rows));
        };
        drop(self.env.runtime.spawn("store-download", Box::pin(task)));
    }

    /// Starts the downloads that fill a response. Returns those to wait for, with their deadlines:
    /// none if the rows in memory fill it.
    fn fill_response(
        self: &Arc<Self>,
        downloads: &mut Downloads,
        cursors: &[Cursor],
        limits: Prefetch,
    ) -> Vec<(Outcome, Duration)> {
        let now = self.env.clock.monotonic();
        let (mut held, mut late, mut is_starved) = (0, 0, true);
        for cursor in cursors {
            let Some(it) = downloads.find(&cursor.log, cursor.from) else {
                continue;
            };
            held += it.bytes;
            is_starved &= !it.outcome.initialized();
            if !it.outcome.initialized() && now > it.used_at + limits.max_wait {
                late += it.bytes;
            }
        }
        let bytes_max = BUFFER_BYTES.min(downloads.bytes + READER_BYTES_MAX.saturating_sub(held));
        let (mut ready, mut loading, mut awaited) = (0, 0, Vec::new());
        for cursor in cursors {
            let Cursor {
                log,
                from,
                max_bytes,
                ..
            } = cursor;
            let has_room = ready + loading < limits.response_bytes;
            if !cursor.is_cold() {
                ready += log.estimate(*from, *max_bytes);
                continue;
            }
            if has_room
                && late < LATE_BYTES_MAX
                && downloads.find(log, *from).is_none()
                && ((std::mem::take(&mut is_starved) && downloads.make_room(now))
                    || downloads.bytes < bytes_max)
            {
                self.start_download(downloads, cursor);
            }
            let Some(download) = downloads.find(log, *from) else {
                continue;
            };
            let deadline = download.used_at + limits.max_wait;
            match download.outcome.get() {
                Some(Ok(rows)) => {
                    ready += rows_from(rows, *from)
                        .iter()
                        .map(|it| it.piece.bytes)
                        .sum::<u64>()
                        .min(*max_bytes);
                }
                None if has_room && now <= deadline => {
                    loading += log.estimate(*from, *max_bytes).min(download.bytes);
                    awaited.push((Arc::clone(&download.outcome), deadline));
                }
                _ => {}
            }
            if ready >= limits.response_bytes {
                return Vec::new();
            }
        }
        awaited
    }

    /// Extends the downloads of all cursors in turn, until they total `bytes`.
    fn read_ahead(self: &Arc<Self>, downloads: &mut Downloads, cursors: Vec<Cursor>, bytes: u64) {
        let cold = cursors.iter().filter(|it| it.is_cold()).count() as u64;
        let takes_parts = bytes >= cold * PART_BYTES;
        let mut cursors: Vec<_> = cursors
            .into_iter()
            .map(|it| Cursor { takes_parts, ..it })
            .map(|mut it| (it.skip(downloads), it))
            .collect();
        let mut total: u64 = cursors.iter().map(|it| it.0).sum();
        // Downloads that start together can share requests.
        if total >= bytes / 4 * 3 {
            return;
        }
        cursors.sort_by_key(|it| it.0);
        let mut queue: VecDeque<_> = cursors.into_iter().map(|it| it.1).collect();
        while total < bytes
            && downloads.bytes < BUFFER_BYTES / 2
            && let Some(mut cursor) = queue.pop_front()
        {
            total += cursor.skip(downloads);
            if cursor.is_cold() {
                self.start_download(downloads, &cursor);
                total += cursor.skip(downloads);
                queue.push_back(cursor);
            }
        }
    }

    pub(super) fn prefetch(
        self: &Arc<Self>,
        reads: &[(LogId, ReadParams)],
        limits: Prefetch,
    ) -> BoxFuture<'_, ()> {
        let cursors = reads.iter().filter_map(|(id, params)| {
            let max_bytes = limits
                .response_bytes
                .min(params.max_bytes.min(READ_BYTES_MAX) as u64);
            let log = self
                .log(*id)
                .ok()
                .filter(|it| it.bounds_for(params.from).is_ok())?;
            Some(Cursor {
                log,
                from: params.from,
                upto: params.upto,
                max_bytes,
                takes_parts: false,
            })
        });
        let (cursors, mut awaited) = (cursors.collect::<Vec<_>>(), Vec::new());
        let clock = &self.env.clock;
        if cursors.iter().any(Cursor::is_cold) {
            let mut downloads = self.downloads.lock();
            downloads.expire(clock.monotonic());
            awaited = self.fill_response(&mut downloads, &cursors, limits);
            self.read_ahead(&mut downloads, cursors, limits.ahead_bytes);
        }
        Box::pin(async move {
            for (outcome, deadline) in awaited {
                tokio::select! {
                    biased;
                    _ = outcome.wait() => {}
                    () = clock.sleep(deadline.saturating_sub(clock.monotonic())) => {}
                }
            }
        })
    }
}
