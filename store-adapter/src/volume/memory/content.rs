//! The content of one simulated file, both in the page cache and on disk, so that a simulated power
//! cut can lose or tear unsynced writes.

use bytes::Bytes;

/// The unit of atomic disk writes, in bytes.
const SECTOR: usize = 512;

/// The durability of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// In the cache; the next sync writes it.
    Dirty,
    /// A sync failed on it: it reads back from the cache, and no later sync writes it. Some of it
    /// may be on the disk.
    SyncFailed,
    /// On disk. It stays in the list only while a write's sync has failed, to preserve their order.
    Synced,
}

#[derive(Debug)]
struct Write {
    offset: usize,
    /// `None` truncates the file at `offset`.
    data: Option<Bytes>,
    stage: Stage,
}

impl Write {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match &self.data {
            Some(data) => put(bytes, self.offset, data),
            None => bytes.truncate(self.offset),
        }
    }
}

/// One file's bytes.
#[derive(Debug, Default)]
pub(super) struct Content {
    cache: Vec<u8>,
    disk: Vec<u8>,
    writes: Vec<Write>,
}

impl Content {
    /// A file whose content is all on disk.
    pub(super) fn durable(disk: Vec<u8>) -> Self {
        Self {
            cache: disk.clone(),
            disk,
            writes: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.cache.len()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.cache
    }

    pub(super) fn write(&mut self, offset: usize, data: Bytes) {
        self.change(offset, Some(data));
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.change(len, None);
    }

    fn change(&mut self, offset: usize, data: Option<Bytes>) {
        let write = Write {
            offset,
            data,
            stage: Stage::Dirty,
        };
        write.apply(&mut self.cache);
        self.writes.push(write);
    }

    pub(super) fn read(&self, offset: usize, len: usize) -> Bytes {
        let start = offset.min(self.cache.len());
        let end = start.saturating_add(len).min(self.cache.len());
        Bytes::copy_from_slice(&self.cache[start..end])
    }

    /// A sync that succeeds.
    pub(super) fn sync(&mut self) {
        for write in &mut self.writes {
            if write.stage == Stage::Dirty {
                write.stage = Stage::Synced;
            }
        }
        if self.writes.iter().all(|write| write.stage == Stage::Synced) {
            for write in self.writes.drain(..) {
                write.apply(&mut self.disk);
            }
        }
    }

    /// A sync that fails: the kernel reports it once and drops the pages' dirty marks.
    pub(super) fn fail_sync(&mut self) {
        for write in &mut self.writes {
            if write.stage == Stage::Dirty {
                write.stage = Stage::SyncFailed;
            }
        }
    }

    /// The content on disk after a power cut. Of the unsynced writes, it keeps none, all, a prefix,
    /// or a random subset of sectors.
    pub(super) fn after_power_cut(&self, rng: &mut fastrand::Rng) -> Vec<u8> {
        let mut disk = self.disk.clone();
        let unsynced = |write: &&Write| write.stage != Stage::Synced;
        let mut surviving_bytes: usize = self
            .writes
            .iter()
            .filter(unsynced)
            .map(|w| w.data.as_ref().map_or(0, Bytes::len))
            .sum();
        // 0: none, 1: all, 2: a prefix, 3: random sectors.
        let kind = rng.u8(0..4);
        surviving_bytes = match kind {
            0 => 0,
            1 => surviving_bytes,
            _ => rng.usize(0..=surviving_bytes),
        };
        for write in &self.writes {
            match &write.data {
                _ if write.stage == Stage::Synced => write.apply(&mut disk),
                None if rng.bool() => write.apply(&mut disk),
                None => {}
                Some(data) if kind == 3 => put_sectors(&mut disk, write.offset, data, rng),
                Some(data) => {
                    let len = surviving_bytes.min(data.len());
                    surviving_bytes -= len;
                    put(&mut disk, write.offset, &data[..len]);
                }
            }
        }
        disk
    }
}

/// Writes `data` at `offset`. If that is past the end, the gap is filled with zeros.
fn put(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if data.is_empty() {
        return;
    }
    let end = offset + data.len();
    if offset == bytes.len() {
        bytes.extend_from_slice(data);
        return;
    }
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(data);
}

/// Writes a random subset of the sectors of `data`.
fn put_sectors(disk: &mut Vec<u8>, start: usize, data: &[u8], rng: &mut fastrand::Rng) {
    let mut at = 0;
    while at < data.len() {
        let offset = start + at;
        let len = (SECTOR - offset % SECTOR).min(data.len() - at);
        if rng.bool() {
            put(disk, offset, &data[at..at + len]);
        }
        at += len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(content: &Content, seed: u64) -> Vec<u8> {
        content.after_power_cut(&mut fastrand::Rng::with_seed(seed))
    }

    #[test]
    fn power_cut_keeps_synced_data_and_some_unsynced_data() {
        let mut content = Content::default();
        content.write(0, Bytes::from(vec![1; 1024]));
        content.sync();
        content.write(1024, Bytes::from(vec![2; 2048]));
        assert_eq!(content.len(), 3072);
        let kept: Vec<_> = (0..100).map(|seed| after(&content, seed)).collect();
        assert!(kept.iter().all(|disk| disk[..1024] == [1; 1024]));
        assert!(kept.iter().any(|disk| disk.len() == 1024));
        assert!(
            kept.iter()
                .any(|disk| disk.len() == 3072 && !disk[1024..].contains(&0))
        );
        // A torn end, and a later sector without an earlier one.
        assert!(kept.iter().any(|disk| disk.len() % SECTOR != 0));
        let hole = |disk: &Vec<u8>| disk.len() > 2048 && disk[1024..1536] == [0; 512];
        assert!(kept.iter().any(hole));
        assert_eq!(after(&content, 7), after(&content, 7));
    }

    #[test]
    fn later_sync_does_not_persist_data_of_a_failed_sync() {
        let mut content = Content::default();
        content.write(0, Bytes::from_static(b"lost"));
        content.fail_sync();
        content.sync();
        content.write(4, Bytes::from_static(b"kept"));
        content.sync();
        assert_eq!(content.bytes(), b"lostkept");
        let kept: Vec<_> = (0..50).map(|seed| after(&content, seed)).collect();
        assert!(kept.iter().all(|disk| disk[4..] == *b"kept"));
        assert!(kept.iter().any(|disk| disk[..4] == [0; 4]));
        assert!(kept.iter().any(|disk| disk[..4] == *b"lost"));
    }
}
