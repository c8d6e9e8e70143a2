//! Lists a log's offset ranges with their sizes and timestamps, for retention decisions. Each range
//! comes from one entry (extent) of a journal file's index.

use super::reader::{RETRIES_MAX, bounds_for, has_left, index_of, missing_error};
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::extents::{Extent, Location, from_offset};
use crate::backends::journal::shard::Log;
use crate::store::{BatchRange, StoreError};

/// Maximum number of extents copied from the index per lookup.
const EXTENTS_MAX: usize = 1024;

/// Returns ranges from the one that contains offset `from`, until they total `min_bytes`.
pub(crate) async fn batch_ranges(
    files: &JournalFiles,
    log: &Log,
    from: i64,
    min_bytes: u64,
) -> Result<Vec<BatchRange>, StoreError> {
    let bounds = bounds_for(log, from)?;
    let mut list = RangeList {
        ranges: Vec::new(),
        bytes: 0,
        next_offset: from,
    };
    let mut retries = 0;
    while list.next_offset < bounds.end && (list.ranges.is_empty() || list.bytes < min_bytes) {
        let before = list.next_offset;
        let location = log.index.read().locate(list.next_offset, EXTENTS_MAX);
        match &location {
            Some(Location::Active(_, extents)) => list.extend(extents, min_bytes),
            // Only the active file's extents are in the log's index. Load this file's own index.
            Some(Location::Closed(segment)) => {
                let index = match index_of(files, log, segment.file).await {
                    // Retention or a merge removed the file meanwhile; locate the offset again.
                    Err(_) if retries < RETRIES_MAX && has_left(log, location.as_ref()) => {
                        bounds_for(log, from)?;
                        retries += 1;
                        continue;
                    }
                    index => index?.1,
                };
                let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
                list.extend(from_offset(extents, list.next_offset), min_bytes);
            }
            None => {}
        }
        if list.next_offset == before {
            // The log start offset may have advanced meanwhile, which is not corruption.
            bounds_for(log, from)?;
            return Err(missing_error(log, list.next_offset));
        }
    }
    Ok(list.ranges)
}

struct RangeList {
    ranges: Vec<BatchRange>,
    bytes: u64,
    next_offset: i64,
}

impl RangeList {
    fn extend(&mut self, extents: &[Extent], min_bytes: u64) {
        for extent in extents {
            if !self.ranges.is_empty() && self.bytes >= min_bytes {
                return;
            }
            self.ranges.push(BatchRange {
                base: extent.base.max(self.next_offset),
                ..extent.batch_range()
            });
            self.bytes = self.bytes.saturating_add(u64::from(extent.bytes));
            self.next_offset = extent.last.saturating_add(1);
        }
    }
}
