//! Stores the local index's values in chunks. sled keeps a page of over 128 KiB in a file of its
//! own, and leaks some of those files when it replaces the page.
//!
//! The first chunk has the value's key. Version 0.2.0 reads only that, and rejects its checksum.

use bytes::Bytes;

use super::local_index::IndexChange;

/// A page holds about 16 values.
const CHUNK_BYTES: usize = 2048;
/// The start of the keys of later chunks.
const PREFIX: &[u8] = b"\xffchunk";
/// The bytes per flush. sled writes several times as many, in buffers of 512 KiB.
const STEP_BYTES: usize = 128 << 10;
/// Even a small change can rewrite its page, so it counts as this many bytes.
const CHANGE_BYTES: usize = 256;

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

/// Applies `changes` in small steps, and flushes each. With seven buffers in flight, sled can
/// deadlock: its I/O threads wait for a lock whose holder waits for a queued file truncation.
pub(super) fn apply(db: &sled::Db, changes: &[IndexChange]) -> sled::Result<()> {
    let mut unflushed = 0;
    let mut set = |key: &[u8], chunk: Option<&[u8]>| -> sled::Result<()> {
        let old = match chunk {
            Some(chunk) => db.insert(key, chunk)?,
            None => db.remove(key)?,
        };
        let changed = chunk.or(old.as_deref()).unwrap_or_default();
        unflushed += changed.len().max(CHANGE_BYTES);
        if unflushed >= STEP_BYTES {
            unflushed = 0;
            db.flush()?;
        }
        Ok(())
    };
    for change in changes {
        let (key, value) = match change {
            IndexChange::Put(key, value) => (key, Some(&value[..])),
            IndexChange::Remove(key) => (key, None),
        };
        let mut chunks = value.unwrap_or_default().chunks(CHUNK_BYTES);
        set(key, value.map(|_| chunks.next().unwrap_or_default()))?;
        for key in later_keys(key) {
            let chunk = chunks.next();
            if chunk.is_none() && !db.contains_key(&key)? {
                break;
            }
            set(&key, chunk)?;
        }
    }
    db.flush().map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::local_index::{IndexStore, MemoryIndex};
    use super::*;

    #[test]
    fn values_of_any_size_read_back_and_leave_nothing_behind() {
        let (dir, model) = (tempfile::tempdir().unwrap(), MemoryIndex::new());
        let config = sled::Config::new().path(dir.path()).flush_every_ms(None);
        let (db, mut random) = (config.open().unwrap(), fastrand::Rng::with_seed(1));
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
            assert_eq!(db.flush(), Ok(0), "writes were left in flight");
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
