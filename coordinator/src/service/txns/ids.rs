//! The state of the transactional IDs that hash to one slot, and the cached bytes of their file.
//!
//! A file may hold many IDs, of which one write changes few. Each ID is one JSON field, so a write
//! serializes only the changed ones. If they keep their lengths, it edits the cache in place.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use store_adapter::ids::ProducerEpoch;

use crate::machine::txn::{Session, TxnEntry, TxnState};
use crate::volume::format::{Extra, FormatError, SlotText, TxnEntryFile, TxnSlotFile};

/// The most spaces after a field.
const PADDING_MAX: usize = 512;

#[derive(Debug)]
struct IdState {
    entry: TxnEntry,
    /// JSON fields that this version does not recognize, preserved on rewrite.
    extra: Option<Box<Extra>>,
    /// A task is completing the prepared transaction.
    finishing: bool,
    /// The last epoch in which a commit found no open transaction and got a retriable error.
    early_commit: Option<ProducerEpoch>,
}

/// One ID's value in the map. The entry is boxed to save memory with many idle IDs, because B-tree
/// nodes may be only about half full.
#[derive(Debug)]
struct IdRecord {
    state: Box<IdState>,
    /// Length of the ID's field in the file; 0 if it has not been written yet.
    len: u32,
    /// Whether the entry is active. A scan uses this to skip idle ids without reading them.
    is_active: bool,
}

/// The serialized field of an entry that is in effect but not saved yet.
#[derive(Debug)]
struct UnsavedField {
    field: Vec<u8>,
    /// Whether the in-flight write includes this field.
    in_flight: bool,
}

/// The in-flight write.
#[derive(Debug)]
enum InFlightWrite {
    /// The cached file was edited. Holds the replaced fields and their positions.
    InPlace(Vec<(usize, Vec<u8>)>),
    /// The new file, and the lengths of its changed fields.
    Copied(SlotText, Vec<(Arc<str>, usize)>),
}

/// The transactional IDs of one slot.
#[derive(Debug, Default)]
pub(super) struct Ids {
    by_id: BTreeMap<Arc<str>, IdRecord>,
    unsaved_fields: BTreeMap<Arc<str>, UnsavedField>,
    /// The file as last read or written, plus any in-place edit. Fields are ordered as in `by_id`.
    text: SlotText,
    /// The positions in `text` of the fields that were edited in place.
    starts: BTreeMap<Arc<str>, usize>,
    in_flight_write: Option<InFlightWrite>,
}

impl Ids {
    /// Builds the entries and the cached bytes from a loaded file.
    pub(super) fn from_file(file: TxnSlotFile, now_ms: i64) -> Result<Self, FormatError> {
        let mut records = Vec::with_capacity(file.ids.len());
        let empty = SlotText::default();
        let mut edit = empty.edit(0);
        for (id, entry) in file.ids {
            let field = entry.field(&id)?;
            edit.add(&field);
            let (entry, extra) = entry.into_entry(now_ms);
            records.push((Arc::from(id), IdRecord::new(entry, extra, field.len())));
        }
        Ok(Self {
            by_id: records.into_iter().collect(),
            text: edit.finish(),
            ..Self::default()
        })
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// The size that the file would have with the current entries.
    pub(super) fn bytes(&self) -> usize {
        let len = |id: &Arc<str>| self.by_id.get(id).map_or(0, IdRecord::len);
        let before: usize = self.unsaved_fields.keys().map(len).sum();
        let after: usize = self.unsaved_fields.values().map(|it| it.field.len()).sum();
        (self.text.bytes().len() + after).saturating_sub(before)
    }

    pub(super) fn entry(&self, id: &str) -> Option<&TxnEntry> {
        self.by_id.get(id).map(|record| &record.state.entry)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &TxnEntry)> {
        let records = self.by_id.iter();
        records.map(|(id, record)| (id, &record.state.entry))
    }

    /// IDs with an open or prepared transaction, or with markers that other brokers have not
    /// confirmed (`owed`).
    pub(super) fn active(&self) -> impl Iterator<Item = (&Arc<str>, &TxnEntry)> {
        let records = self.by_id.iter().filter(|(_, record)| record.is_active);
        records.map(|(id, record)| (id, &record.state.entry))
    }

    /// Sets the ID's `finishing` flag and returns its old value, or `None` if the ID is unknown.
    pub(super) fn set_finishing(&mut self, id: &str, finishing: bool) -> Option<bool> {
        let record = self.by_id.get_mut(id)?;
        Some(std::mem::replace(&mut record.state.finishing, finishing))
    }

    /// Notes a commit that found no transaction. Returns whether it is the current epoch's first.
    /// `session` is the request's producer ID and epoch.
    pub(super) fn first_early_commit(&mut self, id: &str, session: Session) -> bool {
        self.by_id.get_mut(id).is_some_and(|record| {
            let state = &mut record.state;
            let is_current = (state.entry.pid, state.entry.epoch) == (session.pid, session.epoch);
            is_current && state.early_commit.replace(session.epoch) != Some(session.epoch)
        })
    }

    /// Serializes `entry` as the ID's field in the file, keeping any unrecognized fields.
    /// Trailing spaces keep a field that shrinks at its old length, so that no other field moves.
    pub(super) fn encode_field(&self, id: &str, entry: &TxnEntry) -> Result<Vec<u8>, FormatError> {
        let state = self.by_id.get(id).map(|record| &record.state);
        let empty = Extra::new();
        let extra = state.and_then(|state| state.extra.as_deref());
        let mut field = TxnEntryFile::of(entry, extra.unwrap_or(&empty)).field(id)?;
        let old_len = self.field_len(id);
        if (field.len()..=field.len() + PADDING_MAX).contains(&old_len) {
            field.resize(old_len, b' ');
        }
        Ok(field)
    }

    /// Serialized length of the ID's current entry.
    pub(super) fn field_len(&self, id: &str) -> usize {
        match self.unsaved_fields.get(id) {
            Some(unsaved) => unsaved.field.len(),
            None => self.by_id.get(id).map_or(0, IdRecord::len),
        }
    }

    /// Updates an existing ID in memory, leaving `field` for the next write to save.
    pub(super) fn put_unsaved(&mut self, id: &str, entry: TxnEntry, field: Vec<u8>) {
        // Unlike `get_mut`, a range also yields the key, whose `Arc` is reused below.
        let key_range = (Bound::Included(id), Bound::Included(id));
        if let Some((id, record)) = self.by_id.range_mut::<str, _>(key_range).next() {
            record.set(entry);
            let in_flight = false;
            let unsaved = UnsavedField { field, in_flight };
            self.unsaved_fields.insert(id.clone(), unsaved);
        }
    }

    /// Starts a write and returns the new file: the current entries with `changed` applied. Those
    /// changes take effect in `on_written`. An empty field removes its ID.
    pub(super) fn begin_write<'a>(
        &mut self,
        changed: impl Iterator<Item = (&'a Arc<str>, &'a [u8])>,
    ) -> SlotText {
        let mut fields: BTreeMap<&Arc<str>, &[u8]> = BTreeMap::new();
        for (id, unsaved) in &mut self.unsaved_fields {
            unsaved.in_flight = true;
            fields.insert(id, &unsaved.field);
        }
        for (id, field) in changed {
            fields.insert(id, field);
        }
        let keeps_len = |(id, field): (&&Arc<str>, &&[u8])| {
            self.by_id.get(*id).map(IdRecord::len) == Some(field.len())
        };
        if !fields.is_empty() && fields.iter().all(keeps_len) {
            let edits = fields
                .into_iter()
                .map(|(id, field)| (start_of(id, &self.by_id, &mut self.starts), field.to_vec()));
            let mut edits: Vec<_> = edits.collect();
            self.text.exchange(&mut edits);
            self.in_flight_write = Some(InFlightWrite::InPlace(edits));
            return self.text.clone();
        }
        self.starts.clear();
        let added = fields.values().map(|field| field.len()).sum();
        let mut edit = self.text.edit(added);
        let mut lens = Vec::with_capacity(fields.len());
        let mut from = Bound::Unbounded;
        for (id, field) in fields {
            let to = Bound::Excluded(&**id);
            let unchanged = self.by_id.range::<str, _>((from, to));
            // Copy the old bytes up to this ID, then replace its field.
            edit.keep(unchanged.map(|(_, record)| record.len()).sum());
            edit.skip(self.by_id.get(id).map_or(0, IdRecord::len));
            edit.add(field);
            lens.push((id.clone(), field.len()));
            from = to;
        }
        let text = edit.finish();
        let new_text = text.clone();
        self.in_flight_write = Some(InFlightWrite::Copied(text, lens));
        new_text
    }

    pub(super) fn is_writing(&self) -> bool {
        self.in_flight_write.is_some()
    }

    /// Applies the changes of a successful write. `None` removes the ID.
    pub(super) fn on_written(
        &mut self,
        changed: impl IntoIterator<Item = (Arc<str>, Option<TxnEntry>)>,
    ) {
        self.unsaved_fields.retain(|_, unsaved| !unsaved.in_flight);
        for (id, next) in changed {
            // An in-memory update made during the write was based on the entry being replaced.
            self.unsaved_fields.remove(&id);
            let Some(entry) = next else {
                self.by_id.remove(&id);
                continue;
            };
            match self.by_id.get_mut(&id) {
                Some(record) => record.set(entry),
                None => drop(self.by_id.insert(id, IdRecord::new(entry, Extra::new(), 0))),
            }
        }
        if let Some(InFlightWrite::Copied(text, lens)) = self.in_flight_write.take() {
            self.text = text;
            for (id, len) in lens {
                if let Some(record) = self.by_id.get_mut(&id) {
                    record.set_len(len);
                }
            }
        }
    }

    /// Abandons the in-flight write. Unsaved entries are included in the next one.
    pub(super) fn on_write_failed(&mut self) {
        if let Some(InFlightWrite::InPlace(mut replaced)) = self.in_flight_write.take() {
            self.text.exchange(&mut replaced);
        }
        for unsaved in self.unsaved_fields.values_mut() {
            unsaved.in_flight = false;
        }
    }
}

/// The position of an ID's field, counted from the nearest earlier position that is known.
fn start_of(
    id: &Arc<str>,
    by_id: &BTreeMap<Arc<str>, IdRecord>,
    starts: &mut BTreeMap<Arc<str>, usize>,
) -> usize {
    let known = starts.range::<Arc<str>, _>(..=id).next_back();
    let (from, start) = known.map_or((Bound::Unbounded, 0), |(id, start)| {
        (Bound::Included(id), *start)
    });
    let between = by_id.range::<Arc<str>, _>((from, Bound::Excluded(id)));
    let start = start + between.map(|(_, record)| record.len()).sum::<usize>();
    starts.insert(id.clone(), start);
    start
}

fn is_active(entry: &TxnEntry) -> bool {
    entry.state == TxnState::Ongoing || entry.state.prepared().is_some() || !entry.owed.is_empty()
}

impl IdRecord {
    fn new(entry: TxnEntry, extra: Extra, len: usize) -> Self {
        let extra = (!extra.is_empty()).then(|| Box::new(extra));
        let finishing = false;
        let state = IdState {
            entry,
            extra,
            finishing,
            early_commit: None,
        };
        let mut record = Self {
            is_active: is_active(&state.entry),
            state: Box::new(state),
            len: 0,
        };
        record.set_len(len);
        record
    }

    fn len(&self) -> usize {
        self.len as usize
    }

    fn set_len(&mut self, len: usize) {
        // The limit on the size of a slot file is far lower.
        self.len = u32::try_from(len).unwrap_or(u32::MAX);
    }

    fn set(&mut self, entry: TxnEntry) {
        self.is_active = is_active(&entry);
        self.state.entry = entry;
    }
}

#[cfg(test)]
#[path = "ids_tests.rs"]
mod tests;
