//! The names and contents of the S3 store's objects. `docs/s3.md` describes this format.
//!
//! A shard (a set of logs with one owner) has four kinds. A *commit* holds batches, called rows,
//! followed by a JSON [`Index`]. A *claim* is an index that records a new owner, and a *checkpoint*
//! is an index of the whole shard. A *segment* holds rows that were copied from older objects.

use bytes::{Buf as _, BufMut as _, Bytes};
use serde::{Deserialize, Serialize, Serializer};
use uuid::Uuid;

use crate::ids::{LeaderEpoch, LogId};
use crate::record::batch::BatchHeader;
use crate::remote::{LogMetadata, Row};
use crate::store::{BatchRange, Bounds, StoreError};

/// The format of a new store, and that of one which may have incremental checkpoints.
pub(super) const FIRST_FORMAT: i32 = 1;
pub(super) const FORMAT: i32 = 2;
/// The index of an incremental checkpoint is wrapped in this field, so that a reader of format 1
/// fails instead of taking it for the whole shard.
const INCREMENT: &[u8] = br#"{"increment":"#;
/// Maximum size of a run, unless its first row is larger.
const RUN_BYTES: usize = 1 << 20;
/// Five 64-bit numbers: the four of the row's offset range (`Row::piece`), and its append time.
const ROW_HEADER_LEN: usize = 40;
/// The size of the trailer, which holds the length and the checksum of the JSON index before it.
pub(super) const TRAILER_LEN: usize = 8;

/// `format.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Identity {
    pub(super) version: i32,
    #[serde(default)]
    pub(super) cluster_id: String,
}

/// Identifies an object of a shard. Claims and group commits are numbered in one sequence, and each
/// has its number and 0. A segment or checkpoint has the number at which it was begun, and a
/// counter from 1.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(super) struct ObjectId(pub(super) u64, pub(super) u64);

impl ObjectId {
    pub(super) fn name(self) -> String {
        match self {
            Self(sequence, 0) => format!("{sequence:020}"),
            Self(sequence, counter) => format!("{sequence:020}-{counter}"),
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (sequence, counter) = name.split_once('-').unwrap_or((name, "0"));
        Some(Self(sequence.parse().ok()?, counter.parse().ok()?)).filter(|id| id.name() == name)
    }

    /// Whether this is a claim or a commit, which are stored under `log/`.
    pub(super) fn is_log_entry(self) -> bool {
        self.1 == 0
    }
}

/// Consecutive rows of a log within an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) struct Run {
    /// Only the rows whose last offsets are from `first` to `last` are live.
    pub(super) first: i64,
    pub(super) last: i64,
    /// The total size of its batches, or 0 once compaction has replaced some of them.
    pub(super) bytes: u64,
    pub(super) object: ObjectId,
    /// The byte offset in the object.
    pub(super) at: u64,
    pub(super) len: u64,
    pub(super) crc: u32,
    #[serde(skip)]
    pub(super) summary: Summary,
    /// See [`Log::generation`].
    #[serde(skip)]
    pub(super) generation: u32,
}

/// What a search needs to know to skip a run. Release 0.2 neither writes nor keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(i64, Option<i32>)", into = "(i64, Option<i32>)")]
pub(super) struct Summary {
    /// No row has a larger timestamp.
    pub(super) max_timestamp: i64,
    /// The leader epoch of the last live row, if it is known.
    pub(super) last_epoch: Option<i32>,
}

impl Default for Summary {
    fn default() -> Self {
        (i64::MAX, None).into()
    }
}

impl From<(i64, Option<i32>)> for Summary {
    fn from((max_timestamp, last_epoch): (i64, Option<i32>)) -> Self {
        Self {
            max_timestamp,
            last_epoch,
        }
    }
}

impl From<Summary> for (i64, Option<i32>) {
    fn from(summary: Summary) -> Self {
        (summary.max_timestamp, summary.last_epoch)
    }
}

/// A run is serialized as an array to save space, because a checkpoint has many.
impl Serialize for Run {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (
            self.first,
            self.last,
            self.bytes,
            self.object,
            self.at,
            self.len,
            self.crc,
        )
            .serialize(serializer)
    }
}

/// Appends rows to the data of an object.
pub(super) fn write_runs(object: ObjectId, data: &mut Vec<u8>, mut rows: &[Row]) -> Vec<Run> {
    let mut runs = Vec::new();
    while let Some(first) = rows.first() {
        let (start, mut last, mut bytes) = (data.len(), 0, 0);
        let mut summary = Summary::from((i64::MIN, None));
        while let Some((row, rest)) = rows.split_first()
            && (data.len() == start
                || data.len() - start + ROW_HEADER_LEN + row.bytes.len() <= RUN_BYTES)
        {
            let BatchRange {
                base,
                max_timestamp,
                ..
            } = row.piece;
            (rows, last, bytes) = (rest, row.piece.last, bytes + row.piece.bytes);
            for number in [base, last, max_timestamp, row.append_ms] {
                data.put_i64(number);
            }
            data.put_u64(row.piece.bytes);
            data.put_slice(&row.bytes);
            summary.max_timestamp = summary.max_timestamp.max(max_timestamp);
            summary.last_epoch = BatchHeader::read(&row.bytes).ok().map(|it| it.leader_epoch);
        }
        runs.push(Run {
            first: first.piece.last,
            last,
            bytes,
            object,
            at: start as u64,
            len: (data.len() - start) as u64,
            crc: crc32c::crc32c(&data[start..]),
            summary,
            generation: 0,
        });
    }
    runs
}

/// A buffer with capacity for these rows and a small index.
pub(super) fn buffer_for<'a>(rows: impl Iterator<Item = &'a Row>) -> Vec<u8> {
    Vec::with_capacity(
        rows.map(|row| ROW_HEADER_LEN + row.bytes.len())
            .sum::<usize>()
            + (16 << 10),
    )
}

/// Decodes the run's live rows; `None` if the bytes are corrupt.
pub(super) fn read_run(run: &Run, mut data: Bytes) -> Option<Vec<Row>> {
    if crc32c::crc32c(&data) != run.crc {
        return None;
    }
    let mut rows = Vec::new();
    while data.len() >= ROW_HEADER_LEN {
        let [base, last, max_timestamp, append_ms] = [(); 4].map(|()| data.get_i64());
        let bytes = data.get_u64();
        let batch = data.split_to(usize::try_from(bytes).ok().filter(|it| *it <= data.len())?);
        if (run.first..=run.last).contains(&last) {
            rows.push(Row::new(
                BatchRange {
                    base,
                    last,
                    bytes,
                    max_timestamp,
                },
                append_ms,
                batch,
            ));
        }
    }
    Some(rows)
}

/// A summary of consecutive rows: first offset, last offset, bytes and largest timestamp.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(from = "(i64, i64, u64, i64)", into = "(i64, i64, u64, i64)")]
pub(super) struct Part {
    pub(super) range: BatchRange,
    /// See [`Log::generation`].
    pub(super) generation: u32,
}

impl From<(i64, i64, u64, i64)> for Part {
    fn from((base, last, bytes, max_timestamp): (i64, i64, u64, i64)) -> Self {
        (&BatchRange {
            base,
            last,
            bytes,
            max_timestamp,
        })
            .into()
    }
}

impl From<Part> for (i64, i64, u64, i64) {
    fn from(Part { range, .. }: Part) -> Self {
        (range.base, range.last, range.bytes, range.max_timestamp)
    }
}

impl From<&BatchRange> for Part {
    fn from(range: &BatchRange) -> Self {
        Self {
            range: *range,
            generation: 0,
        }
    }
}

/// A log in a checkpoint, or its change in a group commit.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Log {
    pub(super) number: i64,
    topic_id: Uuid,
    partition: u32,
    topic: String,
    epoch: Option<u32>,
    last_epoch: Option<u32>,
    pub(super) start: i64,
    end: i64,
    pub(super) deleted: bool,
    /// The first and last offsets whose rows a compaction replaces.
    pub(super) cleared: Option<(i64, i64)>,
    pub(super) parts: Vec<Part>,
    pub(super) runs: Vec<Run>,
    /// Those of `runs`, only while the index is encoded or decoded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    summaries: Vec<Summary>,
    /// In an incremental checkpoint: the first and last keys of each series of earlier entries
    /// that remains. A part's key is its first offset, and a run's its last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) kept_parts: Vec<(i64, i64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) kept_runs: Vec<(i64, i64)>,
    /// The number, in this process, of the first checkpoint that includes its last change.
    #[serde(skip)]
    pub(super) generation: u32,
}

impl Log {
    pub(super) fn new(metadata: &LogMetadata) -> Self {
        Self {
            number: metadata.number,
            topic_id: metadata.id.topic,
            partition: metadata.id.partition,
            topic: metadata.name.clone(),
            epoch: metadata.epoch.map(|it| it.0),
            last_epoch: metadata.last_epoch.map(|it| it.0),
            start: metadata.bounds.start,
            end: metadata.bounds.end,
            deleted: metadata.is_deleted,
            cleared: None,
            parts: Vec::new(),
            runs: Vec::new(),
            summaries: Vec::new(),
            kept_parts: Vec::new(),
            kept_runs: Vec::new(),
            generation: 0,
        }
    }

    pub(super) fn set_generation(&mut self, generation: u32) {
        self.generation = generation;
        for part in &mut self.parts {
            part.generation = generation;
        }
        for run in &mut self.runs {
            run.generation = generation;
        }
    }

    pub(super) fn summary(&self) -> (LogMetadata, Vec<BatchRange>) {
        (
            self.metadata(),
            self.parts.iter().map(|it| it.range).collect(),
        )
    }

    pub(super) fn metadata(&self) -> LogMetadata {
        let (topic, partition, start, end) = (self.topic_id, self.partition, self.start, self.end);
        LogMetadata {
            epoch: self.epoch.map(LeaderEpoch),
            last_epoch: self.last_epoch.map(LeaderEpoch),
            bounds: Bounds { start, end },
            ..LogMetadata::new(self.number, LogId { topic, partition }, self.topic.clone())
        }
    }
}

/// A shard's current claim, and the number of its last group commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The owner's fencing epoch: its assignment epoch and instance number.
    pub(super) owner: (u32, u64),
    /// Unique to the claim.
    pub(super) token: Uuid,
    /// The number of the last group commit.
    pub(super) round: i64,
}

/// The index of a claim, a group commit or a checkpoint. A claim has a new token and no logs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) position: Position,
    pub(super) logs: Vec<Log>,
    /// In a checkpoint: the sequence numbers of all claims.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) claims: Vec<u64>,
    /// In a checkpoint: the objects that it refers to, with the length of their data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) objects: Vec<(ObjectId, u64)>,
    /// In an incremental checkpoint: the checkpoints that it builds on, from the full one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) parents: Vec<ObjectId>,
    /// In an incremental checkpoint: how many times its oldest changes have been merged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) tier: Option<u32>,
}

impl Index {
    /// Appends this index to `data`, and returns the complete object. Fails if the index is longer
    /// than `len_max`.
    pub(super) fn write(&mut self, mut data: Vec<u8>, len_max: u32) -> Result<Bytes, StoreError> {
        let start = data.len();
        for log in &mut self.logs {
            log.summaries = log.runs.iter().map(|it| it.summary).collect();
        }
        let is_increment = !self.parents.is_empty();
        data.put_slice(if is_increment { INCREMENT } else { b"" });
        // Serializing these types into a vector cannot fail.
        serde_json::to_writer(&mut data, self).unwrap_or_default();
        data.extend(is_increment.then_some(b'}'));
        for log in &mut self.logs {
            log.summaries = Vec::new();
        }
        let len = data.len() - start;
        let Some(len) = u32::try_from(len).ok().filter(|it| *it <= len_max) else {
            return Err(StoreError::Unavailable(format!(
                "S3: the shard's index has {len} bytes, but at most {len_max} can be stored; \
                 shorten retention or delete topics"
            )));
        };
        let crc = crc32c::crc32c(&data[start..]);
        data.put_u32(len);
        data.put_u32(crc);
        Ok(data.into())
    }

    /// The length of the index, including its trailer, given the last bytes of an object.
    pub(super) fn len_in(tail: &[u8]) -> Option<usize> {
        let mut trailer = &tail.last_chunk::<TRAILER_LEN>()?[..];
        Some(trailer.get_u32() as usize + TRAILER_LEN)
    }

    /// Decodes the index from the last bytes of an object; `None` if it is corrupt.
    pub(super) fn read(tail: &[u8]) -> Option<Self> {
        let json =
            tail.get(tail.len().checked_sub(Self::len_in(tail)?)?..tail.len() - TRAILER_LEN)?;
        let is_intact = crc32c::crc32c(json) == u32::from_be_bytes(*tail.last_chunk()?);
        let json = json
            .strip_prefix(INCREMENT)
            .map_or(Some(json), |it| it.strip_suffix(b"}"))?;
        let mut index: Self = serde_json::from_slice(json).ok().filter(|_| is_intact)?;
        for log in &mut index.logs {
            for (run, summary) in log.runs.iter_mut().zip(std::mem::take(&mut log.summaries)) {
                run.summary = summary;
            }
        }
        Some(index)
    }
}
