//! Reads a journal file one group commit at a time, and distinguishes a torn tail from corruption.
//! A group commit is a run of checksummed frames. Its last, the commit frame, holds the run's start
//! position in `base` and its frame count in `last_delta`.
//!
//! - If an earlier recovery or the next file's header recorded the data length, the file holds only
//!   complete group commits, so any invalid frame is corruption.
//! - Otherwise invalid frames are a torn tail, unless the commit frame of a *later* group commit
//!   follows. Group commits are synced in order, so everything before that one was once durable.
//! - With `flush.policy=os`, only the initial checkpoints are synced in order. After them, the
//!   first invalid group commit marks the start of the data lost in a power cut.
//!
//! Valid frames are still salvaged from a corrupt group commit. Lost batches show as offset gaps.

use bytes::Bytes;

use super::local_index::CommitRef;
use crate::backends::journal::format::extents::{TRAILER_LEN, footer_position};
use crate::backends::journal::format::file_header::{FILE_HEADER_LEN, Seed};
use crate::backends::journal::format::frame::{self, Check, FRAME_HEADER_LEN, Frame, Kind};
use crate::backends::journal::format::payload::CommitPayload;
use crate::ids::LogId;
use crate::volume::{VolumeError, VolumeFile};

/// Checkpoints, or copies of the catalogue (all logs' metadata), that start a file. Earlier
/// versions wrote one.
pub(crate) const CHECKPOINT_COPIES: usize = 2;
/// Size of the read buffer in bytes.
const BUFFER_BYTES: usize = 1 << 20;
/// Size in bytes of the commit frame that ends a checkpoint: a header and a CRC.
const CHECKPOINT_COMMIT_LEN: u64 = FRAME_HEADER_LEN as u64 + 4;

/// A valid frame and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScannedFrame {
    /// Start position in the file.
    pub(crate) position: u64,
    /// The frame header.
    pub(crate) frame: Frame,
    /// The payload. Empty for a batch, except with [`Scanner::keeping_batches`].
    pub(crate) payload: Bytes,
}

/// A group commit read from a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScannedCommit {
    /// Start position in the file.
    pub(crate) start: u64,
    /// The valid frames, in order.
    pub(crate) frames: Vec<ScannedFrame>,
    /// Append frames with a valid header and a corrupt batch.
    pub(crate) corrupt_batches: Vec<Frame>,
    /// End offsets of the logs it wrote to; `None` if the commit frame is lost.
    pub(crate) end_offsets: Option<Vec<(LogId, i64)>>,
    /// Position of the first corrupt frame, if any.
    pub(crate) corrupt_at: Option<u64>,
}

impl ScannedCommit {
    /// Whether this is a complete, intact checkpoint.
    pub(crate) fn is_checkpoint(&self) -> bool {
        self.has_catalogue() && self.corrupt_at.is_none()
    }

    /// Whether the frames form a complete catalogue: numbered from 0, with none left to follow.
    fn has_catalogue(&self) -> bool {
        let frames = self.frames.iter().map(|scanned| &scanned.frame);
        let whole = frames
            .clone()
            .zip(0_i64..)
            .all(|(frame, index)| frame.kind == Kind::Checkpoint && frame.base == index);
        whole && frames.last().is_some_and(|frame| frame.last_delta == 0)
    }

    /// Whether only checkpoint frames were found.
    pub(crate) fn holds_checkpoints_only(&self) -> bool {
        let mut kinds = self.frames.iter().map(|scanned| scanned.frame.kind);
        self.corrupt_batches.is_empty() && kinds.all(|kind| kind == Kind::Checkpoint)
    }
}

/// How a file ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::struct_field_names, reason = "`data_end` is the clearest name")]
pub(crate) struct ScanEnd {
    /// End position of the last accepted group commit.
    pub(crate) data_end: u64,
    /// Start position of the last accepted group commit; `data_end` if there is none.
    pub(crate) last_commit: u64,
    /// Size of the torn tail in bytes.
    pub(crate) torn_bytes: u64,
    /// Whether the tail has later group commits, so acknowledged but unsynced writes were lost.
    pub(crate) lost_writes: bool,
    /// The commit frame of the last group commit, unless that frame is lost.
    pub(crate) commit_ref: Option<CommitRef>,
}

impl ScanEnd {
    /// Logs the lost writes or torn tail of the file at `path`, if any.
    pub(crate) fn log(&self, path: &str) {
        if self.lost_writes {
            let (at, bytes) = (self.data_end, self.torn_bytes);
            let message =
                "acknowledged writes were lost because flush.policy=os had not synced them";
            tracing::error!(path, at, bytes, "{message}");
        } else if self.torn_bytes > 0 {
            let (at, bytes) = (self.data_end, self.torn_bytes);
            let message =
                "ignoring an incomplete write at the end of the file (crash or truncation)";
            tracing::info!(path, at, bytes, "{message}");
        }
    }
}

/// The result of [`Scanner::next`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// A group commit.
    Commit(ScannedCommit),
    /// The end of the data.
    End(ScanEnd),
}

/// Reads one file.
#[derive(Debug)]
pub(crate) struct Scanner<'a> {
    file: &'a dyn VolumeFile,
    /// The file's own initial CRC value, so that stale frames of another file are invalid.
    seed: Seed,
    /// Where reading stops.
    limit: u64,
    /// Whether `limit` is the file's data length, not just its size.
    limit_is_exact: bool,
    /// Whether to return batch payloads, as slices of the read buffer.
    keep_batches: bool,
    /// Whether group commits after the checkpoints were written without a sync between them.
    unsynced: bool,
    /// Number of group commits read so far.
    commits: usize,
    position: u64,
    last_commit: u64,
    commit_ref: Option<CommitRef>,
    buffer: Bytes,
    buffer_start: u64,
}

impl<'a> Scanner<'a> {
    /// Reads `file` from its first frame up to `limit`. `exact` means that the data ends there.
    pub(crate) fn new(file: &'a dyn VolumeFile, seed: Seed, limit: u64, exact: bool) -> Self {
        Self::from(file, seed, FILE_HEADER_LEN as u64, limit, exact)
    }

    /// Makes the scanner return batch payloads too.
    pub(crate) fn keeping_batches(self) -> Self {
        Self {
            keep_batches: true,
            ..self
        }
    }

    /// Resumes the scan after the given group commit.
    pub(crate) fn resume_after(self, commit_ref: CommitRef) -> Self {
        Self {
            position: commit_ref.end,
            last_commit: commit_ref.end,
            commit_ref: Some(commit_ref),
            commits: CHECKPOINT_COPIES,
            ..self
        }
    }

    /// Sets whether the file was written with `flush.policy=os`, which syncs only the initial
    /// checkpoints in order.
    pub(crate) fn unsynced(self, unsynced: bool) -> Self {
        Self { unsynced, ..self }
    }

    fn from(file: &'a dyn VolumeFile, seed: Seed, position: u64, limit: u64, exact: bool) -> Self {
        Self {
            file,
            seed,
            limit,
            limit_is_exact: exact,
            keep_batches: false,
            unsynced: false,
            commits: 0,
            position,
            last_commit: position,
            commit_ref: None,
            buffer: Bytes::new(),
            buffer_start: 0,
        }
    }

    /// Returns the next group commit, or the end of the data.
    pub(crate) async fn next(&mut self) -> Result<Step, VolumeError> {
        let start = self.position;
        let mut commit = ScannedCommit {
            start,
            frames: Vec::new(),
            corrupt_batches: Vec::new(),
            end_offsets: None,
            corrupt_at: None,
        };
        let mut crc = 0;
        let mut at = start;
        while at < self.limit {
            let Check::Valid(frame, frame_crc) = self.check(at).await? else {
                break;
            };
            match frame.kind {
                Kind::Commit => {
                    let scanned = self.load_frame(at, frame).await?;
                    let Some(end_offsets) =
                        verify_commit(&scanned, start, commit.frames.len(), crc)
                    else {
                        break;
                    };
                    commit.end_offsets = Some(end_offsets);
                    self.position = at + frame.len();
                    self.last_commit = start;
                    self.commits += 1;
                    self.commit_ref = Some(CommitRef {
                        position: at,
                        end: self.position,
                        crc: frame_crc,
                    });
                    return Ok(Step::Commit(commit));
                }
                Kind::Footer => break,
                _ => {
                    crc = crc32c::crc32c_append(crc, &frame_crc.to_be_bytes());
                    commit.frames.push(self.load_frame(at, frame).await?);
                    at += frame.len();
                }
            }
        }
        // No complete group commit starts here. Apply the rules in the module documentation.
        let clean_end =
            commit.frames.is_empty() && (at >= self.limit || self.is_footer(at).await?);
        let synced_in_order = !self.unsynced || self.commits < CHECKPOINT_COPIES;
        let data_follows = !clean_end && (self.limit_is_exact || self.has_later_commit(at).await?);
        if !data_follows || !(self.limit_is_exact || synced_in_order) {
            return Ok(Step::End(self.end(clean_end, data_follows)));
        }
        self.commits += 1;
        commit.corrupt_at = Some(at);
        self.salvage(at, &mut commit).await?;
        if commit.has_catalogue() && self.position == at + CHECKPOINT_COMMIT_LEN {
            // Only the checkpoint's commit frame is lost, and it lists no logs.
            commit.end_offsets = Some(Vec::new());
        }
        self.last_commit = start;
        Ok(Step::Commit(commit))
    }

    fn end(&self, clean: bool, lost_writes: bool) -> ScanEnd {
        ScanEnd {
            lost_writes,
            data_end: self.position,
            last_commit: self.last_commit,
            commit_ref: self
                .commit_ref
                .filter(|commit_ref| commit_ref.end == self.position),
            torn_bytes: if clean {
                0
            } else {
                self.limit.saturating_sub(self.position)
            },
        }
    }

    /// Whether the footer, the index that ends a closed file, starts at `at`.
    async fn is_footer(&mut self, at: u64) -> Result<bool, VolumeError> {
        let check = self.check(at).await?;
        if matches!(check, Check::Valid(frame, _) if frame.kind == Kind::Footer) {
            return Ok(true);
        }
        // A corrupt footer loses no data, and its trailer may still give its start position.
        let trailer = self.limit.saturating_sub(TRAILER_LEN as u64);
        let bytes = self.file.read_at(trailer, TRAILER_LEN).await?;
        Ok(footer_position(&bytes) == Some(at))
    }

    /// Whether the file has the commit frame of a group commit that started after `at`.
    async fn has_later_commit(&mut self, mut at: u64) -> Result<bool, VolumeError> {
        while let Some(scanned) = self.find(at, true).await? {
            if u64::try_from(scanned.frame.base).is_ok_and(|start| start > at) {
                return Ok(true);
            }
            at = scanned.position + 1;
        }
        Ok(false)
    }

    /// Collects the frames of `commit` that survive the corruption at `at`, and moves past it.
    async fn salvage(
        &mut self,
        mut at: u64,
        commit: &mut ScannedCommit,
    ) -> Result<(), VolumeError> {
        loop {
            if at < self.limit
                && let Check::CorruptBatch(frame) = self.check(at).await?
                && at + frame.len() <= self.limit
            {
                commit.corrupt_batches.push(frame);
                at += frame.len();
                continue;
            }
            let Some(scanned) = self.find(at, false).await? else {
                self.position = self.limit;
                return Ok(());
            };
            let end = scanned.position + scanned.frame.len();
            if scanned.frame.kind != Kind::Commit {
                commit.frames.push(scanned);
                at = end;
                continue;
            }
            let commit_start = u64::try_from(scanned.frame.base).unwrap_or(0);
            if commit_start > commit.start {
                // This commit frame belongs to a later group commit, so the current one's is lost.
                commit
                    .frames
                    .retain(|scanned| scanned.position < commit_start);
                self.position = commit_start;
                return Ok(());
            }
            if commit_start == commit.start {
                commit.end_offsets =
                    CommitPayload::decode(&scanned.payload).map(|payload| payload.end_offsets);
                self.position = end;
                return Ok(());
            }
            at = end;
        }
    }

    /// Finds the first valid frame at or after `at`, searching byte by byte.
    async fn find(
        &mut self,
        mut at: u64,
        commits_only: bool,
    ) -> Result<Option<ScannedFrame>, VolumeError> {
        while at + FRAME_HEADER_LEN as u64 <= self.limit {
            let bytes = self.bytes(at, FRAME_HEADER_LEN).await?;
            if bytes.len() < FRAME_HEADER_LEN {
                // The file is truncated.
                break;
            }
            let mut skip = 0;
            for candidate in bytes.windows(FRAME_HEADER_LEN) {
                if Frame::decode(candidate)
                    .is_some_and(|(frame, _)| !commits_only || frame.kind == Kind::Commit)
                {
                    break;
                }
                skip += 1;
            }
            at += skip;
            if at + FRAME_HEADER_LEN as u64 > self.limit {
                break;
            }
            if bytes.len() as u64 - skip < FRAME_HEADER_LEN as u64 {
                continue;
            }
            if let Check::Valid(frame, _) = self.check(at).await? {
                return Ok(Some(self.load_frame(at, frame).await?));
            }
            at += 1;
        }
        Ok(None)
    }

    async fn load_frame(
        &mut self,
        position: u64,
        frame: Frame,
    ) -> Result<ScannedFrame, VolumeError> {
        let payload = match frame.kind {
            Kind::Append if self.keep_batches => {
                let end = FRAME_HEADER_LEN + frame.payload_len as usize;
                let bytes = self.bytes(position, end).await?;
                bytes.slice(FRAME_HEADER_LEN.min(bytes.len())..end.min(bytes.len()))
            }
            Kind::Append | Kind::Footer => Bytes::new(),
            _ => {
                let len = frame.payload_len as usize;
                let bytes = self.bytes(position, FRAME_HEADER_LEN + len).await?;
                // Copy, so that a small payload does not keep the read buffer alive.
                Bytes::copy_from_slice(&bytes[FRAME_HEADER_LEN..FRAME_HEADER_LEN + len])
            }
        };
        Ok(ScannedFrame {
            position,
            frame,
            payload,
        })
    }

    /// Validates the frame at `at`. Reads a whole batch only after the frame's checksum matches.
    async fn check(&mut self, at: u64) -> Result<Check, VolumeError> {
        let header = self.bytes(at, FRAME_HEADER_LEN).await?;
        let Some((frame, crc)) = Frame::decode(&header) else {
            return Ok(Check::Invalid);
        };
        if at + frame.len() > self.limit {
            return Ok(Check::Invalid);
        }
        let covered = FRAME_HEADER_LEN + frame.covered_len();
        let bytes = self.bytes(at, covered).await?;
        if bytes.len() < covered
            || frame::checksum(
                self.seed,
                at,
                &bytes[4..FRAME_HEADER_LEN],
                &bytes[FRAME_HEADER_LEN..covered],
            ) != crc
        {
            return Ok(Check::Invalid);
        }
        if frame.kind != Kind::Append {
            return Ok(Check::Valid(frame, crc));
        }
        let frame_len = FRAME_HEADER_LEN + frame.payload_len as usize;
        let bytes = self.bytes(at, frame_len).await?;
        Ok(frame::check(
            self.seed,
            at,
            &bytes[..bytes.len().min(frame_len)],
        ))
    }

    /// Returns at least `len` bytes from `at`, or fewer at the limit.
    async fn bytes(&mut self, at: u64, len: usize) -> Result<Bytes, VolumeError> {
        let cached = at
            .checked_sub(self.buffer_start)
            .and_then(|skip| usize::try_from(skip).ok())
            .filter(|skip| *skip < self.buffer.len());
        let left = usize::try_from(self.limit.saturating_sub(at)).unwrap_or(usize::MAX);
        if let Some(skip) = cached
            && self.buffer.len() - skip >= len.min(left)
        {
            return Ok(self.buffer.slice(skip..));
        }
        let bytes = self
            .file
            .read_at(at, len.max(BUFFER_BYTES).min(left))
            .await?;
        self.buffer = bytes.clone();
        self.buffer_start = at;
        Ok(bytes)
    }
}

/// The end offsets in `commit_frame`, if it matches the group commit's start, frame count and CRC.
fn verify_commit(
    commit_frame: &ScannedFrame,
    start: u64,
    frames: usize,
    crc: u32,
) -> Option<Vec<(LogId, i64)>> {
    let payload = CommitPayload::decode(&commit_frame.payload)?;
    let valid = u64::try_from(commit_frame.frame.base) == Ok(start)
        && usize::try_from(commit_frame.frame.last_delta) == Ok(frames)
        && payload.crc == crc;
    valid.then_some(payload.end_offsets)
}
