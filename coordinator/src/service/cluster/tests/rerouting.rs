//! Partitions move between two leaders while their markers are queued. Meanwhile the coordinator is
//! taken over, and the old one keeps running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::volume::Volume as _;

use super::queues::{queues, receiver};
use super::txns::{FakePorts, TxnBroker, ids, site};
use super::world::{ProcessId, Site, host};
use crate::machine::txn::{AddResult, Session, TxnError};
use crate::service::marker_queue::{MarkerQueues, ReceivedEntry};
use crate::volume::format::{MarkerQueueFile, decode};
use crate::volume::layout::StateFile;

/// The partition number that stands for the group.
const GROUP: i32 = -1;

struct SplitMix64(u64);

impl SplitMix64 {
    /// SplitMix64.
    fn next(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.0;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % below
    }

    fn leader(&mut self) -> BrokerId {
        BrokerId(1 + i32::try_from(self.next(2)).unwrap())
    }
}

/// A coordinator with its queues.
struct Coordinator {
    running: TxnBroker,
    queues: MarkerQueues,
}

impl Coordinator {
    fn settle(&self, site: &Site) {
        let (queues, txns) = (self.queues.clone(), self.running.txns.clone());
        let settled = site.world.run(async move {
            for id in txns.ids_with_pending_markers() {
                queues.reconcile(&txns, &id, BrokerId(0), |_| false).await;
            }
        });
        settled.unwrap();
    }

    fn sweep(&self, site: &Site) {
        let (queues, txns) = (self.queues.clone(), self.running.txns.clone());
        let swept = site
            .world
            .run(async move { queues.remove_obsolete(&txns).await });
        swept.unwrap().unwrap();
    }
}

/// Two leaders and a succession of coordinators.
struct Scenario {
    site: Site,
    fakes: Arc<FakePorts>,
    current: Coordinator,
    /// The previous coordinator, which has not noticed the takeover.
    zombie: Option<Coordinator>,
    process: ProcessId,
    receivers: BTreeMap<BrokerId, MarkerQueues>,
    /// For each partition, the transactions whose marker it has.
    logs: BTreeMap<i32, BTreeSet<u64>>,
    /// Entries that were applied but not yet confirmed.
    unconfirmed: Vec<(BrokerId, ReceivedEntry)>,
    id: String,
    seed: u64,
}

/// A coordinator's node runs as process `process`, and its transaction tasks as `process` plus this
/// offset. The tasks can therefore outlive the node.
const TXN_PROCESS_OFFSET: ProcessId = 1_000;

impl Scenario {
    fn start(seed: u64) -> Self {
        let site = site(seed);
        let fakes = Arc::new(FakePorts::default());
        let current = Self::coordinator(&site, &fakes, 1);
        let receivers = [1, 2].map(|number| {
            let process = 100 + ProcessId::try_from(number).unwrap();
            (BrokerId(number), receiver(&site, number, process))
        });
        let [id, ..] = ids();
        Self {
            site,
            fakes,
            current,
            zombie: None,
            process: 1,
            receivers: receivers.into(),
            logs: BTreeMap::new(),
            unconfirmed: Vec::new(),
            id,
            seed,
        }
    }

    fn coordinator(site: &Site, fakes: &Arc<FakePorts>, process: ProcessId) -> Coordinator {
        let node = site.start(process);
        let running = TxnBroker::serve(site, fakes, node, process + TXN_PROCESS_OFFSET);
        assert!(running.ready());
        let queues = queues(site, process + TXN_PROCESS_OFFSET, &running);
        *fakes.queue.lock() = Some(queues.clone());
        Coordinator { running, queues }
    }

    /// Starts a new coordinator. The previous one continues with its stale state.
    fn take_over(&mut self) {
        if self.zombie.take().is_some() {
            self.site.world.kill(self.process - 1 + TXN_PROCESS_OFFSET);
        }
        self.site.world.kill(self.process);
        self.process += 1;
        self.site.host = host("a", self.process);
        let next = Self::coordinator(&self.site, &self.fakes, self.process);
        self.zombie = Some(std::mem::replace(&mut self.current, next));
        self.finish();
    }

    fn finish(&self) {
        let txns = self.current.running.txns.clone();
        let finished = self.site.world.run(async move {
            for id in txns.prepared_ids() {
                // Its first entry may have to wait for a leader.
                txns.reconcile(&id).await.unwrap_or_default();
            }
        });
        finished.unwrap();
    }

    fn set_leader(&self, number: i32, by: BrokerId) {
        self.fakes.leaders.lock().insert(number, by);
    }

    /// The leader applies its queue entries to the partitions that it leads.
    fn receive(&mut self, leader: BrokerId) {
        let receiver = self.receivers[&leader].clone();
        let received = self
            .site
            .world
            .run(async move { receiver.received_entries().await });
        for one in received.unwrap().unwrap() {
            let targets = one.file.pending_work();
            let mut numbers: Vec<i32> = targets.partitions.values().flatten().copied().collect();
            numbers.extend(targets.groups.iter().map(|_| GROUP));
            let leaders = self.fakes.leaders.lock().clone();
            let txn_seq = one.file.txn_seq.unwrap();
            let mut incomplete = false;
            for number in numbers {
                if leaders[&number] == leader {
                    self.logs.entry(number).or_default().insert(txn_seq);
                } else {
                    incomplete = true;
                }
            }
            if !incomplete {
                self.unconfirmed.push((leader, one));
            }
        }
    }

    fn confirm(&mut self, at: usize) {
        let (leader, one) = self.unconfirmed.remove(at);
        let receiver = self.receivers[&leader].clone();
        let confirmed = self
            .site
            .world
            .run(async move { receiver.acknowledge(&one).await });
        confirmed.unwrap().unwrap();
    }

    fn has_pending_markers(&self) -> bool {
        let txns = &self.current.running.txns;
        !txns.ids_with_pending_markers().is_empty() || !txns.prepared_ids().is_empty()
    }

    /// Commits a transaction on `partitions`. Returns its number and the next session.
    fn commit(&self, session: Session, partitions: &[i32]) -> (u64, Session) {
        let running = &self.current.running;
        let added = running.add_all(&self.id, session, partitions).unwrap();
        let Ok(AddResult::InTxn(txn_seq)) = added else {
            panic!("seed {}: {added:?}", self.seed);
        };
        let ended = running.end(&self.id, session, true).unwrap();
        (txn_seq, ended.unwrap().unwrap())
    }

    /// Once no marker is pending, every log must have the transaction's marker.
    fn check(&self, txn_seq: u64, partitions: &[i32]) {
        if self.has_pending_markers() {
            return;
        }
        for number in partitions.iter().chain([&GROUP]) {
            let log = self.logs.get(number);
            let has = log.is_some_and(|log| log.contains(&txn_seq));
            assert!(
                has,
                "seed {}: {number} has no marker of {txn_seq}",
                self.seed
            );
        }
    }

    fn step(&mut self, random: &mut SplitMix64, partitions: &[i32]) {
        match random.next(12) {
            0..=2 => {
                let among = u64::try_from(partitions.len() + 1).unwrap();
                let at = usize::try_from(random.next(among)).unwrap();
                let number = partitions.get(at).copied().unwrap_or(GROUP);
                self.set_leader(number, random.leader());
            }
            3..=5 => self.receive(random.leader()),
            6 | 7 if !self.unconfirmed.is_empty() => {
                let among = u64::try_from(self.unconfirmed.len()).unwrap();
                self.confirm(usize::try_from(random.next(among)).unwrap());
            }
            8 => {
                if let Some(zombie) = &self.zombie {
                    zombie.settle(&self.site);
                    zombie.sweep(&self.site);
                }
            }
            9 => self.current.sweep(&self.site),
            10 if random.next(4) == 0 => self.take_over(),
            _ => {
                self.finish();
                self.current.settle(&self.site);
            }
        }
    }

    /// Runs without further moves until every marker is confirmed.
    fn settle(&mut self) {
        for _ in 0..8 {
            for leader in [BrokerId(1), BrokerId(2)] {
                self.receive(leader);
            }
            while !self.unconfirmed.is_empty() {
                self.confirm(0);
            }
            self.finish();
            self.current.settle(&self.site);
            if !self.has_pending_markers() {
                return;
            }
        }
        panic!("seed {}: it is never confirmed", self.seed);
    }

    /// The partitions in the entry queued for broker `to`.
    fn queued(&self, to: i32) -> Option<Vec<i32>> {
        let place = StateFile::MarkerQueue(BrokerId(to), ProducerId(1_000), ProducerEpoch(0));
        let (volume, path) = (self.site.volume.clone(), place.path());
        let read = self
            .site
            .world
            .run(async move { volume.read(&path, u64::MAX).await });
        let file: MarkerQueueFile = decode(&read.unwrap().ok()?).unwrap();
        let targets = file.pending_work();
        Some(targets.partitions.into_values().flatten().collect())
    }
}

#[test]
fn markers_of_moving_partitions_are_written_and_confirmed() {
    let one = std::env::var("REROUTE_SEED")
        .ok()
        .map(|seed| seed.parse().unwrap());
    let seeds = one.map_or(0..60, |seed: u64| seed..seed + 1);
    for seed in seeds {
        let mut random = SplitMix64(seed);
        let mut scenario = Scenario::start(seed);
        let partitions = [0, 1, 2];
        for number in partitions.into_iter().chain([GROUP]) {
            scenario.set_leader(number, random.leader());
        }
        let mut session = scenario
            .current
            .running
            .init(&scenario.id)
            .unwrap()
            .unwrap();
        for _ in 0..3 {
            let (txn_seq, next) = scenario.commit(session, &partitions);
            for _ in 0..25 {
                scenario.step(&mut random, &partitions);
                scenario.check(txn_seq, &partitions);
            }
            scenario.settle();
            scenario.check(txn_seq, &partitions);
            session = next;
        }
    }
}

#[test]
fn waiting_entry_never_gains_partitions() {
    let mut scenario = Scenario::start(1);
    let (one, two) = (BrokerId(1), BrokerId(2));
    for (number, leader) in [(0, one), (1, two), (2, two), (GROUP, two)] {
        scenario.set_leader(number, leader);
    }
    let session = scenario
        .current
        .running
        .init(&scenario.id)
        .unwrap()
        .unwrap();
    let (txn_seq, next) = scenario.commit(session, &[0, 1, 2]);
    assert_eq!(scenario.queued(1), Some(vec![0]));
    assert_eq!(scenario.queued(2), Some(vec![1, 2]));
    // The leader has applied the entry that it read, which lacks the partition that moves now.
    scenario.receive(one);
    scenario.set_leader(1, one);
    scenario.current.settle(&scenario.site);
    assert_eq!(scenario.queued(1), Some(vec![0]));
    assert_eq!(scenario.queued(2), Some(vec![2]));
    scenario.confirm(0);
    scenario.current.settle(&scenario.site);
    assert_eq!(scenario.queued(1), Some(vec![1]));
    scenario.check(txn_seq, &[0, 1, 2]);
    // Partitions that moved away are removed, even all of them, so that the leader can confirm.
    scenario.set_leader(1, two);
    scenario.set_leader(2, one);
    scenario.current.settle(&scenario.site);
    assert_eq!(
        (scenario.queued(1), scenario.queued(2)),
        (Some(vec![]), Some(vec![]))
    );
    let gated = Err(TxnError::ConcurrentTransactions);
    assert_eq!(
        scenario.current.running.add(&scenario.id, next).unwrap(),
        gated
    );
    scenario.settle();
    scenario.check(txn_seq, &[0, 1, 2]);
    assert_eq!(
        scenario.current.running.add(&scenario.id, next).unwrap(),
        Ok(AddResult::InTxn(2))
    );
}

#[test]
fn unwritable_queue_blocks_no_other_queue() {
    let mut scenario = Scenario::start(2);
    let (one, two) = (BrokerId(1), BrokerId(2));
    for (number, leader) in [(0, one), (1, two), (GROUP, two)] {
        scenario.set_leader(number, leader);
    }
    let session = scenario
        .current
        .running
        .init(&scenario.id)
        .unwrap()
        .unwrap();
    let (_, next) = scenario.commit(session, &[0, 1]);
    // An unrelated entry blocks the first leader's queue.
    let place = StateFile::MarkerQueue(one, ProducerId(1_000), ProducerEpoch(0));
    let other = concat!(
        r#"{"transactionalId":"tx-bare","producerId":1000,"producerEpoch":1,"#,
        r#""commit":false,"partitions":[],"txnSeq":9}"#
    );
    scenario.site.put(&place.path(), other.as_bytes());
    scenario.receive(two);
    scenario.confirm(0);
    scenario.current.settle(&scenario.site);
    let left = scenario
        .current
        .running
        .txns
        .pending_entries(&scenario.id)
        .unwrap();
    let left: Vec<BrokerId> = left.iter().map(|pending| pending.broker).collect();
    assert_eq!(left, [one]);
    let gated = Err(TxnError::ConcurrentTransactions);
    assert_eq!(
        scenario.current.running.add(&scenario.id, next).unwrap(),
        gated
    );
}
