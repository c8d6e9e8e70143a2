//! Decodes a partition's records for the admin API.

use std::ops::Range;

use admin_api::Problem;
use admin_api::views::Record;
use store_adapter::batch::{BatchHeader, HEADER_LEN};
use store_adapter::compression::{DECOMPRESSED_MAX, decompress};
use store_adapter::records::Records;
use store_adapter::store::StoredBatch;

use crate::partition::{BatchStatus, Partition, ReadError};

const READ_BYTES: usize = 256 << 10;
/// A page ends early after this many decompressed bytes.
const PAGE_BYTES_MAX: usize = 32 << 20;

struct Page {
    records: Vec<Record>,
    limit: usize,
    /// The offsets that are still wanted.
    remaining: Range<i64>,
    bytes: usize,
}

impl Page {
    fn is_done(&self) -> bool {
        self.records.len() >= self.limit
            || self.remaining.is_empty()
            || self.bytes >= PAGE_BYTES_MAX
    }

    fn add(
        &mut self,
        batch: &StoredBatch,
        status: BatchStatus,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let header = BatchHeader::read(&batch.bytes)?;
        let decompressed = decompress(&header, &batch.bytes.slice(HEADER_LEN..), DECOMPRESSED_MAX)?;
        for record in Records::decompressed(&header, &decompressed)? {
            let record = record?;
            let offset = batch.base_offset + i64::from(record.offset_delta);
            if self.is_done() {
                return Ok(());
            }
            if !self.remaining.contains(&offset) {
                continue;
            }
            self.remaining.start = offset + 1;
            let mut view = match status {
                BatchStatus::Marker(commit) => Record::marker(offset, commit),
                BatchStatus::Committed => Record::new(offset, "committed"),
                BatchStatus::Aborted => Record::new(offset, "aborted"),
                BatchStatus::Open => Record::new(offset, "open"),
            };
            view.timestamp_ms = record.timestamp;
            view.transactional = header.is_transactional();
            let has_producer = header.producer_id.0 >= 0;
            view.producer_id = has_producer.then_some(header.producer_id.0);
            view.producer_epoch = has_producer.then_some(header.producer_epoch.0);
            if !header.is_control() {
                let first = Some(header.base_sequence).filter(|first| first.0 >= 0);
                view.sequence = first.map(|first| first.plus(record.offset_delta).0);
                view.set_contents(record.key, record.value, record.headers());
            }
            self.records.push(view);
        }
        self.remaining.start = self.remaining.start.max(batch.last_offset + 1);
        self.bytes += HEADER_LEN + decompressed.len();
        Ok(())
    }

    fn add_all(mut self, batches: &[(StoredBatch, BatchStatus)]) -> Result<Self, Problem> {
        if batches.is_empty() {
            self.remaining.start = self.remaining.end;
        }
        for (batch, status) in batches {
            if self.is_done() {
                break;
            }
            self.add(batch, *status).map_err(|error| {
                let (first, next) = (batch.base_offset, batch.last_offset + 1);
                let reason = format!("failed to decode offset {first}: {error}; try offset {next}");
                Problem::unavailable("Damaged", reason)
            })?;
        }
        Ok(self)
    }
}

/// Up to `limit` records, and the offset to continue from.
pub(super) async fn read(
    partition: &Partition,
    offsets: Range<i64>,
    limit: usize,
) -> Result<(Vec<Record>, i64), Problem> {
    let mut page = Page {
        records: Vec::new(),
        limit,
        remaining: offsets,
        bytes: 0,
    };
    while !page.is_done() {
        let read = partition.read_with_status(page.remaining.start, page.remaining.end, READ_BYTES);
        let batches = read.await.map_err(|error| match error {
            ReadError::OffsetOutOfRange => {
                Problem::retry_later("the records were deleted meanwhile")
            }
            error => Problem::retry_later(format!("failed to read the partition: {error}")),
        })?;
        let added = partition.run_blocking(move || page.add_all(&batches)).await;
        page = added.ok_or_else(|| Problem::retry_later("failed to start a thread"))??;
    }
    Ok((page.records, page.remaining.start))
}
