//! Incremental serialization of the JSON file of a *slot*, one hash bucket of transactional IDs. A
//! slot may hold very many IDs and a write changes few, so unchanged entries are copied from the
//! previous bytes.

use bytes::Bytes;
use store_adapter::volume::sum::{CHECKSUM_LEN, append_checksum};

/// The bytes of a slot's file, including the checksum. Empty before the first edit.
///
/// The file has one field per transactional ID, ordered by ID. Each field starts with a comma:
/// `,"id":{…}`. In the first field, the opening brace replaces that comma.
#[derive(Debug, Clone, Default)]
pub struct SlotText {
    bytes: Bytes,
    /// Total length of the fields, in bytes.
    fields_len: usize,
}

/// Builds the next version of the file, field by field in ID order.
#[derive(Debug)]
pub struct SlotEdit<'a> {
    /// The previous version's fields that have not been kept or skipped yet.
    old_fields: &'a [u8],
    text: Vec<u8>,
}

impl SlotText {
    /// The file's content.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Exchanges each field with as many bytes at its position. A second call undoes the first.
    /// The file is copied only if a clone still shares it.
    pub(crate) fn exchange(&mut self, fields: &mut [(usize, Vec<u8>)]) {
        let mut text = Vec::from(std::mem::take(&mut self.bytes));
        for (start, field) in fields {
            // Leave the comma or opening brace.
            text[*start..][1..field.len()].swap_with_slice(&mut field[1..]);
        }
        text.truncate(text.len() - CHECKSUM_LEN);
        append_checksum(&mut text);
        self.bytes = text.into();
    }

    /// Starts the next version. `added` is the total length of the fields that will be added.
    pub fn edit(&self, added: usize) -> SlotEdit<'_> {
        let old_fields = &self.bytes[..self.fields_len];
        // Both braces, and the checksum.
        let capacity = old_fields.len() + added + 2 + CHECKSUM_LEN;
        SlotEdit {
            old_fields,
            text: Vec::with_capacity(capacity),
        }
    }
}

impl SlotEdit<'_> {
    /// Copies the next `len` bytes of fields from the previous version.
    pub fn keep(&mut self, len: usize) {
        let (kept, left) = self.old_fields.split_at(len);
        self.old_fields = left;
        self.add(kept);
    }

    /// Omits the next `len` bytes of the previous version's fields.
    pub fn skip(&mut self, len: usize) {
        self.old_fields = &self.old_fields[len..];
    }

    /// Adds a field that [`TxnEntryFile::field`](super::TxnEntryFile::field) made.
    pub fn add(&mut self, field: &[u8]) {
        let begin = self.text.len();
        self.text.extend_from_slice(field);
        // A copy of the previous version's first field starts with `{`.
        if let Some(comma) = self.text.get_mut(begin) {
            *comma = b',';
        }
    }

    /// Copies the remaining fields of the previous version, and completes the file.
    pub fn finish(mut self) -> SlotText {
        self.keep(self.old_fields.len());
        let mut text = self.text;
        let fields_len = text.len();
        match text.first_mut() {
            Some(comma) => *comma = b'{',
            None => text.push(b'{'),
        }
        text.push(b'}');
        append_checksum(&mut text);
        SlotText {
            // Release the capacity that skipped fields left unused.
            bytes: text.into_boxed_slice().into(),
            fields_len,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use store_adapter::volume::sum::with_checksum;

    use super::super::{TxnEntryFile, TxnSlotFile, encode};
    use super::*;

    fn entry(pid: i64) -> TxnEntryFile {
        TxnEntryFile {
            pid,
            ..TxnEntryFile::default()
        }
    }

    fn field(id: &str, pid: i64) -> Vec<u8> {
        entry(pid).field(id).unwrap()
    }

    fn file(ids: &[(&str, i64)]) -> Bytes {
        let ids = ids.iter().map(|(id, pid)| ((*id).to_owned(), entry(*pid)));
        let ids: BTreeMap<String, TxnEntryFile> = ids.collect();
        with_checksum(&encode(&TxnSlotFile { ids }).unwrap())
    }

    #[test]
    fn incremental_edits_match_full_serialization() {
        let none = SlotText::default();
        let empty = none.edit(0).finish();
        assert_eq!(*empty.bytes(), file(&[]));
        assert_eq!(*empty.edit(0).finish().bytes(), file(&[]));
        let (b, d) = (field("b", 1), field("d\u{1}\"", 22));
        let mut edit = empty.edit(b.len() + d.len());
        edit.add(&b);
        edit.add(&d);
        let two = edit.finish();
        assert_eq!(*two.bytes(), file(&[("b", 1), ("d\u{1}\"", 22)]));
        // Insert before the first field, in the middle and after the last.
        let mut edit = two.edit(0);
        edit.add(&field("a", 3));
        edit.keep(b.len());
        edit.add(&field("c", 4));
        edit.keep(d.len());
        edit.add(&field("e", 5));
        let all = [("a", 3), ("b", 1), ("c", 4), ("d\u{1}\"", 22), ("e", 5)];
        assert_eq!(*edit.finish().bytes(), file(&all));
        // Remove the first field, replace the first field, then remove all.
        let mut edit = two.edit(0);
        edit.skip(b.len());
        assert_eq!(*edit.finish().bytes(), file(&[("d\u{1}\"", 22)]));
        let mut edit = two.edit(0);
        edit.skip(b.len());
        edit.add(&field("b", 100));
        let replaced = [("b", 100), ("d\u{1}\"", 22)];
        assert_eq!(*edit.finish().bytes(), file(&replaced));
        let mut edit = two.edit(0);
        edit.skip(b.len() + d.len());
        assert_eq!(*edit.finish().bytes(), file(&[]));
        assert_eq!(*two.edit(7).finish().bytes(), *two.bytes());
    }
}
