//! Marker queues between two brokers on an in-memory volume. Broker 0 is the transaction
//! coordinator, and broker 1 is the partition leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::local::MemoryIdentity;
use store_adapter::volume::Volume as _;
use store_adapter::volume::memory::Staleness;

use super::txns::{FakePorts, TxnBroker, ids, session, site};
use super::world::{Interrupt, ProcessId, Site, config, host};
use crate::machine::txn::{AddResult, Session, TxnError};
use crate::service::cluster::ClusterNode;
use crate::service::marker_queue::{MarkerQueues, QueueName, ReceivedEntry};
use crate::service::txns::Txns;
use crate::volume::format::{MarkerQueueFile, decode};
use crate::volume::layout::StateFile;

const GATED: Result<AddResult, TxnError> = Err(TxnError::ConcurrentTransactions);

/// Broker 0, running as process 1, queues its markers for broker 1.
struct Pair {
    site: Site,
    fakes: Arc<FakePorts>,
    running: TxnBroker,
    queues: MarkerQueues,
    /// Broker 1, running as process 2.
    receiver: MarkerQueues,
    id: String,
}

pub(super) fn queues(site: &Site, process: ProcessId, running: &TxnBroker) -> MarkerQueues {
    MarkerQueues::start(&site.world.env(process), running.node.queue_files())
}

impl Pair {
    /// Starts both brokers and commits one transaction. Also returns the producer's next session.
    fn start(seed: u64) -> (Self, Session) {
        let site = site(seed);
        let fakes = Arc::new(FakePorts::default());
        fakes.remote.store(true, Ordering::Relaxed);
        let running = TxnBroker::start(&site, &fakes, 1);
        let queues = queues(&site, 1, &running);
        *fakes.queue.lock() = Some(queues.clone());
        let [id, ..] = ids();
        let begun = running.init(&id).unwrap().unwrap();
        running.add(&id, begun).unwrap().unwrap();
        let next = running.end(&id, begun, true).unwrap().unwrap().unwrap();
        let receiver = receiver(&site, 1, 2);
        let pair = Self {
            site,
            fakes,
            running,
            queues,
            receiver,
            id,
        };
        (pair, next)
    }

    fn received(&self) -> Vec<ReceivedEntry> {
        let receiver = self.receiver.clone();
        let received = self
            .site
            .world
            .run(async move { receiver.received_entries().await });
        received.unwrap().unwrap()
    }

    fn done(&self, one: &ReceivedEntry) {
        let (receiver, one) = (self.receiver.clone(), one.clone());
        let done = self
            .site
            .world
            .run(async move { receiver.acknowledge(&one).await });
        done.unwrap().unwrap();
    }

    fn settle(&self) {
        settle(&self.site, &self.queues, &self.running.txns);
    }

    fn sweep(&self) {
        let (queues, txns) = (self.queues.clone(), self.running.txns.clone());
        let swept = self
            .site
            .world
            .run(async move { queues.remove_obsolete(&txns).await });
        swept.unwrap().unwrap();
    }

    /// The file names in all queues.
    fn names(&self) -> Vec<String> {
        let files = self.site.files();
        let queued = files.keys().filter_map(|path| {
            let name = path.strip_prefix("__cluster/marker_queue/")?;
            Some(name.to_owned())
        });
        queued.collect()
    }

    fn remove(&self, place: &StateFile) {
        let (volume, path) = (self.site.volume.clone(), place.path());
        let removed = self
            .site
            .world
            .run(async move { volume.remove(&path).await });
        removed.unwrap().unwrap();
    }
}

fn settle(site: &Site, queues: &MarkerQueues, txns: &Txns) {
    let (queues, txns) = (queues.clone(), txns.clone());
    let settled = site.world.run(async move {
        for id in txns.ids_with_pending_markers() {
            queues.reconcile(&txns, &id, BrokerId(0), |_| false).await;
        }
    });
    settled.unwrap();
}

/// Another broker on the same volume.
pub(super) fn receiver(site: &Site, broker: i32, process: ProcessId) -> MarkerQueues {
    let mut other = site.clone();
    // Broker 0 does not appear to be running on this host, so a second standalone broker can start.
    other.host = host("a", process);
    other.identity = Arc::<MemoryIdentity>::default();
    other.config = config(broker);
    let node = other.start(process);
    MarkerQueues::start(&site.world.env(process), node.queue_files())
}

fn entry(to: i32, epoch: i16) -> StateFile {
    StateFile::MarkerQueue(BrokerId(to), ProducerId(1_000), ProducerEpoch(epoch))
}

/// An entry without partitions, as a file.
fn entry_bytes(id: &str, producer: (i64, i16), commit: bool, txn_seq: Option<u64>) -> Vec<u8> {
    let (pid, epoch) = producer;
    let number = txn_seq.map(|txn_seq| format!(r#","txnSeq":{txn_seq}"#));
    let end = format!(
        r#""commit":{commit},"partitions":[]{}}}"#,
        number.unwrap_or_default()
    );
    let text =
        format!(r#"{{"transactionalId":"{id}","producerId":{pid},"producerEpoch":{epoch},{end}"#);
    text.into_bytes()
}

#[test]
fn an_entry_is_confirmed_by_its_done_file() {
    let (pair, next) = Pair::start(1);
    assert_eq!(pair.names(), ["to-kaas-1/1000-0.json"]);
    let received = pair.received();
    let [one] = &received[..] else {
        panic!("{received:?}");
    };
    assert_eq!(
        (one.pid, one.record_epoch),
        (ProducerId(1_000), ProducerEpoch(0))
    );
    let file = &one.file;
    assert_eq!(
        (file.producer_epoch, file.commit, file.txn_seq),
        (1, true, Some(1))
    );
    assert_eq!(
        (&*file.transactional_id, file.coordinator_epoch),
        (&*pair.id, 1)
    );
    assert_eq!(file.partitions[0].topic, "a");
    // The entry is not confirmed yet.
    pair.settle();
    assert_eq!(pair.running.add(&pair.id, next).unwrap(), GATED);
    pair.done(one);
    pair.done(one);
    assert_eq!(pair.names(), ["to-kaas-1/1000-0.1.done"]);
    assert_eq!(pair.received(), []);
    pair.settle();
    assert_eq!(pair.names(), [""; 0]);
    assert_eq!(
        pair.running.add(&pair.id, next).unwrap(),
        Ok(AddResult::InTxn(2))
    );
    // Another broker renames queue entries, so they have no `w-` file to report them missing.
    let files = pair.site.files();
    assert!(
        !files
            .keys()
            .any(|path| path.contains("w-") && path.contains("marker_queue"))
    );
}

#[test]
fn repeated_put_writes_and_applies_an_entry_once() {
    let (pair, _) = Pair::start(8);
    let [one] = &pair.received()[..] else {
        panic!("not one");
    };
    // The coordinator repeats a decision's effects until all of them succeed.
    let again = |queues: &MarkerQueues, enqueued_at: i64| {
        let name = QueueName {
            to: BrokerId(1),
            pid: one.pid,
            record_epoch: one.record_epoch,
        };
        let file = MarkerQueueFile {
            enqueued_ms: Some(enqueued_at),
            ..one.file.clone()
        };
        let queues = queues.clone();
        let put = async move { queues.put(name, file).await };
        pair.site.world.run(put).unwrap()
    };
    assert_eq!(again(&pair.queues, 1), Ok(()));
    assert_eq!(pair.received()[0].file, one.file);
    pair.done(one);
    assert_eq!(again(&pair.queues, 2), Ok(()));
    assert_eq!(pair.names(), ["to-kaas-1/1000-0.1.done"]);
    pair.settle();
    assert_eq!(pair.names(), [""; 0]);
    // A new process cannot know that the entry is durable, so it rewrites it.
    assert_eq!(again(&pair.queues, 3), Ok(()));
    pair.site.world.kill(1);
    let next = TxnBroker::start(&pair.site, &pair.fakes, 3);
    let other = queues(&pair.site, 3, &next);
    assert_eq!(again(&other, 4), Ok(()));
    assert_eq!(pair.received()[0].file.enqueued_ms, Some(4));
}

#[test]
fn new_coordinator_resumes_pending_confirmations() {
    for cut in [false, true] {
        let (pair, next) = Pair::start(2);
        let received = pair.received();
        pair.done(&received[0]);
        pair.site.world.kill(1);
        pair.site.world.kill(2);
        if cut {
            pair.site.volume.power_cut(5);
        }
        let again = TxnBroker::start(&pair.site, &pair.fakes, 3);
        let queues = queues(&pair.site, 3, &again);
        *pair.fakes.queue.lock() = Some(queues.clone());
        for id in again.txns.prepared_ids() {
            let txns = again.txns.clone();
            let reconciled = pair
                .site
                .world
                .run(async move { txns.reconcile(&id).await });
            assert_eq!(reconciled, Some(Ok(true)));
        }
        assert_eq!(again.add(&pair.id, next).unwrap(), GATED);
        settle(&pair.site, &queues, &again.txns);
        assert_eq!(again.add(&pair.id, next).unwrap(), Ok(AddResult::InTxn(2)));
    }
}

#[test]
fn missing_or_corrupt_entry_is_rewritten() {
    let (pair, next) = Pair::start(3);
    let [before] = &pair.received()[..] else {
        panic!("not one");
    };
    pair.remove(&entry(1, 0));
    assert_eq!(pair.received(), []);
    pair.settle();
    let again = pair.received();
    assert_eq!(again.len(), 1);
    let same = MarkerQueueFile {
        enqueued_ms: before.file.enqueued_ms,
        ..again[0].file.clone()
    };
    assert_eq!(same, before.file);
    pair.site.put(&entry(1, 0).path(), b"{\"transactionalId\"");
    assert_eq!(pair.received(), []);
    pair.settle();
    assert_eq!(pair.received().len(), 1);
    let corruption = pair.running.node.corrupt_files();
    assert_eq!(corruption[0].path, entry(1, 0).path().to_string());
    assert!(corruption[0].copy.is_some());
    // A done file counts only if both its name and its content match.
    let wrong = StateFile::MarkerDone(BrokerId(1), ProducerId(1_000), ProducerEpoch(0), 1);
    let other = entry_bytes("tx-commit", (1000, 1), true, Some(2));
    pair.site.put(&wrong.path(), &other);
    pair.settle();
    assert_eq!(pair.names(), ["to-kaas-1/1000-0.json"]);
    assert_eq!(pair.running.add(&pair.id, next).unwrap(), GATED);
    // It does not count with another outcome, epoch or transactional ID.
    for (id, epoch, commit) in [
        ("tx-commit", 1, false),
        ("tx-commit", 2, true),
        ("tx-bare", 1, true),
    ] {
        let other = entry_bytes(id, (1000, epoch), commit, Some(1));
        pair.site.put(&wrong.path(), &other);
        pair.settle();
        assert_eq!(pair.names(), ["to-kaas-1/1000-0.json"]);
        assert_eq!(pair.running.add(&pair.id, next).unwrap(), GATED);
    }
}

#[test]
fn rerouted_entry_is_written_before_the_old_one_is_removed() {
    let (pair, next) = Pair::start(4);
    pair.fakes.moved.store(1, Ordering::Relaxed);
    pair.settle();
    assert_eq!(
        pair.names(),
        ["to-kaas-1/1000-0.json", "to-kaas-2/1000-0.json"]
    );
    pair.sweep();
    assert_eq!(pair.names(), ["to-kaas-2/1000-0.json"]);
    pair.sweep();
    // The old leader has nothing left to confirm.
    assert_eq!(pair.received(), []);
    let receiver = receiver(&pair.site, 2, 3);
    let done = pair.site.world.run(async move {
        let received = receiver.received_entries().await.unwrap();
        receiver.acknowledge(&received[0]).await
    });
    done.unwrap().unwrap();
    pair.settle();
    assert_eq!(
        pair.running.add(&pair.id, next).unwrap(),
        Ok(AddResult::InTxn(2))
    );
}

#[test]
fn an_entry_left_from_an_earlier_transaction_is_replaced() {
    let (pair, next) = Pair::start(5);
    pair.done(&pair.received()[0]);
    pair.settle();
    let left = entry_bytes(&pair.id, (1000, 1), false, Some(1));
    pair.site.put(&entry(1, 1).path(), &left);
    pair.running.add(&pair.id, next).unwrap().unwrap();
    pair.running.end(&pair.id, next, true).unwrap().unwrap();
    let file = &pair.received()[0].file;
    assert_eq!((file.txn_seq, file.commit), (Some(2), true));
}

#[test]
fn entry_of_another_transaction_blocks_and_is_not_replaced() {
    let (pair, next) = Pair::start(5);
    let received = pair.received();
    pair.done(&received[0]);
    pair.settle();
    let stray = entry_bytes("tx-commit", (1000, 2), false, Some(7));
    pair.site.put(&entry(1, 1).path(), &stray);
    pair.running.add(&pair.id, next).unwrap().unwrap();
    let late = pair.running.end(&pair.id, next, true).unwrap();
    assert_eq!(late, Err(TxnError::CoordinatorNotAvailable));
    assert_eq!(pair.site.files()[&entry(1, 1).path().to_string()], stray);
    // No transaction waits for the stray entry, so the sweep removes it and the commit completes.
    pair.sweep();
    let (txns, id) = (pair.running.txns.clone(), pair.id.clone());
    let finished = pair
        .site
        .world
        .run(async move { txns.reconcile(&id).await });
    assert_eq!(finished, Some(Ok(true)));
    let bytes = pair.site.files()[&entry(1, 1).path().to_string()].clone();
    let file: MarkerQueueFile = decode(&bytes).unwrap();
    assert_eq!((file.txn_seq, file.commit), (Some(2), true));
    // The sweep keeps pending entries and those of other coordinators.
    let foreign = entry_bytes("tx-bare", (1000, 9), false, Some(1));
    pair.site.put(&entry(1, 8).path(), &foreign);
    pair.sweep();
    assert_eq!(
        pair.names(),
        ["to-kaas-1/1000-1.json", "to-kaas-1/1000-8.json"]
    );
    // Entries are ordered by producer ID, epoch and transaction number.
    let order: Vec<i16> = pair
        .received()
        .iter()
        .map(|one| one.record_epoch.0)
        .collect();
    assert_eq!(order, [1, 8]);
    assert_eq!(session(1_000, 1), next);
}

#[test]
fn entry_in_the_old_format_is_removed_when_done() {
    let (pair, _) = Pair::start(6);
    let received = pair.received();
    pair.done(&received[0]);
    let old = entry_bytes("x", (7, 2), false, None);
    let place = StateFile::MarkerQueue(BrokerId(1), ProducerId(7), ProducerEpoch(2));
    pair.site.put(&place.path(), &old);
    let received = pair.received();
    assert_eq!(received[0].file.txn_seq, None);
    pair.done(&received[0]);
    assert_eq!(pair.names(), ["to-kaas-1/1000-0.1.done"]);
}

#[test]
fn waiting_entries_do_not_starve_others() {
    let (pair, _) = Pair::start(7);
    for pid in 0..1_200 {
        let place = StateFile::MarkerQueue(BrokerId(1), ProducerId(pid), ProducerEpoch(3));
        let bytes = entry_bytes("x", (pid, 4), false, Some(1));
        pair.site.put(&place.path(), &bytes);
    }
    let mut seen = BTreeSet::new();
    for _ in 0..2 {
        let received = pair.received();
        assert_eq!(received.len(), 1_000);
        seen.extend(received.iter().map(|one| (one.pid, one.record_epoch)));
    }
    assert_eq!(seen.len(), 1_201);
}

#[test]
fn idle_queue_bypasses_the_listing_cache_every_fifth_poll() {
    let (mut pair, _) = Pair::start(6);
    let env = pair.site.world.env(3);
    let staleness = Staleness {
        clock: env.clock.clone(),
        age_max: Duration::from_hours(1),
        seed: 1,
    };
    let volume = Arc::new(pair.site.volume.mount(Interrupt::none(), Some(staleness)));
    let (host, identity) = (Arc::new(host("a", 3)), Arc::<MemoryIdentity>::default());
    let start = ClusterNode::start(env.clone(), volume, host, identity, config(2));
    let node = pair.site.world.run(start).unwrap().unwrap();
    pair.receiver = MarkerQueues::start(&env, node.queue_files());

    let bytes = entry_bytes(&pair.id, (1000, 0), true, Some(1));
    for (empty_polls, missed) in [(0, 0), (4, 0), (6, 0), (7, 3), (99, 1), (1, 0)] {
        (0..empty_polls).for_each(|_| assert_eq!(pair.received(), []));
        pair.site.put(&entry(2, 0).path(), &bytes);
        let found = (0..5).position(|_| !pair.received().is_empty());
        assert_eq!(found, Some(missed), "after {empty_polls} empty polls");
        pair.remove(&entry(2, 0));
    }
}
