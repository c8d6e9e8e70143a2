//! The offsets of some groups as a compacted log: the newest record of each key, in the order of
//! their changes. It is derived from the groups' tables, and never stored.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::tombstones::is_expired;
use super::{CommittedOffset, Key};

/// The group whose tombstone marks the end of an otherwise empty log.
const PLACEHOLDER: &str = "__fencepost_placeholder";

/// Internal: a record of `__consumer_offsets`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetRecord {
    /// The group ID.
    pub group: Arc<str>,
    /// The topic and partition; `None` in the tombstone of a group.
    pub key: Key,
    /// `None` in a tombstone.
    pub value: Option<CommittedOffset>,
    /// When it was committed or deleted, in ms since the Unix epoch.
    pub timestamp_ms: i64,
}

/// Internal: one partition of `__consumer_offsets`.
#[derive(Debug, Default)]
pub struct OffsetLog {
    records: BTreeMap<i64, OffsetRecord>,
    /// The position of each group's records.
    groups: BTreeMap<Arc<str>, BTreeMap<Key, i64>>,
    /// The positions of tombstones, of which some have been replaced.
    tombstones: VecDeque<i64>,
    next: i64,
    /// A reader may have seen an end above 0.
    was_used: bool,
}

impl OffsetLog {
    /// Drops all records. Later ones follow the dropped ones, and are at least at `base`.
    pub(crate) fn restart(&mut self, base: i64, has_predecessor: bool) {
        *self = Self {
            next: self.next.max(base),
            was_used: self.was_used || has_predecessor || !self.records.is_empty(),
            ..Self::default()
        };
    }

    /// Keeps the end from falling back to 0 in a log that was rebuilt without records.
    pub(crate) fn keep_end(&mut self, now_ms: i64) {
        if self.was_used && self.records.is_empty() {
            self.delete(&PLACEHOLDER.into(), now_ms);
        }
    }

    /// The position after the last record; 0 without records.
    pub fn end(&self) -> i64 {
        self.records.last_key_value().map_or(0, |it| it.0 + 1)
    }

    /// The records from a position on.
    pub fn read(&self, from: i64) -> impl Iterator<Item = (i64, &OffsetRecord)> {
        self.records.range(from..).map(|(at, it)| (*at, it))
    }

    /// Appends what differs between a group's records and `offsets`, which are in order of keys.
    pub(crate) fn update<'a>(
        &mut self,
        group: &Arc<str>,
        offsets: impl Iterator<Item = (Key, &'a CommittedOffset)>,
        now_ms: i64,
    ) {
        let known = self.groups.get(group).into_iter().flatten();
        let known = known.filter_map(|(key, at)| Some((key, self.records[at].value.as_ref()?)));
        let mut known = known.peekable();
        let mut changes = Vec::new();
        for (key, value) in offsets {
            while let Some((gone, _)) = known.next_if(|it| *it.0 < key) {
                changes.push((gone.clone(), None));
            }
            if known
                .next_if(|it| *it.0 == key)
                .is_none_or(|it| it.1 != value)
            {
                changes.push((key, Some(value.clone())));
            }
        }
        changes.extend(known.map(|it| (it.0.clone(), None)));
        for (key, value) in changes {
            self.append(group, key, value, now_ms);
        }
    }

    /// Appends the tombstones of a group's offsets, and then its own.
    pub(crate) fn delete(&mut self, group: &Arc<str>, now_ms: i64) {
        self.update(group, std::iter::empty(), now_ms);
        let last = self
            .groups
            .get(group)
            .and_then(|it| it.iter().max_by_key(|it| it.1));
        if last.is_none_or(|(key, _)| key.is_some()) {
            self.append(group, None, None, now_ms);
        }
    }

    /// Appends tombstones that a reader of an earlier log may have missed.
    pub(crate) fn repeat(
        &mut self,
        group: &Arc<str>,
        keys: impl Iterator<Item = Key>,
        now_ms: i64,
    ) {
        keys.for_each(|key| self.append(group, key, None, now_ms));
    }

    fn append(&mut self, group: &Arc<str>, key: Key, value: Option<CommittedOffset>, now_ms: i64) {
        let positions = self.groups.entry(group.clone()).or_default();
        if let Some(replaced) = positions.insert(key.clone(), self.next) {
            self.records.remove(&replaced);
        }
        self.tombstones.extend(value.is_none().then_some(self.next));
        let record = OffsetRecord {
            group: group.clone(),
            key,
            timestamp_ms: value.as_ref().and_then(|it| it.commit_ms).unwrap_or(now_ms),
            value,
        };
        self.records.insert(self.next, record);
        self.next += 1;
    }

    /// Drops old tombstones. The last record stays, so that the end does not go back.
    pub(crate) fn expire(&mut self, now_ms: i64) {
        while let Some(&at) = self.tombstones.front()
            && at + 1 < self.next
            && (self.records.get(&at)).is_none_or(|it| is_expired(it.timestamp_ms, now_ms))
        {
            self.tombstones.pop_front();
            if let Some(record) = self.records.remove(&at)
                && let Some(positions) = self.groups.get_mut(&record.group)
                && positions.remove(&record.key).is_some()
                && positions.is_empty()
            {
                self.groups.remove(&record.group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::TOMBSTONE_MS;
    use super::*;

    /// A reader that misses changes, but no hour's worth, ends with the groups' offsets.
    #[test]
    fn a_slow_reader_converges() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut log = OffsetLog::default();
            let mut truth = BTreeMap::<Arc<str>, BTreeMap<Key, CommittedOffset>>::new();
            let mut seen = truth.clone();
            let mut position = 0;
            for step in 0..200 {
                let group: Arc<str> = rng.u8(..3).to_string().into();
                let key = Some((rng.u8(..2).to_string().into(), rng.i32(0..3)));
                let offsets = truth.entry(group.clone()).or_default();
                let now_ms = step * TOMBSTONE_MS / 20;
                match rng.u8(..8) {
                    0 => {
                        offsets.clear();
                        log.delete(&group, now_ms);
                    }
                    1 | 2 => drop(offsets.remove(&key)),
                    _ => drop(offsets.insert(key, committed(rng.i64(0..3)))),
                }
                let end = log.end();
                log.update(
                    &group,
                    offsets.iter().map(|it| (it.0.clone(), it.1)),
                    now_ms,
                );
                log.expire(now_ms);
                assert!(log.end() >= end && log.read(0).count() <= 21, "seed {seed}");
                if step % 10 != 9 && rng.bool() {
                    continue;
                }
                for (at, record) in log.read(position) {
                    let own = seen.entry(record.group.clone()).or_default();
                    match (&record.key, record.value.clone()) {
                        (None, _) => own.clear(),
                        (key, None) => drop(own.remove(key)),
                        (key, Some(value)) => drop(own.insert(key.clone(), value)),
                    }
                    position = at + 1;
                }
                truth.retain(|_, it| !it.is_empty());
                seen.retain(|_, it| !it.is_empty());
                assert_eq!(seen, truth, "seed {seed}");
            }
        }
    }

    fn committed(offset: i64) -> CommittedOffset {
        CommittedOffset {
            offset,
            leader_epoch: None,
            metadata: "".into(),
            commit_ms: None,
            expire_ms: None,
            seq: None,
        }
    }
}
