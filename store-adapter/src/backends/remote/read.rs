//! Reads a log that is stored on a server: from the cache of recent batches, or else through the
//! server's engine. Each batch is a [`Row`], whose `piece` is its offset range and whose key is its
//! last offset. A query selects a *span* of keys. A sparse in-memory index of *parts*, each a range
//! of consecutive rows, bounds every span.

use super::log::Log;
use super::{Core, Row, RowSpan};
use crate::ids::LogId;
use crate::record::batch::{Batch, BatchHeader};
use crate::store::registry::RegistryEntry as _;
use crate::store::{BatchRange, ReadParams, StoreError, StoredBatch};

/// Maximum bytes that one read returns, unless its first batch is larger.
pub(super) const READ_BYTES_MAX: usize = 16 << 20;
/// A read of this size is probably one of a series. It ends early rather than download rows twice.
const SCAN_BYTES_MIN: u64 = 1 << 20;

/// Checks that batch ranges cover a log contiguously from `from` on. A gap means that the log was
/// trimmed concurrently, possibly by a newer owner, or that the server has lost rows.
pub(super) fn check_contiguous(
    log: &Log,
    from: i64,
    ranges: impl Iterator<Item = BatchRange>,
) -> Result<(), StoreError> {
    // Fails with `OutOfRange` if the log no longer contains `from`.
    log.bounds_for(from)?;
    let mut next = from;
    let covers = |it: BatchRange| it.base <= std::mem::replace(&mut next, it.last + 1);
    if ranges.into_iter().all(covers) && next > from {
        return Ok(());
    }
    let id = log.id();
    Err(StoreError::Unavailable(format!(
        "log {id}: batches are missing after offset {from}"
    )))
}

impl Row {
    pub(super) fn header(&self, id: LogId, checks_crc: bool) -> Result<BatchHeader, StoreError> {
        let header = if checks_crc {
            Batch::parse(self.bytes.clone()).map(|it| *it.header()).ok()
        } else {
            BatchHeader::read(&self.bytes).ok()
        };
        let last = self.piece.last;
        let header = header.filter(|it| it.last_offset() == last);
        header.ok_or_else(|| StoreError::Corrupt {
            path: format!("log {id}"),
            why: format!("the batch that ends at offset {last} is corrupt"),
        })
    }

    pub(super) fn into_batch(self, header: &BatchHeader) -> StoredBatch {
        StoredBatch {
            bytes: self.bytes,
            base_offset: header.base_offset,
            last_offset: self.piece.last,
            append_ms: self.append_ms,
        }
    }
}

/// How many of these batch ranges a read returns.
pub(super) fn count_within_limits(
    ranges: impl Iterator<Item = BatchRange>,
    params: &ReadParams,
) -> usize {
    let (mut bytes, max) = (0, params.max_bytes.min(READ_BYTES_MAX) as u64);
    let fits = ranges.take_while(|range| {
        // Unless `within` makes the limit hard, the first batch is returned whatever its size.
        let is_forced = bytes == 0 && !params.within;
        bytes += range.bytes;
        range.base < params.upto && (is_forced || bytes <= max)
    });
    fits.count()
}

impl Core {
    async fn ranges_in(&self, log: &Log, span: RowSpan) -> Result<Vec<BatchRange>, StoreError> {
        let from = *span.keys.start();
        let ranges = self.locate(span).await?;
        check_contiguous(log, from, ranges.iter().copied()).map(|()| ranges)
    }

    /// Fetches a span's rows. Empty if no row ends in the span, or none fits the size limit.
    pub(super) async fn rows(&self, log: &Log, span: RowSpan) -> Result<Vec<Row>, StoreError> {
        let from = *span.keys.start();
        let mut rows = self.fetch(span).await?;
        if let Some(first) = rows.first() {
            check_contiguous(log, from, std::iter::once(first.piece))?;
        }
        // The next read reports a gap.
        let gap = (rows.windows(2)).position(|it| it[1].piece.base > it[0].piece.last + 1);
        rows.truncate(gap.map_or(usize::MAX, |it| it + 1));
        Ok(rows)
    }

    /// The span of the engine's [`Extent`](super::Extent) at `from`, if it has extents.
    pub(super) fn aligned_span(&self, log: &Log, from: i64, max_bytes: u64) -> Option<RowSpan> {
        if let Some(span) = log.archived_span(from, max_bytes) {
            return Some(span);
        }
        let last = log.bounds().end - 1;
        let extent = self.engine.extent(&log.span(from..=last, max_bytes))?;
        Some(log.span(from..=last.min(extent.last), extent.bytes))
    }

    async fn fetch_from(
        &self,
        log: &Log,
        from: i64,
        (max_bytes, is_hard_limit): (u64, bool),
    ) -> Result<Vec<Row>, StoreError> {
        let mut tried_keys = None;
        // Compaction may remove every row of a span, and then merges its parts with later ones.
        let aligned = || {
            self.aligned_span(log, from, max_bytes)
                .filter(|_| max_bytes >= SCAN_BYTES_MIN)
        };
        while let Some(span) = aligned().or_else(|| log.span_from(from, max_bytes))
            && tried_keys.replace(span.keys.clone()).as_ref() != Some(&span.keys)
        {
            let rows = self
                .rows(
                    log,
                    RowSpan {
                        within: is_hard_limit,
                        ..span
                    },
                )
                .await?;
            if is_hard_limit || !rows.is_empty() {
                return Ok(rows);
            }
        }
        check_contiguous(log, from, std::iter::empty()).map(|()| Vec::new())
    }

    pub(super) fn note_failure(&self, id: LogId, from: i64, error: &StoreError) {
        if matches!(
            error,
            StoreError::Corrupt { .. } | StoreError::Unavailable(_)
        ) {
            self.failed_reads.lock().insert(id, from);
        }
    }

    pub(super) async fn read(
        &self,
        id: LogId,
        params: ReadParams,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        let batches = self.read_batches(id, params).await;
        batches.inspect_err(|error| self.note_failure(id, params.from, error))
    }

    async fn read_batches(
        &self,
        id: LogId,
        params: ReadParams,
    ) -> Result<Vec<StoredBatch>, StoreError> {
        let (log, from, is_hard_limit) = (self.log(id)?, params.from, params.within);
        let bytes = params.max_bytes.min(READ_BYTES_MAX) as u64;
        if from >= log.bounds_for(from)?.end.min(params.upto) {
            return Ok(Vec::new());
        }
        let mut rows = log.cached_rows(from, bytes).unwrap_or_default();
        let is_fetched = rows.is_empty();
        if is_fetched {
            rows = self.downloaded_rows(&log, &params)?;
        }
        if rows.is_empty() {
            rows = self
                .fetch_from(&log, from, (bytes.max(1), is_hard_limit))
                .await?;
        }
        rows.truncate(count_within_limits(rows.iter().map(|it| it.piece), &params));
        let mut batches = Vec::with_capacity(rows.len());
        for row in rows {
            // Only rows from the server need a CRC check. Batches before a corrupt one are
            // returned.
            match row.header(id, is_fetched) {
                Ok(header) if header.base_offset < params.upto => {
                    batches.push(row.into_batch(&header));
                }
                Err(error) if batches.is_empty() => return Err(error),
                _ => break,
            }
        }
        Ok(batches)
    }

    /// Asks the server only about the first part. Each later part is one range.
    pub(super) async fn batch_ranges(
        &self,
        id: LogId,
        from: i64,
        min_bytes: u64,
    ) -> Result<Vec<BatchRange>, StoreError> {
        let log = self.log(id)?;
        log.bounds_for(from)?;
        let Some(first) = log.parts(from, |_, _| false).pop() else {
            return Ok(Vec::new());
        };
        let parts = log.parts(from, |taken, _| {
            taken < min_bytes.saturating_add(first.bytes)
        });
        let last = parts.first().unwrap_or(&first).last;
        let max_bytes = if min_bytes <= 1 { 1 } else { u64::MAX };
        let ranges = self
            .ranges_in(&log, log.span(from..=last, max_bytes))
            .await?;
        let mut bytes = 0;
        let ranges = ranges
            .into_iter()
            .chain(parts.into_iter().skip(1))
            .take_while(|range| {
                bytes += range.bytes;
                bytes - range.bytes < min_bytes.max(1)
            });
        Ok(ranges
            .map(|range| BatchRange {
                base: range.base.max(from),
                ..range
            })
            .collect())
    }

    pub(super) async fn find_time(
        &self,
        id: LogId,
        mut from: i64,
        timestamp_ms: i64,
    ) -> Result<Option<StoredBatch>, StoreError> {
        let log = self.log(id)?;
        loop {
            from = from.max(log.bounds().start);
            let Some(part) = log.first_part_by_time(from, timestamp_ms) else {
                return Ok(None);
            };
            from = from.max(part.base);
            match self
                .find_in(&log, log.span(from..=part.last, u64::MAX), timestamp_ms)
                .await
            {
                Ok(Ok(batch)) => return Ok(Some(batch)),
                Ok(Err(next)) => from = next,
                // The log was trimmed concurrently; retry.
                Err(StoreError::OutOfRange { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The span's first batch with a timestamp of at least `timestamp_ms`, or else the next offset.
    async fn find_in(
        &self,
        log: &Log,
        span: RowSpan,
        timestamp_ms: i64,
    ) -> Result<Result<StoredBatch, i64>, StoreError> {
        let (from, next) = (*span.keys.start(), span.keys.end() + 1);
        let ranges = self.ranges_in(log, span).await?;
        for range in ranges.iter().filter(|it| it.max_timestamp >= timestamp_ms) {
            for row in self
                .rows(
                    log,
                    log.span(range.base.max(from)..=range.last, range.bytes),
                )
                .await?
            {
                let header = row.header(log.id(), true)?;
                if header.has_timestamp_from(timestamp_ms) {
                    return Ok(Ok(row.into_batch(&header)));
                }
            }
        }
        Ok(Err(next))
    }
}
