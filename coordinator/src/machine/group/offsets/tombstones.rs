//! The recent deletions in a group. They are stored with its offsets, so that a reader of
//! `__consumer_offsets` gets their tombstones from the next coordinator too.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{OffsetBook, OffsetTable, PrepareError, size};

/// Internal: how long a tombstone is kept at least.
pub const TOMBSTONE_MS: i64 = 3_600_000;

/// A topic and partition. `None` stands for the group itself.
pub(crate) type Key = Option<(Arc<str>, i32)>;

/// When each key was deleted, in ms since the Unix epoch.
pub(crate) type Tombstones = BTreeMap<Key, i64>;

pub(super) fn is_expired(deleted_ms: i64, now_ms: i64) -> bool {
    deleted_ms.saturating_add(TOMBSTONE_MS) < now_ms
}

impl OffsetTable {
    pub(crate) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    pub(crate) fn set_tombstones(&mut self, tombstones: Tombstones) {
        self.bytes -= size::of_tombstones(&self.tombstones);
        self.bytes += size::of_tombstones(&tombstones);
        self.tombstones = tombstones;
    }

    /// The keys that it has and `next` lacks. A group that never had a commit has none.
    fn deleted_in<'a>(&'a self, next: &'a Self) -> impl Iterator<Item = Key> {
        let offsets = self.committed.iter().flat_map(move |(topic, partitions)| {
            let gone = (partitions.keys()).filter(move |it| next.get(topic, **it).is_none());
            gone.map(|it| Some((topic.clone(), *it)))
        });
        offsets.chain((self.next_seq > 0 && next.is_group_absent()).then_some(None))
    }
}

impl OffsetBook {
    /// Call it before each write. With `adds`, the write gets tombstones for what it deletes.
    pub(crate) fn update_tombstones(&mut self, now_ms: i64, adds: bool) {
        if !self.must_write() {
            return;
        }
        let old = &self.durable;
        let new = &self.working;
        let mut all = old.tombstones.clone();
        all.retain(|key, at| {
            let is_back = key
                .as_ref()
                .is_some_and(|it| new.get(&it.0, it.1).is_some());
            !is_back && !is_expired(*at, now_ms)
        });
        if adds {
            all.extend(old.deleted_in(new).map(|key| (key, now_ms)));
        }
        if all != new.tombstones {
            Arc::make_mut(&mut self.working).set_tombstones(all);
        }
    }

    /// Prepares a write if a tombstone has expired.
    pub(crate) fn expire_tombstones(&mut self, now_ms: i64) -> Result<(), PrepareError> {
        if (self.durable.tombstones.values()).any(|at| is_expired(*at, now_ms)) {
            self.prepare_bounded(0, |_| {})?;
        }
        Ok(())
    }

    pub(crate) fn has_tombstones(&self) -> bool {
        !self.durable.tombstones.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::super::CommitContext;
    use super::super::table_tests::new;
    use super::*;
    use crate::volume::format::{GroupOffsetsFile, PreservedFields};

    /// Through failed writes and restarts, the file has exactly the deletions of the last hour.
    #[test]
    fn every_stored_deletion_has_a_tombstone_for_an_hour() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut book = OffsetBook::default();
            let mut expected = Tombstones::new();
            for step in 0..100 {
                let now_ms = step * TOMBSTONE_MS / 10;
                let partition = rng.i32(0..3);
                match rng.u8(..6) {
                    0 => book.delete_group().map(drop),
                    1 => book.delete(&[("t".into(), partition)]).map(drop),
                    2 => book.purge(|_, _| true).map(drop),
                    3 => book.expire_tombstones(now_ms),
                    _ => (book.commit(vec![new("t", partition, 1)], &CommitContext::default()))
                        .map(drop),
                }
                .unwrap();
                book.update_tombstones(now_ms, true);
                let Some(image) = book.image().filter(|_| rng.bool()) else {
                    continue;
                };
                if rng.u8(..4) == 0 {
                    book.on_write_failed();
                    continue;
                }
                let old = book.durable();
                let table = &image.table;
                expected.retain(|_, at| now_ms - *at <= TOMBSTONE_MS);
                for partition in 0..3 {
                    let key = Some(("t".into(), partition));
                    if table.get("t", partition).is_some() {
                        expected.remove(&key);
                    } else if old.get("t", partition).is_some() {
                        expected.insert(key, now_ms);
                    }
                }
                if table.is_deleted() && !old.is_group_absent() {
                    expected.insert(None, now_ms);
                }
                let file = GroupOffsetsFile::of("g", table, &PreservedFields::default());
                let (read, preserved) = file.into_table(now_ms);
                assert_eq!(read.tombstones, expected, "seed {seed}");
                assert!(read == **table && preserved.extra.is_empty(), "seed {seed}");
                book.on_write_succeeded(&image);
                if rng.bool() {
                    book = OffsetBook::restore(read);
                }
            }
        }
    }
}
