//! Joins a log's small batches into *runs*, which a Fetch response treats as single batches.
//!
//! A small batch is copied on its way to the socket in any case. Here it is still in the CPU's
//! cache, and everything later is done once for each run instead of once for each batch.

use bytes::BytesMut;

use super::scan::{Found, Wanted};
use crate::record::batch::{BatchHeader, HEADER_LEN};
use crate::store::{FetchedBatch, StoredBatch};

/// A larger batch is sent without a copy.
const BATCH_MAX: usize = 4096;
const RUN_MAX: usize = 64 << 10;

/// The unfinished run of one read.
#[derive(Debug, Default)]
pub(super) struct Run {
    bytes: BytesMut,
    covers_from: i64,
    base_offset: i64,
    last_offset: i64,
}

impl Run {
    /// Whether a batch may be joined. Fetch must still recognize those without records.
    pub(super) fn takes(batch: &[u8]) -> bool {
        (HEADER_LEN + 1..BATCH_MAX).contains(&batch.len())
    }

    /// Adds a batch whose frame covers `offsets`. Returns the run that it could not continue.
    pub(super) fn add(
        &mut self,
        wanted: &Wanted,
        offsets: std::ops::RangeInclusive<i64>,
        base_offset: i64,
        batch: &[u8],
    ) -> Option<Found> {
        let has_room = self.bytes.capacity() - self.bytes.len() >= batch.len();
        let is_next = *offsets.start() == self.last_offset.saturating_add(1);
        let ended = (!has_room || !is_next).then(|| self.end(wanted)).flatten();
        if !has_room {
            self.bytes = BytesMut::with_capacity(wanted.bytes.min(RUN_MAX));
        }
        if self.bytes.is_empty() {
            self.covers_from = *offsets.start();
            self.base_offset = base_offset;
        }
        self.last_offset = *offsets.end();
        self.bytes.extend_from_slice(batch);
        ended
    }

    pub(super) fn end(&mut self, wanted: &Wanted) -> Option<Found> {
        (!self.bytes.is_empty()).then(|| Found {
            read: wanted.read,
            covers_from: self.covers_from,
            base_offset: self.base_offset,
            batch: FetchedBatch::Read(StoredBatch {
                bytes: self.bytes.split().freeze(),
                base_offset: self.base_offset,
                last_offset: self.last_offset,
                // Fetch does not use it.
                append_ms: -1,
            }),
        })
    }
}

/// The batches of a run that fit into `max_bytes`. Unless `is_strict`, the first always does.
pub(super) fn fitting(
    run: FetchedBatch,
    max_bytes: usize,
    is_strict: bool,
) -> Option<FetchedBatch> {
    if run.size() <= max_bytes {
        return Some(run);
    }
    let FetchedBatch::Read(mut run) = run else {
        return (!is_strict).then_some(run);
    };
    let mut len = 0;
    let mut last_offset = run.last_offset;
    while let Some(Ok(header)) = run.bytes.get(len..).map(BatchHeader::read)
        && let Some(end) = header.total_len().map(|it| len + it.max(HEADER_LEN))
        && (end <= max_bytes || len == 0 && !is_strict)
    {
        len = end;
        last_offset = header.last_offset();
    }
    if (1..run.bytes.len()).contains(&len) {
        run.bytes.truncate(len);
        run.last_offset = last_offset;
    } else if is_strict {
        return None;
    }
    Some(FetchedBatch::Read(run))
}
