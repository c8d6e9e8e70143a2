//! Validates appends and trims (advances of the log start offset) against a log's leader epoch and
//! offsets. Stores share this code, so that they reject a write with the same error.

use super::{Bounds, Op, StoreError};
use crate::ids::LeaderEpoch;

impl Op {
    /// Validates the operation and updates `bounds`. `log_epoch` is the log's current leader epoch,
    /// or `None` if no leader has acquired it.
    pub(crate) fn apply(
        &self,
        log_epoch: Option<LeaderEpoch>,
        bounds: &mut Bounds,
        max_append: usize,
    ) -> Result<(), StoreError> {
        let Bounds { start, end } = *bounds;
        match self {
            Self::Append(append) if log_epoch != Some(append.epoch) => {
                return Err(StoreError::Fenced);
            }
            Self::Trim { epoch, .. } if log_epoch != Some(*epoch) => {
                return Err(StoreError::Fenced);
            }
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
