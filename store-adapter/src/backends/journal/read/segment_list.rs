//! A delta-encoded list of one partition log's [`Segment`]s. A segment summarizes the log's batches
//! in one closed journal file: their offsets, size and largest timestamp.
//!
//! Every log has an entry for every file that it wrote to, so a journal may have millions. Each is
//! stored as its difference from the previous one, in about 10 bytes instead of 64.

use crate::backends::journal::format::extents::Segment;
use crate::backends::journal::format::file_header::FileId;
use crate::ids::{OwnerEpoch, ShardId};
use crate::record::records::{get_varlong, put_varlong};

/// Segments per block. A lookup decodes one block.
const BLOCK_LEN: usize = 64;

/// Segments, sorted by file and offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct Segments(Vec<Block>);

#[derive(Debug, Clone)]
struct Block {
    /// All segments but the last. Each is a bit mask of the fields that differ from the prediction
    /// ([`successor`]), followed by the differences as varints.
    encoded: Vec<u8>,
    /// The prediction for `last`, so that appending needs no decoding.
    predicted: Fields,
    /// Not encoded, so that blocks can be binary-searched.
    last: Segment,
    len: usize,
}

/// A segment as integers: four that identify its file, then its offsets, timestamp and size.
type Fields = [i64; 8];

fn fields(segment: &Segment) -> Fields {
    let FileId { shard, epoch, seq } = segment.file;
    [
        shard.0.into(),
        epoch.assignment.into(),
        epoch.instance.cast_signed(),
        seq.cast_signed(),
        segment.base,
        segment.last,
        segment.max_timestamp,
        segment.bytes.cast_signed(),
    ]
}

fn segment(fields: Fields) -> Option<Segment> {
    let [
        shard,
        assignment,
        instance,
        seq,
        base,
        last,
        max_timestamp,
        bytes,
    ] = fields;
    let epoch = OwnerEpoch {
        assignment: assignment.try_into().ok()?,
        instance: instance.cast_unsigned(),
    };
    let (shard, seq) = (ShardId(shard.try_into().ok()?), seq.cast_unsigned());
    Some(Segment {
        file: FileId { shard, epoch, seq },
        base,
        last,
        max_timestamp,
        bytes: bytes.cast_unsigned(),
    })
}

/// Predicts the next segment: it starts at the next offset, in the next file.
fn successor(mut fields: Fields) -> Fields {
    let [_, _, _, seq, base, last, _, _] = &mut fields;
    (*seq, *base) = (seq.wrapping_add(1), last.wrapping_add(1));
    fields
}

impl Block {
    /// `None` for no segments.
    fn of(segments: &[Segment]) -> Option<Self> {
        let (first, others) = segments.split_first()?;
        let mut block = Self {
            encoded: Vec::new(),
            predicted: Fields::default(),
            last: *first,
            len: 1,
        };
        block.extend(others);
        Some(block)
    }

    fn extend(&mut self, segments: &[Segment]) {
        let mut added = Vec::new();
        for segment in segments {
            let fields = fields(&std::mem::replace(&mut self.last, *segment));
            let mask_index = added.len();
            added.push(0);
            for (bit, (field, predicted)) in fields.into_iter().zip(self.predicted).enumerate() {
                if field != predicted {
                    added[mask_index] |= 1 << bit;
                    put_varlong(field.wrapping_sub(predicted), &mut added);
                }
            }
            self.predicted = successor(fields);
        }
        // A copy has no spare capacity.
        self.encoded = [&self.encoded[..], &added].concat();
        self.len += segments.len();
    }

    fn iter(&self) -> impl Iterator<Item = Segment> {
        let (mut encoded, mut predicted) = (&self.encoded[..], Fields::default());
        let others = std::iter::from_fn(move || {
            let mask = *encoded.split_off_first()?;
            let mut fields = predicted;
            for (bit, field) in fields.iter_mut().enumerate() {
                if mask & (1 << bit) != 0 {
                    *field = field.wrapping_add(get_varlong(&mut encoded)?);
                }
            }
            predicted = successor(fields);
            segment(fields)
        });
        others.chain([self.last])
    }
}

impl Segments {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Segment> {
        self.0.iter().flat_map(Block::iter)
    }

    /// The segments from the first one that ends at or after `offset`.
    pub(crate) fn at_offset(&self, offset: i64) -> impl Iterator<Item = Segment> {
        let first = self.0.partition_point(|block| block.last.last < offset);
        let segments = self.0[first..].iter().flat_map(Block::iter);
        segments.skip_while(move |segment| segment.last < offset)
    }

    pub(crate) fn last(&self) -> Option<Segment> {
        self.0.last().map(|block| block.last)
    }

    pub(crate) fn in_file(&self, file: FileId) -> Option<Segment> {
        let mut segments = self.0.get(self.block_of(file))?.iter();
        segments.find(|segment| segment.file == file)
    }

    fn block_of(&self, file: FileId) -> usize {
        self.0.partition_point(|block| block.last.file < file)
    }

    pub(crate) fn push(&mut self, segment: Segment) {
        if let Some(block) = self.0.last_mut().filter(|block| block.len < BLOCK_LEN) {
            block.extend(&[segment]);
        } else {
            self.0.reserve_exact(1);
            self.0.extend(Block::of(&[segment]));
        }
    }

    /// Replaces the segment of the same file, if there is one.
    pub(crate) fn update(&mut self, updated: Segment) {
        self.edit_block(self.block_of(updated.file), |all| {
            if let Some(segment) = all.iter_mut().find(|segment| segment.file == updated.file) {
                *segment = updated;
            }
        });
    }

    /// Removes the segments that end before `start`, and returns their files.
    pub(crate) fn drop_below(&mut self, start: i64) -> Vec<FileId> {
        let is_obsolete = |segment: &Segment| segment.last < start;
        let files = self
            .iter()
            .take_while(is_obsolete)
            .map(|it| it.file)
            .collect();
        let obsolete_blocks = self.0.partition_point(|block| is_obsolete(&block.last));
        self.0.drain(..obsolete_blocks);
        self.edit_block(0, |all| all.retain(|segment| !is_obsolete(segment)));
        files
    }

    /// Decodes all segments, applies `change`, and encodes them again.
    pub(crate) fn edit(&mut self, change: impl FnOnce(&mut Vec<Segment>)) {
        let mut all = self.iter().collect();
        change(&mut all);
        self.0 = all.chunks(BLOCK_LEN).filter_map(Block::of).collect();
        self.0.shrink_to_fit();
    }

    fn edit_block(&mut self, index: usize, change: impl FnOnce(&mut Vec<Segment>)) {
        if let Some(block) = self.0.get(index) {
            let mut all = block.iter().collect();
            change(&mut all);
            self.0.splice(index..=index, Block::of(&all));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ascending segments. With `jumps`, every field jumps by any amount.
    fn ascending(rng: &mut fastrand::Rng, count: usize, jumps: bool) -> Vec<Segment> {
        let mut next = [3, 1, 1, 0, 0, 0, 1_790_000_000_000, 0];
        let one = |_| {
            let [_, assignment, instance, seq, base, last, time, bytes] = &mut next;
            (*time, *bytes) = (*time + rng.i64(0..60_000), rng.i64(500..50_000));
            if jumps && rng.bool() {
                *assignment += rng.i64(0..1 << 20);
                (*instance, *seq) = (*instance + rng.i64(1..1 << 50), 0);
                (*time, *bytes) = (rng.i64(i64::MIN..1 << 62), rng.i64(..));
                *base += rng.i64(0..1 << 50);
            }
            *last = *base + rng.i64(0..500);
            let made = segment(next).unwrap();
            next = successor(next);
            made
        };
        (0..count).map(one).collect()
    }

    fn encode_all(all: &[Segment]) -> Segments {
        let mut segments = Segments::default();
        for segment in all {
            segments.push(*segment);
        }
        segments
    }

    #[test]
    fn segments_behave_like_a_vec() {
        for seed in 0..100 {
            let rng = &mut fastrand::Rng::with_seed(seed);
            let count = rng.usize(1..300);
            let mut all = ascending(rng, count, true);
            let mut segments = encode_all(&all);
            while let Some(one) = rng.choice(all.clone()) {
                assert_eq!(segments.iter().collect::<Vec<_>>(), all, "seed {seed}");
                assert_eq!(segments.last(), all.last().copied());
                assert_eq!(segments.in_file(one.file), Some(one));
                let at = all.iter().position(|it| *it == one).unwrap();
                assert!(segments.at_offset(one.last).eq(all[at..].iter().copied()));
                all[at].bytes = rng.u64(..);
                segments.update(all[at]);
                let gone = all.remove(rng.usize(..all.len()));
                segments.edit(|all| all.retain(|it| *it != gone));
                assert_eq!(segments.in_file(gone.file), None);
                let start = one.last / 2 + rng.i64(0..2);
                let obsolete_blocks = all.extract_if(.., |it| it.last < start).map(|it| it.file);
                assert_eq!(
                    segments.drop_below(start),
                    obsolete_blocks.collect::<Vec<_>>()
                );
            }
            assert_eq!(segments.last(), None);
        }
    }

    #[test]
    fn a_segment_takes_at_most_twelve_bytes() {
        let all = ascending(&mut fastrand::Rng::with_seed(1), 1_000, false);
        let Segments(blocks) = encode_all(&all);
        let inside: usize = blocks.iter().map(|block| block.encoded.capacity()).sum();
        let bytes = inside + blocks.capacity() * size_of::<Block>();
        assert!(bytes <= 12 * all.len(), "{bytes}");
    }
}
