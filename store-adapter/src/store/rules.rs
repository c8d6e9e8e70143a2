//! Validates appends and trims against a log's leader epoch and offsets.

use super::{Bounds, Op, StoreError};
use crate::ids::LeaderEpoch;

impl Op {
    /// Validates the operation and updates `bounds`. `acquired` is the log's acquired leader epoch.
    pub(crate) fn apply(
        &self,
        acquired: Option<LeaderEpoch>,
        bounds: &mut Bounds,
        max_append: usize,
    ) -> Result<(), StoreError> {
        let Bounds { start, end } = *bounds;
        match self {
            Self::Append(it) if acquired != Some(it.epoch) => return Err(StoreError::Fenced),
            Self::Trim { epoch, .. } if acquired != Some(*epoch) => return Err(StoreError::Fenced),
            Self::Append(append) => {
                let header = append.batch.header();
                if append.batch.total_len() > max_append {
                    return Err(StoreError::TooLarge { max: max_append });
                }
                if append.expect_end != end {
                    return Err(StoreError::EndMismatch { end });
                }
                if header.base_offset != end || header.last_offset_delta < 0 {
                    return Err(StoreError::Unsupported(
                        "a batch whose offsets do not continue from the log end offset",
                    ));
                }
                bounds.end = header.last_offset().saturating_add(1);
            }
            Self::Trim { start: new, .. } if *new > end => {
                return Err(StoreError::OutOfRange { start, end });
            }
            Self::Trim { start: new, .. } => bounds.start = start.max(*new),
        }
        Ok(())
    }
}
