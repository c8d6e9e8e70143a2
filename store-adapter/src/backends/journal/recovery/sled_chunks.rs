//! Stores the local index's values in chunks. sled keeps a page of over 128 KiB in a file of its
//! own, and leaks some of those files when it replaces the page.
//!
//! The first chunk has the value's key. Version 0.2.0 reads only that, and rejects its checksum.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::local_index::IndexChange;

/// A page holds about 16 values.
const CHUNK_BYTES: usize = 2048;
/// The start of the keys of later chunks.
const PREFIX: &[u8] = b"\xffchunk";

fn later_keys(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (1..u32::MAX).map(move |number| [PREFIX, key, &number.to_be_bytes()].concat())
}

pub(super) fn scan(db: &sled::Db, prefix: &[u8]) -> sled::Result<Vec<(Bytes, Bytes)>> {
    let mut entries = Vec::new();
    for entry in db.scan_prefix(prefix) {
        let (key, first) = entry?;
        if key.starts_with(PREFIX) {
            continue;
        }
        let mut value = first.to_vec();
        if first.len() == CHUNK_BYTES {
            for chunk in later_keys(&key).map_while(|it| db.get(it).transpose()) {
                value.extend_from_slice(&chunk?);
            }
        }
        entries.push((Bytes::copy_from_slice(&key), value.into()));
    }
    Ok(entries)
}

pub(super) fn apply(db: &sled::Db, changes: &[IndexChange]) -> sled::Result<()> {
    let mut latest = BTreeMap::new();
    for change in changes {
        match change {
            IndexChange::Put(key, value) => latest.insert(&key[..], Some(&value[..])),
            IndexChange::Remove(key) => latest.insert(&key[..], None),
        };
    }
    let mut batch = sled::Batch::default();
    for (key, value) in latest {
        let mut chunks = value.unwrap_or_default().chunks(CHUNK_BYTES);
        match value {
            Some(_) => batch.insert(key, chunks.next().unwrap_or_default()),
            None => batch.remove(key),
        }
        for key in later_keys(key) {
            match chunks.next() {
                Some(chunk) => batch.insert(key, chunk),
                None if db.contains_key(&key)? => batch.remove(key),
                None => break,
            }
        }
    }
    db.apply_batch(batch)
}

#[cfg(test)]
mod tests {
    use super::super::local_index::{IndexStore, MemoryIndex};
    use super::*;

    #[test]
    fn values_of_any_size_read_back_and_leave_nothing_behind() {
        let (dir, model) = (tempfile::tempdir().unwrap(), MemoryIndex::new());
        let (db, mut random) = (sled::open(dir.path()).unwrap(), fastrand::Rng::with_seed(1));
        // As version 0.2.0 stored it.
        db.insert([0], vec![7; 5000]).unwrap();
        model
            .apply(&[IndexChange::Put(vec![0], vec![7; 5000])])
            .unwrap();
        for _ in 0..200 {
            assert!(scan(&db, &[]) == Ok(model.scan(&[]).unwrap()));
            let changes = [(); 4].map(|()| {
                let key = vec![0; random.usize(1..9)];
                match random.choice([0, 1, 2047, 2048, 2049, 4096, 140_000]) {
                    Some(len) if random.bool() => IndexChange::Put(key, vec![random.u8(..); len]),
                    _ => IndexChange::Remove(key),
                }
            });
            apply(&db, &changes).unwrap();
            model.apply(&changes).unwrap();
        }
        apply(
            &db,
            &(1..9)
                .map(|len| IndexChange::Remove(vec![0; len]))
                .collect::<Vec<_>>(),
        )
        .unwrap();
        assert!(db.is_empty());
        assert_eq!(dir.path().join("blobs").read_dir().unwrap().count(), 0);
    }
}
