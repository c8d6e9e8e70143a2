//! One pass over a range of a partition, which collects the records that match a filter. The broker
//! reads and decodes the batches, and offers their records.

use std::collections::VecDeque;
use std::ops::Range;

use gateway_schemas::{Field, id_headers};
use memchr::memmem::Finder;

use super::decoding::Decoding;
use super::record::Record;

/// A record's key and value.
type KeyValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// The filter, limits and results of a pass.
#[derive(Debug, Default)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "filters")]
pub struct Scan {
    /// The offsets that have not been examined yet.
    pub remaining: Range<i64>,
    /// The pass ends with the batch that brings the decompressed bytes to this number.
    pub max_bytes: usize,
    /// Whether keys, values and headers are kept uncut.
    pub is_whole: bool,
    pub(crate) only_committed: bool,
    pub(crate) only_markers: bool,
    pub(crate) producer_id: Option<i64>,
    pub(crate) key: Option<Finder<'static>>,
    pub(crate) value: Option<Finder<'static>>,
    pub(crate) header: Option<Finder<'static>>,
    pub(crate) limit: usize,
    /// Whether the pass continues past `limit` matches, and keeps the last of them.
    pub(crate) keeps_last: bool,
    pub(crate) records: VecDeque<Record>,
    pub(crate) matched: usize,
    pub(crate) bytes: usize,
    pub(crate) decoding: Decoding,
    /// Records that did not match as bytes, after they failed to decode.
    pub(crate) undecoded: usize,
}

fn contains(bytes: Option<&[u8]>, text: &Finder<'_>) -> bool {
    bytes.is_some_and(|bytes| text.find(bytes).is_some())
}

/// `filter` is text in the name or the value, or `NAME=TEXT`.
fn matches_header((name, value): (&[u8], Option<&[u8]>), filter: &Finder<'_>) -> bool {
    match filter.needle().strip_prefix(name) {
        Some([b'=', text @ ..]) => contains(value, &Finder::new(text)),
        _ => contains(Some(name), filter) || contains(value, filter),
    }
}

impl Scan {
    /// Whether the pass has reached the end of its range or a limit, or must wait.
    pub fn is_done(&self) -> bool {
        self.remaining.is_empty()
            || self.is_waiting()
            || self.decoding.bytes > self.max_bytes.max(1 << 20)
            || self.bytes >= self.max_bytes
            || (!self.keeps_last && self.matched >= self.limit)
    }

    /// Whether the last record must be offered again, after its schema has been looked up.
    pub fn is_waiting(&self) -> bool {
        self.decoding.is_waiting()
    }

    pub(super) fn has_filter(&self) -> bool {
        let texts = [&self.key, &self.value, &self.header];
        self.only_markers || self.producer_id.is_some() || texts.iter().any(|it| it.is_some())
    }

    /// Whether a batch can hold a match. `status` is that of [`Record`].
    pub fn wants_batch(&self, producer_id: i64, status: &str) -> bool {
        self.producer_id.is_none_or(|it| it == producer_id)
            && (!self.only_committed || status == "committed")
            && (!self.has_filter() || self.only_markers == (status == "marker"))
    }

    /// Examines the next record of a wanted batch. `convert` is called only if the record is kept.
    pub fn offer<'a>(
        &mut self,
        offset: i64,
        (key, value): KeyValue<'_>,
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        convert: impl FnOnce() -> Record,
    ) {
        if !self.remaining.contains(&offset) {
            return;
        }
        let mut has_header = self.header.is_none();
        let id_headers = id_headers(headers.inspect(|one| {
            has_header |= self.header.iter().any(|it| matches_header(*one, it));
        }));
        let fields = Field::pair(key, value, id_headers);
        let is_match = has_header && self.matches(fields) == Some(true);
        if self.is_waiting() {
            return;
        }
        self.remaining.start = offset + 1;
        self.matched += usize::from(is_match);
        if is_match && self.limit > 0 {
            let mut record = convert();
            let payloads = record
                .contents
                .iter_mut()
                .flat_map(|it| [&mut it.key, &mut it.value]);
            for (field, payload) in fields.into_iter().flatten().zip(payloads.flatten()) {
                self.decoding.describe(field, payload);
            }
            if self.records.len() == self.limit {
                self.records.pop_front();
            }
            self.records.push_back(record);
        }
    }

    /// Decodes the fields that are searched or kept. `None` if the pass must wait.
    fn matches(&mut self, fields: [Option<Field<'_>>; 2]) -> Option<bool> {
        self.decoding.begin_record();
        for (field, filter) in fields.into_iter().zip([&self.key, &self.value]) {
            let is_match = match (field, filter) {
                (Some(field), Some(filter)) => contains(Some(self.decoding.text(field)?), filter),
                (_, filter) => filter.is_none(),
            };
            if !is_match {
                self.undecoded += usize::from(self.decoding.has_failed());
                return Some(false);
            }
        }
        for field in fields.into_iter().flatten().filter(|_| self.limit > 0) {
            self.decoding.text(field)?;
        }
        Some(true)
    }

    /// Counts the bytes of a batch that was examined.
    pub fn count_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}
