//! The decoded records that one SQL transaction writes, in one buffer.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use gateway_client::batches::FetchedRecord;
use gateway_schemas::{Field, id_headers};

const BYTES_MAX: usize = 4 << 20;
const DECODED_BYTES_MAX: usize = 128 << 20;
const RECORDS_MAX: usize = 20_000;

/// The next offset to read, by partition.
pub(super) type Offsets = BTreeMap<i32, i64>;

pub(super) fn has_reached(offsets: &Offsets, ends: Option<&Offsets>) -> bool {
    ends.is_some_and(|ends| ends.iter().all(|(it, end)| offsets.get(it) >= Some(end)))
}

/// After this error, the caller halves the records.
pub(super) fn check_decoded_size(bytes: usize) -> Result<(), String> {
    if bytes > DECODED_BYTES_MAX {
        return Err("the decoded records exceed the limit of 128 MiB".to_owned());
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// In milliseconds; `None` if it is missing, or beyond the range of PostgreSQL.
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    /// A JSON array.
    pub(super) headers: &'a [u8],
    pub(super) id_headers: [Option<&'a [u8]>; 2],
}

impl<'a> Record<'a> {
    pub(super) fn fields(&self) -> [Option<Field<'a>>; 2] {
        Field::pair(self.key, self.value, self.id_headers)
    }
}

#[derive(Debug)]
struct Entry {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    headers: Range<usize>,
    id_headers: [Option<Range<usize>>; 2],
}

#[derive(Debug, Default)]
pub(super) struct Chunk {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The offsets after it, which may be past markers and aborted records.
    pub(super) ends: Offsets,
    /// A partition that lacks offsets in or just after it.
    pub(super) partition_with_gap: Option<i32>,
}

impl Chunk {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= BYTES_MAX || self.entries.len() >= RECORDS_MAX
    }

    pub(super) fn push(&mut self, partition: i32, fetched: &FetchedRecord<'_>) {
        let (record, out) = (&fetched.record, &mut self.bytes);
        let mut store = |field: &[u8]| {
            out.extend_from_slice(field);
            out.len() - field.len()..out.len()
        };
        let (key, value) = (record.key.map(&mut store), record.value.map(&mut store));
        let id_headers = id_headers(record.headers()).map(|it| it.map(&mut store));
        let start = out.len();
        out.push(b'[');
        for (index, (name, value)) in record.headers().enumerate() {
            out.extend_from_slice(if index == 0 { b"{\"key" } else { b",{\"key" });
            finish_member(out, Some(name));
            out.extend_from_slice(b",\"value");
            finish_member(out, value);
            out.push(b'}');
        }
        out.push(b']');
        let (offset, timestamp, headers) = (fetched.offset, record.timestamp, start..out.len());
        self.entries.push(Entry {
            partition,
            offset,
            timestamp,
            key,
            value,
            headers,
            id_headers,
        });
    }

    pub(super) fn records(&self) -> Vec<Record<'_>> {
        let bytes = |range: &Range<usize>| &self.bytes[range.clone()];
        let records = self.entries.iter().map(|it| Record {
            partition: it.partition,
            offset: it.offset,
            timestamp: Some(it.timestamp).filter(|it| (0..9_000_000_000_000_000).contains(it)),
            key: it.key.as_ref().map(bytes),
            value: it.value.as_ref().map(bytes),
            headers: bytes(&it.headers),
            id_headers: it.id_headers.each_ref().map(|it| it.as_ref().map(bytes)),
        });
        records.collect()
    }
}

/// Completes a JSON member whose name is begun. `jsonb` holds only UTF-8 without NUL.
fn finish_member(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let text = bytes
        .and_then(|it| str::from_utf8(it).ok())
        .filter(|it| !it.contains('\0'));
    if let (Some(bytes), None) = (bytes, text) {
        out.extend_from_slice(b"Base64\":");
        put_json(
            out,
            &format_args!("{}", Base64Display::new(bytes, &BASE64_STANDARD)),
        );
    } else {
        out.extend_from_slice(b"\":");
        put_json(out, &text);
    }
}

pub(super) fn put_json(out: &mut Vec<u8>, text: &impl serde::Serialize) {
    // Writing text to a vector cannot fail.
    serde_json::to_writer(out, text).unwrap_or_default();
}
