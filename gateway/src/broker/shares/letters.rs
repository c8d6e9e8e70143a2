//! Builds the batches of dead letters (KIP-1191), without I/O.

use std::io::Write as _;
use std::ops::ControlFlow;

use bytes::Bytes;
use coordinator::machine::group::share::{Cause, DeadLetters};
use store_adapter::batch::{Batch, HEADER_LEN};
use store_adapter::ids::Sequence;

use crate::client::batch_builder::{BatchBuilder, Header, Producer};
use crate::client::batches::{self, ReadOptions};

/// One pass ends once it has this many bytes.
pub(super) const PASS_BYTES: usize = 1 << 20;
/// An upper bound on a record's size without its key, value and headers.
const RECORD_OVERHEAD: usize = 64;
const HEADERS: [&str; 6] = [
    "topic",
    "partition",
    "offset",
    "group",
    "delivery.count",
    "message",
];

/// The dead letters of one partition.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) group: String,
    pub(super) topic: String,
    pub(super) partition: i32,
    pub(super) pending: Vec<DeadLetters>,
    pub(super) copies_records: bool,
    /// The stored batches whose keys and values are copied.
    pub(super) originals: Vec<Bytes>,
    /// Later offsets wait for the next pass.
    pub(super) end: i64,
    pub(super) batch_bytes_max: usize,
    pub(super) now_ms: i64,
}

/// A batch with the dead letters of pending offsets below `end`.
#[derive(Debug)]
pub(super) struct Letters {
    pub(super) batch: Batch,
    pub(super) end: i64,
}

struct Writer<'a> {
    draft: &'a Draft,
    headers: [Header; 6],
    batch: BatchBuilder,
    letters: Vec<Letters>,
    end: i64,
    /// The letters that lack their record's key and value.
    bare: usize,
    bytes: usize,
}

impl Draft {
    /// A record that is gone, cannot be decoded or is too large gets only the headers.
    pub(super) fn build(&self) -> Vec<Letters> {
        let mut writer = Writer {
            draft: self,
            headers: HEADERS.map(|it| (format!("__dlq.errors.{it}").into(), Some(Vec::new()))),
            batch: BatchBuilder::default(),
            letters: Vec::new(),
            end: 0,
            bare: 0,
            bytes: 0,
        };
        let offsets = self
            .pending
            .iter()
            .flat_map(|it| it.offsets.clone().map(move |at| (at, it)));
        let mut offsets = offsets.take_while(|it| it.0 < self.end).peekable();
        for original in &self.originals {
            let Some(&(position, _)) = offsets.peek().filter(|_| writer.has_room()) else {
                break;
            };
            let options = ReadOptions {
                position,
                end_offset: self.end,
                last_stable_offset: 0,
                aborted: Vec::new(),
                shows_all: true,
            };
            let decoded = batches::read(original.clone(), &options, |it| {
                while writer.has_room()
                    && let Some((offset, of)) = offsets.next_if(|next| next.0 <= it.offset)
                {
                    let contents =
                        (offset == it.offset).then_some([it.record.key, it.record.value]);
                    writer.push(offset, of, contents);
                }
                ControlFlow::Continue(())
            });
            if let Err(error) = decoded {
                tracing::warn!(
                    error,
                    topic = self.topic,
                    "failed to copy records to dead letters"
                );
            }
        }
        while writer.has_room()
            && let Some((offset, of)) = offsets.next()
        {
            writer.push(offset, of, None);
        }
        writer.end_batch();
        if self.copies_records && writer.bare > 0 {
            tracing::warn!(
                group = self.group,
                topic = self.topic,
                count = writer.bare,
                "dead letters lack their key and value, which are gone or too large"
            );
        }
        writer.letters
    }
}

impl Writer<'_> {
    fn has_room(&self) -> bool {
        self.bytes < PASS_BYTES
    }

    fn push(&mut self, offset: i64, of: &DeadLetters, contents: Option<[Option<&[u8]>; 2]>) {
        let draft = self.draft;
        let message = match of.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let values: [&dyn std::fmt::Display; 6] = [
            &draft.topic,
            &draft.partition,
            &offset,
            &draft.group,
            &of.deliveries,
            &message,
        ];
        let mut size = RECORD_OVERHEAD;
        for ((name, text), value) in self.headers.iter_mut().zip(values) {
            let text = text.get_or_insert_default();
            text.clear();
            // Writing to a vector does not fail.
            write!(text, "{value}").unwrap_or_default();
            size += name.len() + text.len();
        }
        let room = draft.batch_bytes_max.saturating_sub(HEADER_LEN);
        let copied: usize = contents.iter().flatten().flatten().map(|it| it.len()).sum();
        let contents = contents.filter(|_| size + copied <= room);
        size += contents.map_or(0, |_| copied);
        self.bare += usize::from(contents.is_none());
        let [key, value] = contents.unwrap_or_default();
        if self.batch.len() + size > room {
            self.end_batch();
        }
        self.batch
            .push(0, draft.now_ms, (key, value), &self.headers);
        self.bytes += size;
        self.end = offset + 1;
    }

    fn end_batch(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if !batch.is_empty() {
            self.letters.push(Letters {
                batch: batch.build(Producer::NONE, Sequence(-1)),
                end: self.end,
            });
        }
    }
}
