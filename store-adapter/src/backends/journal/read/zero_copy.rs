//! An open journal file that remembers which large frames (one batch each) were recently verified.
//!
//! Such a batch can be sent straight from the file without being read (zero-copy). It was written
//! in full, or read and CRC-checked, and cannot change under the open handle: each position is
//! written once, and a rewrite creates a new file. A verification expires after a minute, so the
//! next read detects disk corruption (`INV-S4`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::plan::Cursor;
use crate::backends::journal::format::extents::Extent;
use crate::backends::journal::format::frame::{FRAME_HEADER_BYTES, FRAME_HEADER_LEN, Frame, Kind};
use crate::ids::LogId;
use crate::volume::{FileRange, VolumeFile};

/// Minimum batch size for zero-copy, in bytes. Reading and copying a smaller batch costs no more
/// than the system call that would send it.
pub(crate) const ZERO_COPY_BATCH_MIN: usize = 32 * 1024;
/// Minimum total size of consecutive batches for zero-copy, in bytes. Reading less is faster than
/// handing the send to another thread.
const ZERO_COPY_RUN_MIN: usize = 256 * 1024;
/// How long a verification stays valid.
const VERIFIED_TTL: Duration = Duration::from_mins(1);
/// Maximum verified frames per file, at about 80 bytes each. One more clears them all.
const VERIFIED_MAX: usize = 4096;

/// An open file. Its verifications apply only to this handle.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) file: Arc<dyn VolumeFile>,
    /// Keyed by frame position.
    verified_frames: Mutex<BTreeMap<u64, VerifiedFrame>>,
}

/// A record that the frame with offsets `base..=last` of `log` was verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VerifiedFrame {
    pub(crate) log: LogId,
    pub(crate) base: i64,
    pub(crate) last: i64,
    /// Frame length in bytes.
    pub(crate) len: u32,
    /// When the frame was known to be valid.
    pub(crate) verified_at: Duration,
}

impl VerifiedFrame {
    /// The record for a verified frame; `None` unless it is a batch that suits zero-copy.
    pub(crate) fn of(frame: &Frame, verified_at: Duration) -> Option<Self> {
        let large = frame.kind == Kind::Append && frame.payload_len as usize >= ZERO_COPY_BATCH_MIN;
        large.then(|| Self {
            log: frame.log,
            base: frame.base,
            last: frame.last(),
            len: FRAME_HEADER_BYTES.saturating_add(frame.payload_len),
            verified_at,
        })
    }
}

impl OpenFile {
    pub(crate) fn new(file: Arc<dyn VolumeFile>) -> Self {
        let verified_frames = Mutex::default();
        Self {
            file,
            verified_frames,
        }
    }

    /// Records verified frames by position. Does nothing if the file does not support zero-copy.
    pub(crate) fn record_verified(&self, verified: impl IntoIterator<Item = (u64, VerifiedFrame)>) {
        let mut verified = verified.into_iter().peekable();
        if verified.peek().is_none() || self.file.range(0, 0).is_none() {
            return;
        }
        let mut verified_frames = self.verified_frames.lock();
        for (position, frame) in verified {
            if verified_frames.len() >= VERIFIED_MAX {
                verified_frames.clear();
            }
            verified_frames.insert(position, frame);
        }
    }

    /// Forgets all verifications after a failed write or sync, which leaves the content uncertain.
    pub(crate) fn clear_verified(&self) {
        self.verified_frames.lock().clear();
    }

    /// The file range of the batch, if the index entry `extent` covers exactly one frame of `log`,
    /// and that frame was recently verified.
    fn verified_range(&self, log: LogId, extent: &Extent, now: Duration) -> Option<FileRange> {
        if (extent.span as usize) < ZERO_COPY_BATCH_MIN {
            return None;
        }
        let frame = *self.verified_frames.lock().get(&extent.position)?;
        let expected = VerifiedFrame {
            log,
            base: extent.base,
            last: extent.last,
            len: extent.span,
            verified_at: frame.verified_at,
        };
        if frame != expected || now.saturating_sub(frame.verified_at) > VERIFIED_TTL {
            return None;
        }
        let header = FRAME_HEADER_LEN as u64;
        let len = u64::from(extent.span).checked_sub(header)?;
        self.file
            .range(extent.position + header, usize::try_from(len).ok()?)
    }
}

/// Chooses the batches of one pass that are sent from the file.
#[derive(Debug)]
pub(super) struct ZeroCopyRuns<'a> {
    handle: &'a OpenFile,
    /// `None` if the caller needs the bytes.
    now: Option<Duration>,
    /// The logs whose previous batch was chosen.
    in_run: BTreeSet<LogId>,
}

impl<'a> ZeroCopyRuns<'a> {
    pub(super) fn new(handle: &'a OpenFile, now: Option<Duration>) -> Self {
        Self {
            handle,
            now,
            in_run: BTreeSet::new(),
        }
    }

    /// The batch in the first of `extents`, if it continues or starts a run of verified batches.
    pub(super) fn range(
        &mut self,
        log: LogId,
        cursor: &Cursor<'_>,
        extents: &[Extent],
    ) -> Option<FileRange> {
        let now = self.now?;
        let is_in_run = self.in_run.remove(&log);
        let mut ranges = extents.iter().map_while(|extent| {
            let range = self.handle.verified_range(log, extent, now);
            range.filter(|_| extent.last < cursor.upto)
        });
        let first = ranges.next()?;
        let mut bytes = first.len();
        while !is_in_run && bytes < ZERO_COPY_RUN_MIN {
            bytes += ranges.next()?.len();
            if bytes > cursor.max_bytes {
                return None;
            }
        }
        self.in_run.insert(log);
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::volume::{PosixVolume, Volume, VolumePath, block_on};

    const LOG: LogId = LogId {
        topic: Uuid::from_u128(7),
        partition: 3,
    };
    const EXTENT: Extent = Extent {
        position: 128,
        span: 40_064,
        bytes: 40_064,
        base: 5,
        last: 9,
        max_timestamp: 0,
    };

    fn mark() -> VerifiedFrame {
        VerifiedFrame {
            log: LOG,
            base: 5,
            last: 9,
            len: 40_064,
            verified_at: Duration::from_secs(100),
        }
    }

    fn opened(dir: &std::path::Path, name: &str) -> OpenFile {
        let volume = PosixVolume::open(dir).unwrap();
        let path = VolumePath::root().join(name);
        OpenFile::new(block_on(volume.create_new(&path)).unwrap())
    }

    #[test]
    fn mark_covers_one_frame_and_expires_after_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let opened = opened(dir.path(), "a");
        let at = Duration::from_secs;
        assert_eq!(opened.verified_range(LOG, &EXTENT, at(100)), None);
        opened.record_verified([(128, mark())]);
        let range = opened.verified_range(LOG, &EXTENT, at(160)).unwrap();
        assert_eq!(Some(range), opened.file.range(192, 40_000));
        assert_eq!(opened.verified_range(LOG, &EXTENT, at(161)), None);
        let other = LogId {
            partition: 4,
            ..LOG
        };
        assert_eq!(opened.verified_range(other, &EXTENT, at(101)), None);
        for extent in [
            Extent {
                position: 129,
                ..EXTENT
            },
            Extent { base: 4, ..EXTENT },
            Extent { last: 10, ..EXTENT },
            Extent {
                span: 40_128,
                ..EXTENT
            },
        ] {
            assert_eq!(
                opened.verified_range(LOG, &extent, at(101)),
                None,
                "{extent:?}"
            );
        }
    }

    #[test]
    fn marks_are_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let opened = opened(dir.path(), "a");
        let all = 0..3 * VERIFIED_MAX as u64;
        for position in all.clone() {
            opened.record_verified([(position, mark())]);
            assert!(opened.verified_frames.lock().len() <= VERIFIED_MAX);
        }
        opened.record_verified(all.map(|position| (position, mark())));
        assert!(opened.verified_frames.lock().len() <= VERIFIED_MAX);
        opened.clear_verified();
        assert_eq!(opened.verified_frames.lock().len(), 0);
    }
}
