//! Incremental checkpoints of generated shards, without their records.

use std::collections::BTreeMap;

use bytes::Bytes;
use uuid::Uuid;

use crate::backends::s3::format::{Index, Log, ObjectId, Position, Run};
use crate::backends::s3::state::State;
use crate::ids::LogId;
use crate::remote::LogMetadata;
use crate::store::BatchRange;

/// Every record is one byte.
#[derive(Default)]
struct Generator {
    state: State,
    logs: BTreeMap<i64, (LogMetadata, BatchRange)>,
    checkpoints: BTreeMap<ObjectId, Bytes>,
}

fn range(base: i64, last: i64) -> BatchRange {
    BatchRange {
        base,
        last,
        bytes: (last + 1).abs_diff(base),
        max_timestamp: 1_700_000_000_000,
    }
}

fn run(
    object: ObjectId,
    BatchRange {
        base,
        last,
        bytes,
        max_timestamp,
    }: BatchRange,
) -> Run {
    Run {
        first: base,
        last,
        bytes,
        object,
        at: 1_000_000,
        len: bytes,
        crc: u32::MAX,
        summary: (max_timestamp, Some(7)).into(),
        generation: 0,
    }
}

impl Generator {
    fn object(&self) -> ObjectId {
        ObjectId(self.state.sequence + 1, 0)
    }

    /// Appends a run, and keeps the last `retained` bytes.
    fn append(&mut self, number: i64, bytes: i64, retained: i64) -> Log {
        let (object, id) = (
            self.object(),
            LogId {
                topic: Uuid::max(),
                partition: 0,
            },
        );
        let new = || {
            (
                LogMetadata::new(number, id, "orders".to_owned()),
                range(0, 0),
            )
        };
        let (head, part) = self.logs.entry(number).or_insert_with(new);
        let added = range(head.bounds.end, head.bounds.end + bytes - 1);
        *part = if part.bytes < 4 << 20 {
            range(part.base, added.last)
        } else {
            added
        };
        head.bounds.end += bytes;
        head.bounds.start = head.bounds.start.max(head.bounds.end - retained);
        let mut log = Log::new(head);
        (log.parts, log.runs) = (vec![(&*part).into()], vec![run(object, added)]);
        log
    }

    fn commit(&mut self, logs: Vec<Log>) {
        let position = Position {
            round: self.state.position.round + 1,
            ..self.state.position
        };
        assert!(self.state.apply(Index {
            position,
            logs,
            ..Index::default()
        }));
    }

    /// Returns the size of the checkpoint.
    fn sweep(&mut self, is_stored: bool) -> usize {
        let (plan, id) = (self.state.plan_segment(), self.state.next_id());
        let merged = |runs: &[Run]| run(id, range(runs[0].first, runs[runs.len() - 1].last));
        self.state
            .add_object(id, plan.iter().map(|it| merged(&it.1).len).sum());
        for group in &plan {
            self.state.relocate(group, vec![merged(&group.1)]);
        }
        let (draft, mut index) = self.state.checkpoint(true);
        let bytes = index.write(Vec::new(), u32::MAX).unwrap();
        if is_stored {
            self.checkpoints.retain(|id, _| index.parents.contains(id));
            self.checkpoints.insert(draft.id, bytes.clone());
            self.state.record_checkpoint(draft, bytes.len() as u64);
        }
        bytes.len()
    }

    fn load(&self) -> State {
        State::from_chain(
            self.checkpoints
                .iter()
                .map(|(id, bytes)| (*id, Index::read(bytes).unwrap()))
                .collect(),
        )
    }
}

fn whole(state: &mut State) -> Bytes {
    state
        .checkpoint(false)
        .1
        .write(Vec::new(), u32::MAX)
        .unwrap()
}

#[test]
fn a_chain_restores_the_whole_index() {
    let mut longest = 0;
    for seed in 0..20 {
        let (mut it, mut random) = (Generator::default(), fastrand::Rng::with_seed(seed));
        let mut numbers = [0, 1, 2, 3];
        for step in 0..400 {
            let (number, dice) = (&mut numbers[random.usize(..4)], random.u8(..100));
            let retained = if dice < 3 {
                random.i64(0..30 << 20)
            } else {
                i64::MAX
            };
            let mut log = it.append(*number, 1 << random.u8(10..21), retained);
            if dice == 3 {
                (log.deleted, *number) = (true, *number + 4);
            }
            let (mut compacted, end) = (Log::new(&log.metadata()), log.metadata().bounds.end);
            it.commit(vec![log]);
            if dice > 90 {
                let from = random.i64(compacted.start..end);
                let kept = range(from, random.i64(from..end.min(from + (2 << 20))));
                (compacted.cleared, compacted.parts, compacted.runs) = (
                    Some((from, kept.last)),
                    vec![(&kept).into()],
                    vec![run(it.object(), kept)],
                );
                it.commit(vec![compacted]);
            }
            let is_stored = random.u8(..8) > 0;
            if random.bool() && it.sweep(is_stored) > 0 && is_stored && random.u8(..8) == 0 {
                longest = longest.max(it.checkpoints.len());
                let mut loaded = it.load();
                assert!(
                    whole(&mut loaded) == whole(&mut it.state),
                    "seed {seed}, step {step}"
                );
                if random.bool() {
                    it.state = loaded;
                }
            }
        }
    }
    assert!((10..=22).contains(&longest), "{longest}");
}

/// A shard of 100 logs gets 200 kB a second in ten commits, and retention keeps its size.
fn checkpoints_cost_a_tenth_of_the_records(gigabytes: i64, commits: usize) {
    let (mut it, retained) = (Generator::default(), gigabytes * 10_000_000);
    for _ in 0..retained / 500_000 {
        let logs = (0..100)
            .map(|log| it.append(log, 500_000, retained))
            .collect();
        it.commit(logs);
    }
    let (full, mut uploaded, mut unswept) = (it.sweep(true), 0, 0);
    for commit in 1..=commits {
        let logs = (0..100).map(|log| it.append(log, 200, retained)).collect();
        it.commit(logs);
        unswept += 1;
        assert!(unswept <= 256);
        if commit % 20 == 0 && it.state.is_checkpoint_due() {
            (uploaded, unswept) = (uploaded + it.sweep(true), 0);
        }
    }
    let records = commits * 20_000;
    println!("{gigabytes} GB: an index of {full} bytes; {uploaded} bytes for {records} of records");
    assert!(uploaded * 10 <= records);
    it.sweep(true);
    assert!(whole(&mut it.load()) == whole(&mut it.state));
    // Release 0.2 decodes every index like this.
    let newest = it.checkpoints.values().last().unwrap();
    assert!(serde_json::from_slice::<Index>(&newest[..newest.len() - 8]).is_err());
}

#[test]
fn checkpoints_do_not_grow_with_the_shard() {
    for gigabytes in [1, 10] {
        checkpoints_cost_a_tenth_of_the_records(gigabytes, 4400);
    }
}

#[test]
#[ignore = "stage stores: slow"]
fn shard_of_500_gb_has_small_checkpoints() {
    checkpoints_cost_a_tenth_of_the_records(500, 36_000);
}
