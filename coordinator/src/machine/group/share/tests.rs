use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::machine::group::consumer::{Heartbeat, Revision, Topics};

const MEMBERS: [&str; 2] = ["a", "b"];
/// The deliverable batches of a log.
const LOG: [Range<i64>; 6] = [2..9, 9..10, 10..14, 20..33, 34..35, 35..40];
const END: i64 = 41;

fn rules() -> Rules {
    Rules {
        max_locks: 12,
        lock_ms: 5,
        ..ShareConfig::default().rules(None)
    }
}

type Lock = Option<(&'static str, u64)>;

/// A window beside a model that keeps each unfinished record's deliveries and lock.
struct Checked {
    window: Window,
    stored: Progress,
    records: BTreeMap<i64, (i16, Lock)>,
}

impl Checked {
    fn fetch(&mut self, member: &'static str, max: i64, is_exact: bool, now: u64) -> Vec<Acquired> {
        let Some((free, _)) = self.window.available(0, &rules()) else {
            return Vec::new();
        };
        let mut claim = Claim::new(member.into(), max, is_exact, 4);
        let batches = LOG.into_iter().filter(|it| it.end > free.start);
        self.window
            .acquire((free.start..END, batches), &mut claim, &rules(), now);
        assert!(self.window.is_held(&claim));
        assert!(!is_exact || claim.records_left() >= 0);
        let mut available = self.records.iter_mut().filter(|it| it.1.1.is_none());
        for (range, count) in &claim.acquired {
            assert!(*count < 5 || (claim.acquired.len(), range.end - range.start) == (1, 1));
            for offset in range.clone() {
                let (lowest, record) = available.next().unwrap();
                assert_eq!((offset, *count), (*lowest, record.0 + 1));
                record.1 = Some((member, now + 5));
            }
        }
        claim.acquired
    }

    fn acknowledge(&mut self, member: &'static str, first: i64, types: &[i8], now: u64) {
        let offsets = (first..).zip(types);
        let ack = (first, offsets.clone().last().unwrap().0, types.to_vec());
        let is_held = |it| {
            self.records
                .get(&it)
                .and_then(|it| it.1)
                .is_some_and(|it| it.0 == member)
        };
        let is_valid = offsets
            .clone()
            .all(|it| it.0 < self.stored.start_offset || is_held(it.0));
        assert_eq!(
            self.window
                .acknowledge(member, &[ack], &rules(), now)
                .is_ok(),
            is_valid
        );
        for (offset, kind) in offsets.filter(|_| is_valid) {
            match (kind, self.records.get_mut(&offset)) {
                (2, Some(record)) => *record = (record.0 + 1, None),
                (4, Some(record)) => record.1 = Some((member, now + 5)),
                _ => drop(self.records.remove(&offset)),
            }
        }
    }

    fn release(&mut self, ends: impl Fn(&str, u64) -> bool) {
        self.window.release(&ends, &rules());
        for record in self.records.values_mut() {
            record.0 += i16::from(record.1.take_if(|it| ends(it.0, it.1)).is_some());
        }
    }

    fn save(&mut self) {
        self.records.retain(|_, it| it.0 < 5);
        if let Some(progress) = self.window.take_unsaved() {
            assert!(progress.is_valid() && progress.start_offset >= self.stored.start_offset);
            self.stored = progress;
        }
        for offset in LOG.into_iter().flatten() {
            assert_eq!(
                self.stored.lag(offset, offset + 1) == 1,
                self.records.contains_key(&offset)
            );
        }
    }

    fn crash(&mut self) {
        self.window = Window::new(&self.stored);
        self.records.values_mut().for_each(|it| it.1 = None);
    }
}

proptest! {
    #[test]
    fn a_window_matches_the_model_and_drains(steps in prop::collection::vec(
        (0..20, 0..2_usize, 1..14_i64, prop::collection::vec(0..5_i8, 1..4)), 0..120,
    )) {
        let mut it = Checked {
            window: Window::new(&Progress::at(0)),
            stored: Progress::at(0),
            records: LOG.into_iter().flatten().map(|it| (it, (0, None))).collect(),
        };
        for (now, (step, member, n, types)) in (0..).zip(steps) {
            let (member, start) = (MEMBERS[member], it.stored.start_offset);
            match step {
                0..6 => drop(it.fetch(member, n, step < 3, now)),
                6..14 => it.acknowledge(member, (start + n - 2).max(0), &types, now),
                14 | 15 => it.release(|_, deadline| deadline <= now),
                16 | 17 => it.release(|holder, _| holder == member),
                18 => it.crash(),
                _ => {
                    it.window.advance(n);
                    it.records.retain(|offset, _| *offset >= n);
                }
            }
            it.save();
        }
        it.crash();
        for _ in 0..END {
            for offset in it.fetch("a", 9, false, 0).into_iter().flat_map(|it| it.0) {
                it.acknowledge("a", offset, &[1], 0);
            }
            it.save();
        }
        prop_assert_eq!(it.stored, Progress::at(END));
    }
}

/// The topics `0`, `1` and so on, with this many partitions each.
struct Uniform(u32);

impl Topics for Uniform {
    fn revision(&self) -> Revision {
        (0, 0)
    }

    fn find(&self, name: &str) -> Option<(Uuid, u32)> {
        Some((Uuid::from_u128(name.parse().ok()?), self.0))
    }

    fn name(&self, _: Uuid) -> Option<Arc<str>> {
        None
    }
}

fn join(group: &mut Arc<ShareGroup>, member: u32, partitions: u32) {
    let request = Heartbeat {
        member_id: member.to_string().into(),
        names: Some(["0", "1", "2", "missing"].map(Arc::from).into()),
        ..Heartbeat::default()
    };
    group
        .heartbeat(&request, &Uniform(partitions), &rules())
        .unwrap();
}

#[test]
fn assignments_are_complete_and_balanced() {
    for partitions in 1..9 {
        let mut group = Arc::default();
        for members in 1..12 {
            join(&mut group, members, partitions);
            let all: Vec<_> = group
                .members
                .keys()
                .map(|it| group.assignment(it))
                .collect();
            let sizes = all.iter().map(std::collections::BTreeSet::len);
            assert!(sizes.clone().max().unwrap() <= sizes.min().unwrap() + 1);
            let mut readers = BTreeMap::new();
            all.iter()
                .flatten()
                .for_each(|it| *readers.entry(it).or_insert(0) += 1);
            assert_eq!(readers.len(), 3 * partitions as usize);
            assert!(
                readers
                    .values()
                    .all(|it| *it == members.div_ceil(partitions))
            );
            assert!(serde_json::to_vec(&group).unwrap().len() <= group.bytes());
        }
    }
}

#[test]
fn late_and_fenced_saves_change_nothing() {
    let (mut group, key) = (Arc::<ShareGroup>::default(), (Uuid::nil(), 0));
    let [old, new] = [1, 2].map(Uuid::from_u128);
    let at = |offset| Arc::new(Progress::at(offset));
    for (update, token, result, start) in [
        (Update::Check(old), old, Updated::Fenced, None),
        (Update::Open(3), old, Updated::Opened(old, at(3)), Some(3)),
        (Update::Save(old, 2, at(7)), old, Updated::Saved, Some(7)),
        (Update::Save(old, 1, at(5)), old, Updated::Saved, Some(7)),
        (Update::Open(99), new, Updated::Opened(new, at(7)), Some(7)),
        (Update::Save(old, 3, at(9)), new, Updated::Fenced, Some(7)),
    ] {
        assert_eq!(group.update(key, &update, token), result);
        assert_eq!(group.progress(key).map(|it| it.start_offset), start);
    }
    group.reset(key, 0);
    assert_eq!(
        group.update(key, &Update::Save(new, 9, at(9)), old),
        Updated::Fenced
    );
}

#[test]
fn an_added_partition_starts_at_its_beginning() {
    let (mut group, id) = (Arc::default(), Uuid::nil());
    join(&mut group, 1, 1);
    join(&mut group, 1, 2);
    for (number, start) in [(0, 50), (1, 0)] {
        group.update((id, number), &Update::Open(50), id);
        assert_eq!(group.progress((id, number)).unwrap().start_offset, start);
    }
}

#[test]
fn a_rewind_forgets_only_the_offsets_that_the_log_lost() {
    let (mut group, key) = (Arc::<ShareGroup>::default(), (Uuid::nil(), 0));
    let progress = Progress {
        start_offset: 4,
        ranges: vec![(6, 1), (10, -1)],
    };
    group.update(key, &Update::Open(0), key.0);
    group.update(key, &Update::Save(key.0, 1, progress.into()), key.0);
    for (end, lag) in [(12, 12), (8, 14), (2, 18)] {
        Arc::make_mut(&mut group).rewind(|_| end);
        assert_eq!(group.progress(key).unwrap().lag(0, 20), lag);
    }
}

#[test]
fn a_last_delivery_shares_its_fetch_with_no_other_partition() {
    let mut claim = Claim::new("a".into(), 9, false, 9);
    for (deliveries, expected) in [(0, vec![(0..2, 1)]), (4, vec![])] {
        let mut window = Window::new(&Progress {
            start_offset: 0,
            ranges: vec![(2, deliveries)],
        });
        window.acquire((0..2, std::iter::once(0..2)), &mut claim, &rules(), 0);
        assert_eq!(claim.acquired, expected);
        claim = claim.remainder();
    }
}
