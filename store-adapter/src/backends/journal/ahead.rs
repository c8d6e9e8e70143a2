//! Reads ahead of a reader whose log lies scattered between others.
//!
//! The system reads ahead of who goes through a file from one byte to the next. Who takes a batch
//! here and a batch there would wait for the disk once for each, so the disk is asked for all of
//! them at once: for those of this read, and for those of the next.

use std::ops::Range;

use super::extents::Extent;
use super::reader::GAP_MAX;
use super::walk::Taken;
use crate::volume::VolumeFile;

/// Most bytes of a file that are asked for at once.
const BYTES_MAX: u64 = 8 << 20;
/// Most extents that are.
const EXTENTS_MAX: usize = 256;

/// Asks for what comes next of `extents`, unless that was done for this read.
pub(super) fn read_ahead(file: &dyn VolumeFile, extents: &[Extent], taken: &mut Taken) {
    if taken.next < taken.ahead {
        return;
    }
    let wanted = (taken.max_bytes as u64).saturating_mul(2);
    let parts;
    (parts, taken.ahead) = scattered(extents, wanted);
    for part in parts {
        let len = usize::try_from(part.end - part.start).unwrap_or(0);
        if let Some(range) = file.range(part.start, len) {
            range.read_ahead();
        }
    }
}

/// The parts of the file that hold the first `wanted` bytes of `extents`, none if they lie in one;
/// and the offset behind them.
fn scattered(extents: &[Extent], wanted: u64) -> (Vec<Range<u64>>, i64) {
    let mut parts: Vec<Range<u64>> = Vec::new();
    let (mut own, mut all, mut behind) = (0, 0, 0);
    for extent in extents.iter().take(EXTENTS_MAX) {
        if own >= wanted || all >= BYTES_MAX {
            break;
        }
        let more = parts
            .last_mut()
            .and_then(|part| extent.widen(part, GAP_MAX));
        all += more.unwrap_or_else(|| {
            parts.push(extent.position..extent.end());
            u64::from(extent.span)
        });
        own += u64::from(extent.bytes);
        behind = extent.last.saturating_add(1);
    }
    if parts.len() == 1 {
        parts.clear();
    }
    (parts, behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every(step: u32, span: u32) -> Vec<Extent> {
        let extent = |n: u32| Extent {
            position: u64::from(n) * u64::from(step),
            span,
            bytes: span,
            base: n.into(),
            last: n.into(),
            max_timestamp: 0,
        };
        (0..1_000).map(extent).collect()
    }

    #[test]
    fn what_is_scattered_is_asked_for_within_bounds() {
        let parts = vec![0..100, 500_000..500_100, 1_000_000..1_000_100];
        assert_eq!(scattered(&every(500_000, 100), 250), (parts, 3));
        assert_eq!(scattered(&every(200, 100), 250), (Vec::new(), 3));
        assert_eq!(scattered(&every(500_000, 100), u64::MAX).0.len(), 256);
        assert_eq!(scattered(&every(4 << 20, 1 << 20), u64::MAX).0.len(), 8);
    }
}
