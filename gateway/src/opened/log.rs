//! The index of a partition, and its reads. They block.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::producer::ProducerStates;
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::ids::{LogId, ProducerId};
use store_adapter::records::{first_at_or_after, max_timestamp_offset};
use store_adapter::remote::RemoteStore;
use store_adapter::store::{LogStore as _, StoreError};
use store_adapter::volume::block_on;

use super::files::{Entry, FileError};

/// The bytes of one read of a whole log.
const REPLAY_BYTES: usize = 1 << 20;

/// Consecutive valid batches in one file.
#[derive(Debug)]
pub(super) struct Span {
    pub(super) file: usize,
    pub(super) bytes: Range<u64>,
    pub(super) last_offset: i64,
    pub(super) max_timestamp: i64,
}

impl Span {
    pub(super) fn precedes(&self, next: &Self) -> bool {
        self.file == next.file && self.bytes.end == next.bytes.start
    }
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("offsets {} to {} are lost: {cause}", offsets.start, offsets.end - 1)]
pub(super) struct Damage {
    pub(super) offsets: Range<i64>,
    /// From here on, transactions may have had their markers among the lost batches.
    pub(super) undecided_from: i64,
    pub(super) cause: FileError,
}

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Where the spans of a log are.
#[derive(Debug)]
pub(super) enum Source {
    Files(Vec<Entry>),
    /// Each span is a run of an object.
    Archive(Arc<RemoteStore>, LogId),
}

#[derive(Debug)]
pub(super) struct Log {
    pub(super) dir: PathBuf,
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) last_epoch: i32,
    pub(super) source: Source,
    pub(super) spans: Vec<Span>,
    pub(super) producers: ProducerStates,
    /// The time of each producer's last marker.
    pub(super) last_markers: BTreeMap<ProducerId, i64>,
    /// In order.
    pub(super) damage: Vec<Damage>,
    pub(super) torn_tail: Option<FileError>,
}

/// Whole batches.
#[derive(Debug, Default)]
pub(super) struct Slice {
    pub(super) batches: Bytes,
    /// The offset after them.
    pub(super) end: i64,
    /// The memory that they keep allocated.
    pub(super) held_bytes: usize,
}

/// The headers and positions of the whole batches at the start of `bytes`.
fn positions(bytes: &[u8]) -> impl Iterator<Item = (BatchHeader, Range<usize>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let header = BatchHeader::read(bytes.get(at..)?).ok()?;
        let end = Some(at + header.total_len()?).filter(|it| *it <= bytes.len())?;
        Some((header, std::mem::replace(&mut at, end)..end))
    })
}

impl Log {
    pub(super) fn new(dir: &Path, start: i64, producers: ProducerStates) -> Self {
        Self {
            dir: dir.to_owned(),
            start,
            end: start,
            last_epoch: -1,
            source: Source::Files(Vec::new()),
            spans: Vec::new(),
            producers,
            last_markers: BTreeMap::new(),
            damage: Vec::new(),
            torn_tail: None,
        }
    }

    pub(super) fn stable_offset(&self) -> i64 {
        self.producers.last_stable_offset(self.end)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.spans
            .iter()
            .map(|it| it.bytes.end - it.bytes.start)
            .sum()
    }

    /// Where a read from `from` must stop.
    fn limit(&self, from: i64, is_committed: bool) -> Result<i64, Damage> {
        let mut limit = if is_committed {
            self.stable_offset()
        } else {
            self.end
        };
        if let Some(damage) = self.damage.iter().find(|it| it.offsets.end > from) {
            let first = if is_committed {
                damage.undecided_from
            } else {
                damage.offsets.start
            };
            limit = limit.min(first);
            let next = self.spans.get(self.span_of(from));
            if first <= from || next.is_none_or(|it| it.last_offset >= damage.offsets.end) {
                return Err(damage.clone());
            }
        }
        Ok(limit)
    }

    fn span_of(&self, offset: i64) -> usize {
        self.spans.partition_point(|it| it.last_offset < offset)
    }

    /// The bytes of a span, and up to `more` of those that follow it.
    fn load(&self, index: usize, more: u64) -> Result<Bytes, ReadError> {
        let spans = &self.spans[index..];
        let first = &spans[0];
        let (store, id) = match &self.source {
            Source::Archive(store, id) => (store, *id),
            Source::Files(files) => {
                let wanted = first.bytes.end + more;
                let joins = |it: &&[Span]| it[0].precedes(&it[1]) && it[1].bytes.start < wanted;
                let last = spans.windows(2).take_while(joins).last();
                let end = wanted.min(last.map_or(first, |it| &it[1]).bytes.end);
                return Ok(files[first.file].read(first.bytes.start, end - first.bytes.start)?);
            }
        };
        let before = index.checked_sub(1).map(|it| &self.spans[it]);
        let offsets = before.map_or(self.start, |it| it.last_offset + 1)..first.last_offset + 1;
        let bytes = usize::try_from(first.bytes.end).unwrap_or(usize::MAX);
        match block_on(store.read(id, offsets.start, bytes, offsets.end)) {
            Ok(batches) => Ok(batches
                .iter()
                .map(|it| &it.bytes[..])
                .collect::<Vec<_>>()
                .concat()
                .into()),
            Err(StoreError::Corrupt { path, why }) => Err(ReadError::Damaged(Damage {
                undecided_from: offsets.start,
                offsets,
                cause: FileError::new(Path::new(&path), why),
            })),
            Err(error) => Err(FileError::new(&self.dir, error).into()),
        }
    }

    /// Reads from the batch that has `from`, or the next. Only the first may exceed `max_bytes`.
    pub(super) fn read(
        &self,
        from: i64,
        max_bytes: usize,
        is_committed: bool,
    ) -> Result<Slice, ReadError> {
        let limit = self.limit(from, is_committed)?;
        let index = self.span_of(from);
        if index == self.spans.len() || from >= limit {
            return Ok(Slice::default());
        }
        let bytes = self.load(index, max_bytes as u64)?;
        let mut taken: Option<Range<usize>> = None;
        let mut next = from;
        let changed = || {
            FileError::new(
                &self.dir,
                format!("a batch from offset {from} on has changed"),
            )
        };
        let mut all = positions(&bytes)
            .skip_while(|it| it.0.last_offset() < from)
            .peekable();
        all.peek().ok_or_else(changed)?;
        for (header, at) in all {
            let start = taken.as_ref().map_or(at.start, |it| it.start);
            if header.base_offset >= limit || (taken.is_some() && at.end - start > max_bytes) {
                break;
            }
            Batch::parse(bytes.slice(at.clone())).map_err(|_| changed())?;
            taken = Some(start..at.end);
            next = header.last_offset() + 1;
        }
        // Compaction has left nothing before the damage, so a consumer would wait for ever.
        if taken.is_none() && limit < self.stable_offset() {
            self.limit(limit, is_committed)?;
        }
        Ok(Slice {
            batches: bytes.slice(taken.unwrap_or_default()),
            end: next,
            held_bytes: bytes.len(),
        })
    }

    /// Visits every batch from `from` on. Any damage there is an error.
    pub(super) fn replay<E: From<ReadError>>(
        &self,
        mut from: i64,
        mut visit: impl FnMut(&BatchHeader, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        loop {
            let slice = self.read(from, REPLAY_BYTES, false)?;
            if slice.batches.is_empty() {
                return Ok(());
            }
            positions(&slice.batches).try_for_each(|it| visit(&it.0, &slice.batches[it.1]))?;
            from = slice.end;
        }
    }

    fn live_spans(&self) -> impl DoubleEndedIterator<Item = (usize, &Span)> {
        self.spans.iter().enumerate().skip(self.span_of(self.start))
    }

    fn batches_of(&self, span: usize) -> Result<Vec<Bytes>, ReadError> {
        let bytes = self.load(span, 0)?;
        Ok(positions(&bytes).map(|it| bytes.slice(it.1)).collect())
    }

    /// The offset and time of the first record from `timestamp` on. Lost offsets may be that.
    pub(super) fn search(&self, timestamp: i64) -> Result<Option<(i64, i64)>, ReadError> {
        let lost = (self.damage.first()).map(|it| (it.offsets.start.max(self.start), timestamp));
        for (span, _) in self
            .live_spans()
            .filter(|it| it.1.max_timestamp >= timestamp)
        {
            let first = |it: &Bytes| first_at_or_after(it, timestamp, self.start);
            if let Some(found) = self.batches_of(span)?.iter().find_map(first) {
                return Ok(Some(lost.map_or(found, |it| it.min(found))));
            }
        }
        Ok(lost)
    }

    /// The offset and time of the first record with the highest timestamp.
    pub(super) fn newest(&self) -> Result<Option<(i64, i64)>, ReadError> {
        let spans = self.live_spans().rev();
        let Some((span, _)) = spans.max_by_key(|it| it.1.max_timestamp) else {
            return Ok(None);
        };
        let batches = self.batches_of(span)?;
        let found = batches
            .iter()
            .rev()
            .filter_map(|it| max_timestamp_offset(it, self.start));
        Ok(found.max_by_key(|it| it.1))
    }
}
