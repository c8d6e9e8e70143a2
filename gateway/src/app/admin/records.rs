//! Reads a partition's records for the admin API.

use admin_api::Problem;
use admin_api::views::Scan;
use gateway_inspector::shared::records::{READ_BYTES, add_batch};

use crate::partition::{Partition, ReadError};

pub(super) fn read_problem(error: ReadError) -> Problem {
    match error {
        ReadError::OffsetOutOfRange => Problem::retry_later("the records were deleted meanwhile"),
        error => Problem::retry_later(format!("failed to read the partition: {error}")),
    }
}

pub(super) async fn read(partition: &Partition, mut scan: Scan) -> Result<Scan, Problem> {
    while !scan.is_done() {
        let (offsets, bytes) = (&scan.remaining, scan.max_bytes.min(READ_BYTES));
        let read = partition.read_with_status(offsets.start, offsets.end, bytes);
        let batches = read.await.map_err(read_problem)?;
        if batches.is_empty() {
            scan.remaining.start = scan.remaining.end;
        }
        let add_all = move || {
            let add = |(batch, status): &(_, _)| add_batch(&mut scan, batch, Some(*status));
            batches.iter().try_for_each(add).map(|()| scan)
        };
        let added = partition.run_blocking(add_all).await;
        scan = added.ok_or_else(|| Problem::retry_later("failed to start a thread"))??;
    }
    Ok(scan)
}
