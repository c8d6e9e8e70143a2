//! Decodes a partition's records for the admin API.

use admin_api::Problem;
use admin_api::views::{Record, Scan};
use gateway_formats::batch_status::BatchStatus;
use store_adapter::batch::{BatchHeader, HEADER_LEN};
use store_adapter::compression::{DECOMPRESSED_MAX, decompress};
use store_adapter::records::Records;
use store_adapter::store::StoredBatch;

/// The size of one read of a scan.
pub const READ_BYTES: usize = 256 << 10;

/// Offers a batch to a scan. A `status` of `None` means that its outcome is unknown.
pub fn add_batch(
    scan: &mut Scan,
    batch: &StoredBatch,
    status: Option<BatchStatus>,
) -> Result<(), Problem> {
    decode(scan, batch, status).map_err(|error| {
        let (first, next) = (batch.base_offset, batch.last_offset + 1);
        let reason = format!("failed to decode offset {first}: {error}; try offset {next}");
        Problem::unavailable("Damaged", reason)
    })
}

fn decode(
    scan: &mut Scan,
    batch: &StoredBatch,
    status: Option<BatchStatus>,
) -> Result<(), Box<dyn std::error::Error>> {
    if scan.is_done() {
        return Ok(());
    }
    let header = BatchHeader::read(&batch.bytes)?;
    let template = match status {
        Some(BatchStatus::Marker(commit)) => Record::marker(0, commit),
        Some(BatchStatus::Committed) => Record::new(0, "committed"),
        Some(BatchStatus::Aborted) => Record::new(0, "aborted"),
        Some(BatchStatus::Open) => Record::new(0, "open"),
        None => Record::new(0, "unknown"),
    };
    let (mut body, mut next) = (batch.bytes.slice(HEADER_LEN..), batch.last_offset + 1);
    if scan.wants_batch(header.producer_id.0, &template.status) {
        body = decompress(&header, &body, DECOMPRESSED_MAX)?;
        for record in Records::decompressed(&header, &body)? {
            if scan.is_done() {
                next = scan.remaining.start;
                break;
            }
            let record = record?;
            let offset = batch.base_offset + i64::from(record.offset_delta);
            let contents = if header.is_control() {
                (None, None)
            } else {
                (record.key, record.value)
            };
            let is_whole = scan.is_whole;
            scan.offer(offset, contents, record.headers(), || {
                let mut view = template.clone();
                view.offset = offset;
                view.timestamp_ms = record.timestamp;
                view.transactional = header.is_transactional();
                let has_producer = header.producer_id.0 >= 0;
                view.producer_id = has_producer.then_some(header.producer_id.0);
                view.producer_epoch = has_producer.then_some(header.producer_epoch.0);
                if !header.is_control() {
                    let first = Some(header.base_sequence).filter(|first| first.0 >= 0);
                    view.sequence = first.map(|first| first.plus(record.offset_delta).0);
                    view.keep_contents(is_whole, record.key, record.value, record.headers());
                }
                view
            });
        }
    }
    if scan.is_waiting() {
        return Ok(());
    }
    scan.remaining.start = scan.remaining.start.max(next);
    scan.count_bytes(HEADER_LEN + body.len());
    Ok(())
}
