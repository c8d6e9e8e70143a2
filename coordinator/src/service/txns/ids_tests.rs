//! An incrementally edited slot file equals one serialized from scratch, but for padding.

use bytes::Bytes;
use proptest::prelude::*;
use store_adapter::ids::ProducerId;
use store_adapter::volume::sum::with_checksum;

use super::*;
use crate::machine::txn::Client;
use crate::volume::format::{decode, encode};

const NAMES: [&str; 6] = ["a", "a\u{1}", "b\"", "ba", "\u{e9}", "z"];
/// The initial file. Its unknown field `zz` must be preserved.
const FIRST: &str = concat!(
    r#"{"b\"":{"pid":1,"epoch":0,"transactionTimeoutMs":5,"lastUpdateMs":6,"zz":[1]},"#,
    r#""z":{"pid":1,"epoch":0,"transactionTimeoutMs":5,"lastUpdateMs":6}}"#
);

#[derive(Debug, Clone)]
enum Step {
    /// Applies a derivable change in memory.
    Put(usize, u8),
    /// Starts a write; `None` removes the ID.
    Write(BTreeMap<usize, Option<u8>>),
    /// Ends the write; `true` if it succeeded.
    End(bool),
}

fn step() -> impl Strategy<Value = Step> {
    let id = 0..NAMES.len();
    let changes = proptest::collection::btree_map(id.clone(), any::<Option<u8>>(), 0..4);
    prop_oneof![
        (id, any::<u8>()).prop_map(|(id, version)| Step::Put(id, version)),
        changes.prop_map(Step::Write),
        any::<bool>().prop_map(Step::End),
    ]
}

/// An entry whose serialized length depends on `version`.
fn entry(version: u8) -> TxnEntry {
    let id = "c".repeat(usize::from(version));
    TxnEntry {
        client: Some(Client {
            id: id.into(),
            ..Client::default()
        }),
        ..TxnEntry::new(ProducerId(version.into()), 60_000, 5)
    }
}

type Entries = BTreeMap<Arc<str>, (TxnEntry, Extra)>;

fn change(entries: &mut Entries, id: &Arc<str>, next: Option<TxnEntry>) {
    let Some(next) = next else {
        entries.remove(id);
        return;
    };
    let extra = entries.remove(id).map(|(_, extra)| extra);
    entries.insert(id.clone(), (next, extra.unwrap_or_default()));
}

fn file(entries: &Entries) -> Bytes {
    let ids = entries
        .iter()
        .map(|(id, (entry, extra))| (id.to_string(), TxnEntryFile::of(entry, extra)));
    let ids = ids.collect();
    with_checksum(&encode(&TxnSlotFile { ids }).unwrap())
}

#[test]
fn idle_id_state_stays_small() {
    // The allocator's next size class is 25% larger.
    assert!(size_of::<IdState>() <= 256);
    assert!(size_of::<IdRecord>() <= 16);
}

#[test]
fn a_field_keeps_its_length_unless_it_shrinks_a_lot() {
    let mut ids = Ids::from_file(decode(FIRST.as_bytes()).unwrap(), 7).unwrap();
    let lens = [600, 88, 300, 87, 90].map(|len| {
        let mut next = entry(1);
        next.client.as_mut().unwrap().id = "c".repeat(len).into();
        let field = ids.encode_field("z", &next).unwrap();
        ids.put_unsaved("z", next, field);
        let len = ids.begin_write(std::iter::empty()).bytes().len();
        ids.on_written([]);
        assert_eq!(ids.bytes(), len);
        len
    });
    assert_eq!(lens.map(|len| lens[0] - len), [0, 0, 0, 513, 510]);
}

#[test]
fn fields_that_keep_their_length_are_edited_in_place() {
    let mut ids = Ids::from_file(decode(FIRST.as_bytes()).unwrap(), 7).unwrap();
    let addresses = [200, 100, 150].map(|version| {
        let field = ids.encode_field("z", &entry(version)).unwrap();
        ids.put_unsaved("z", entry(version), field);
        let address = ids.begin_write(std::iter::empty()).bytes().as_ptr();
        ids.on_written([]);
        address
    });
    assert_eq!(addresses, [addresses[0]; 3]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn incremental_write_equals_full_serialization(
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let first: TxnSlotFile = decode(FIRST.as_bytes()).unwrap();
        let entries = first.ids.clone().into_iter();
        let mut current: Entries = entries
            .map(|(id, entry)| (id.into(), entry.into_entry(7)))
            .collect();
        let mut ids = Ids::from_file(first, 7).unwrap();
        let mut writing: Option<BTreeMap<Arc<str>, Option<TxnEntry>>> = None;
        for step in steps {
            match step {
                Step::Put(id, version) => {
                    let (id, next) = (NAMES[id], entry(version));
                    if let Some((known, _)) = current.get_mut(id) {
                        known.clone_from(&next);
                        let field = ids.encode_field(id, &next).unwrap();
                        ids.put_unsaved(id, next, field);
                    }
                }
                Step::Write(changes) if writing.is_none() => {
                    let changes = changes.into_iter();
                    let changes: BTreeMap<Arc<str>, Option<TxnEntry>> = changes
                        .map(|(id, version)| (NAMES[id].into(), version.map(entry)))
                        .collect();
                    let mut expected = current.clone();
                    let mut fields = BTreeMap::new();
                    for (id, next) in &changes {
                        change(&mut expected, id, next.clone());
                        let field = next.as_ref().map(|next| ids.encode_field(id, next).unwrap());
                        fields.insert(id, field.unwrap_or_default());
                    }
                    let text = ids.begin_write(fields.iter().map(|(id, field)| (*id, &**field)));
                    let read: TxnSlotFile = decode(text.bytes()).unwrap();
                    prop_assert_eq!(with_checksum(&encode(&read).unwrap()), file(&expected));
                    writing = Some(changes);
                }
                Step::End(done) => {
                    let changes = writing.take();
                    match changes {
                        Some(changes) if done => {
                            for (id, next) in &changes {
                                change(&mut current, id, next.clone());
                            }
                            ids.on_written(changes);
                        }
                        _ => ids.on_write_failed(),
                    }
                }
                Step::Write(_) => {}
            }
            prop_assert_eq!(ids.is_writing(), writing.is_some());
            let known: Vec<_> = ids.entries().collect();
            let expected = current.iter().map(|(id, (entry, _))| (id, entry));
            prop_assert_eq!(known, expected.collect::<Vec<_>>());
            let padding = 0..=PADDING_MAX * current.len();
            prop_assert!(padding.contains(&(ids.bytes() - file(&current).len())));
            for (id, (entry, _)) in &current {
                prop_assert_eq!(ids.field_len(id), ids.encode_field(id, entry).unwrap().len());
            }
        }
    }
}
