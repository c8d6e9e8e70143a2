//! Reads a replica once, to index it, follow its transactions and find its damage. Kafka's own
//! indexes may be stale or missing, so they are ignored.

use std::path::Path;

use coordinator::machine::producer::{BatchMeta, Image, MarkerInfo, ProducerStates};
use store_adapter::batch::Batch;
use store_adapter::control::EndTxnMarker;

use super::batches::{Batches, Fault};
use super::files::{self, Entry, FileError};
use super::layout::{Replica, Segment};
use super::log::{Damage, Log, Source, Span};
use super::parse;

/// A span ends with the batch that reaches this size.
const SPAN_BYTES: u64 = 256 << 10;

/// What is known of a partition from elsewhere.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rules {
    /// Whether compaction may have removed batches. Otherwise a gap is damage.
    pub(super) allows_gaps: bool,
    /// Whether the first segments may be gone although the leader epochs begin earlier.
    pub(super) allows_late_start: bool,
    /// The batches from this offset on are left out.
    pub(super) stop_at: Option<i64>,
}

struct Scan {
    rules: Rules,
    /// Its `end` is the next offset.
    log: Log,
    files: Vec<Entry>,
    /// Whether a compaction was interrupted, so that indexes may belong to other files.
    has_swapped: bool,
    high_watermark: Option<i64>,
}

/// Only a snapshot knows of a transaction whose records were all deleted. An older one may have a
/// transaction whose marker was compacted since.
fn initial_producers(replica: &Replica, base: i64) -> ProducerStates {
    let snapshot = (replica.producers.as_ref()).and_then(|it| files::read_small(it).ok()?);
    let mut entries = (snapshot.and_then(|it| parse::open_producers(&it))).unwrap_or_default();
    entries.retain(|_, it| it.current_txn_first_offset < Some(base));
    let image = Image {
        entries,
        ..Image::default()
    };
    ProducerStates::restore(image, i64::MAX)
}

/// Whether a segment's indexes have an offset from `end` on.
fn is_cut(segment: &Segment, end: i64) -> bool {
    let read = |suffix| files::read_small(&segment.file.path.with_extension(suffix));
    let [offsets, aborts] =
        ["index", "txnindex"].map(|it| read(it).ok().flatten().unwrap_or_default());
    parse::last_indexed(segment.base, &offsets, &aborts) >= Some(end)
}

/// Kafka trims its leader epochs whenever a log's start advances.
fn epochs_start(replica: &Replica) -> Option<i64> {
    let epochs = files::read_small(&replica.dir.join("leader-epoch-checkpoint")).ok()??;
    Some(parse::first_epoch_start(&epochs)?.max(replica.start.unwrap_or(0)))
}

/// Scans `segments`, which are the replica's, or its last ones.
pub(super) fn scan(replica: &Replica, segments: &[Segment], rules: Rules) -> Log {
    let base = segments.first().map_or(0, |it| it.base);
    let first = (replica.lost_segments.first()).map_or(base, |it| base.min(*it));
    let earlier = epochs_start(replica).filter(|it| *it < first && !rules.allows_late_start);
    let end = earlier.unwrap_or(first);
    let start = end.max(replica.start.unwrap_or(0));
    let log = Log {
        end,
        ..Log::new(&replica.dir, start, initial_producers(replica, base))
    };
    let mut scan = Scan {
        rules,
        log,
        files: Vec::new(),
        has_swapped: replica.has_swapped,
        high_watermark: replica.high_watermark,
    };
    let reason = "the leader epochs have them, but no segment; if they are in tiered storage or \
                  not needed, pass --allow-late-start";
    scan.lose(first, FileError::new(&replica.dir, reason));
    let mut replaced_below = 0;
    for (index, segment) in segments.iter().enumerate() {
        if scan.is_done() || (!segment.is_swap && segment.base < replaced_below) {
            continue;
        }
        let gap = scan.log.end..segment.base;
        if !rules.allows_gaps || replica.lost_segments.iter().any(|it| gap.contains(it)) {
            let reason = "no segment has them; if the topic was compacted, pass --allow-gaps";
            scan.lose(segment.base, FileError::new(&replica.dir, reason));
        }
        scan.log.end = scan.log.end.max(segment.base);
        let later = segments.get(index + 1).filter(|_| !segment.is_swap);
        let later = later.map(|it| it.base);
        if let Err(error) = scan.add_segment(segment, later) {
            scan.lose(
                later.unwrap_or(0).max(scan.log.end.saturating_add(1)),
                error,
            );
        }
        if segment.is_swap {
            replaced_below = scan.log.end.max(segment.base.saturating_add(1));
        }
    }
    scan.finish(replica)
}

impl Scan {
    fn is_done(&self) -> bool {
        self.rules.stop_at.is_some_and(|it| self.log.end >= it)
    }

    /// Gives up the offsets below `end`. They may have the markers of the open transactions, which
    /// a later marker must therefore not decide.
    fn lose(&mut self, end: i64, cause: FileError) {
        let log = &mut self.log;
        if end <= log.end {
            return;
        }
        let first_open = log.producers.open_txns().next().map(|it| it.0);
        log.damage.push(Damage {
            offsets: log.end..end,
            undecided_from: first_open.unwrap_or(log.end),
            cause,
        });
        log.end = end;
        if first_open.is_some() {
            let mut image = log.producers.image();
            (image.entries).retain(|_, it| it.current_txn_first_offset.is_none());
            log.producers = ProducerStates::restore(image, i64::MAX);
        }
    }

    /// `later` is the base offset of the next segment.
    fn add_segment(&mut self, segment: &Segment, later: Option<i64>) -> Result<(), FileError> {
        let file = &segment.file;
        self.files.push(file.clone());
        let limit = later.unwrap_or(segment.base.saturating_add(1 << 31));
        let mut batches = Batches::new(file);
        let mut position = 0;
        while position < file.len && !self.is_done() {
            let fault = match batches.at(position)? {
                Ok(batch) if self.is_in_order(&batch, limit, &mut batches, position)? => {
                    self.add_batch(&batch, position);
                    position += batch.bytes().len() as u64;
                    continue;
                }
                Ok(_) => Fault::Disorder,
                Err(fault) => fault,
            };
            let cause = FileError::new(&file.path, format!("at byte {position}, {fault}"));
            let after = self.log.end.saturating_add(1);
            // The records of a torn batch may hold anything, even batches.
            let is_torn = fault == Fault::Incomplete
                && later.is_none()
                && self.high_watermark.is_some_and(|it| it <= self.log.end);
            if !is_torn && let Some(found) = batches.search(position, &(after..limit))? {
                let base = batches.header(found)?.map_or(after, |it| it.base_offset);
                self.lose(base, cause);
                position = found;
                continue;
            }
            let may_be_torn =
                !segment.is_swap && matches!(fault, Fault::Incomplete | Fault::Corrupt);
            match later {
                // Bytes after a segment's last batch, such as preallocated ones, lose nothing.
                Some(base) => self.lose(base, cause),
                None if may_be_torn => self.log.torn_tail = Some(cause),
                None => self.lose(after, cause),
            }
            return Ok(());
        }
        if let Some(base) = later.filter(|it| *it > self.log.end && !self.is_done()) {
            if !self.rules.allows_gaps {
                let reason = "it ends early, or the next segment is missing; if the topic was \
                              compacted, pass --allow-gaps";
                self.lose(base, FileError::new(&file.path, reason));
            } else if !self.has_swapped && is_cut(segment, self.log.end) {
                self.lose(
                    base,
                    FileError::new(&file.path, "its index has later offsets"),
                );
            }
        }
        Ok(())
    }

    /// No checksum covers a base offset, so a gap counts only if the next batch agrees.
    fn is_in_order(
        &self,
        batch: &Batch,
        limit: i64,
        batches: &mut Batches<'_>,
        position: u64,
    ) -> Result<bool, FileError> {
        let header = batch.header();
        if header.base_offset < self.log.end || header.last_offset() >= limit {
            return Ok(false);
        }
        if header.base_offset == self.log.end {
            return Ok(true);
        }
        let next = batches.header(position + batch.bytes().len() as u64)?;
        let overlaps =
            next.is_some_and(|it| it.magic == 2 && it.base_offset <= header.last_offset());
        Ok(self.rules.allows_gaps && !overlaps)
    }

    fn add_batch(&mut self, batch: &Batch, position: u64) {
        let log = &mut self.log;
        let header = batch.header();
        let marker = EndTxnMarker::read(batch.bytes()).map(|it| MarkerInfo {
            commit: it.commit,
            coordinator_epoch: it.coordinator_epoch,
            txn_seq: None,
        });
        log.producers
            .replay(&BatchMeta::from_header(header, 0, marker));
        if marker.is_some() {
            log.last_markers
                .insert(header.producer_id, header.max_timestamp);
        }
        log.end = header.last_offset() + 1;
        log.last_epoch = header.leader_epoch;
        let mut span = Span {
            file: self.files.len() - 1,
            bytes: position..position + batch.bytes().len() as u64,
            last_offset: header.last_offset(),
            max_timestamp: header.max_timestamp,
        };
        let has_room = |it: &mut Span| it.precedes(&span) && position - it.bytes.start < SPAN_BYTES;
        if let Some(last) = log.spans.pop_if(has_room) {
            span.bytes.start = last.bytes.start;
            span.max_timestamp = span.max_timestamp.max(last.max_timestamp);
        }
        log.spans.push(span);
    }

    fn finish(mut self, replica: &Replica) -> Log {
        let lost = replica.lost_segments.last().map(|it| it.saturating_add(1));
        let known_end = replica.high_watermark.max(lost).unwrap_or(0);
        if known_end > self.log.end && !self.is_done() {
            let missing = |dir: &Path| FileError::new(dir, "the end of the log is missing");
            let cause = self.log.torn_tail.take();
            self.lose(known_end, cause.unwrap_or_else(|| missing(&replica.dir)));
        }
        let mut log = self.log;
        log.source = Source::Files(self.files);
        log.end = log.end.max(log.start);
        log.damage.retain(|it| it.offsets.end > log.start);
        log.producers.trim(log.start);
        log.spans.shrink_to_fit();
        log
    }
}
