//! Lists a log's offset ranges with their sizes and timestamps, for retention decisions. Each range
//! comes from one entry (extent) of a journal file's index.

use super::reader::{RETRIES_MAX, bounds_for, index_of, is_deleted, missing};
use crate::backends::journal::files::Files;
use crate::backends::journal::format::extents::{Extent, Location, from_offset};
use crate::backends::journal::shard::Log;
use crate::store::{Piece, StoreError};

/// Maximum number of extents copied from the index per lookup.
const EXTENTS_MAX: usize = 1024;

/// Returns ranges from the one that contains offset `from`, until they total `min_bytes`.
pub(crate) async fn pieces(
    files: &Files,
    log: &Log,
    from: i64,
    min_bytes: u64,
) -> Result<Vec<Piece>, StoreError> {
    let bounds = bounds_for(log, from)?;
    let mut list = PieceList {
        pieces: Vec::new(),
        bytes: 0,
        next: from,
    };
    let mut retries = 0;
    while list.next < bounds.end && (list.pieces.is_empty() || list.bytes < min_bytes) {
        let before = list.next;
        let location = log.index.read().locate(list.next, EXTENTS_MAX);
        match &location {
            Some(Location::Active(_, extents)) => list.extend(extents, min_bytes),
            Some(Location::Sealed(segment)) => {
                let index = match index_of(files, segment.file).await {
                    // Retention or a merge removed the file meanwhile; locate the offset again.
                    Err(_) if retries < RETRIES_MAX && is_deleted(files, location.as_ref()) => {
                        bounds_for(log, from)?;
                        retries += 1;
                        continue;
                    }
                    index => index?.1,
                };
                let extents = index.logs.get(&log.id).map_or(&[][..], Vec::as_slice);
                list.extend(from_offset(extents, list.next), min_bytes);
            }
            None => {}
        }
        if list.next == before {
            // The log start offset may have advanced meanwhile, which is not corruption.
            bounds_for(log, from)?;
            return Err(missing(log, list.next));
        }
    }
    Ok(list.pieces)
}

struct PieceList {
    pieces: Vec<Piece>,
    bytes: u64,
    next: i64,
}

impl PieceList {
    fn extend(&mut self, extents: &[Extent], min_bytes: u64) {
        for extent in extents {
            if !self.pieces.is_empty() && self.bytes >= min_bytes {
                return;
            }
            self.pieces.push(Piece {
                base: extent.base.max(self.next),
                ..extent.piece()
            });
            self.bytes = self.bytes.saturating_add(u64::from(extent.bytes));
            self.next = extent.last.saturating_add(1);
        }
    }
}
