//! The transaction coordinator on an in-memory volume: crashes at every step, takeovers, corruption
//! and shared writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::memory::{StepFault, StepOutcome};
use store_adapter::volume::{Volume as _, VolumePath};
use uuid::Uuid;

use super::super::ClusterNode;
use super::world::{Interrupt, InterruptMode, ProcessId, Site, World, host};
use crate::machine::group::offsets::TxnEnd;
use crate::machine::txn::{
    AddKind, AddResult, Destination, Dispatch, EndReply, EndTxn, Fence, Groups, InitProducerId,
    QueueEntryName, RequestedPartition, Session, Transition, TxnError, TxnState,
};
use crate::service::marker_queue::MarkerQueues;
use crate::service::producer_ids::ProducerIdError;
use crate::service::txns::{
    FenceSink, GroupDecisions, HistorySink, MarkerQueue, MarkerSink, OwnerLookup, PortError,
    PortFuture, ProducerIdSource, SlotFiles, SlotState, TxnConfig, TxnPorts, Txns,
};
use crate::slot_hash::fnv1a32;
use crate::volume::format::{MarkerQueueFile, TxnSlotFile, decode};
use crate::volume::layout::StateFile;

/// The outcome and epoch of each marker, by producer ID and transaction number.
type Markers = BTreeMap<(i64, u64), BTreeSet<(bool, i16)>>;

/// Fakes of the coordinator's ports. Their state survives broker restarts.
#[derive(Debug, Default)]
pub(super) struct FakePorts {
    next_id: AtomicI64,
    markers: Mutex<Markers>,
    groups: Mutex<BTreeMap<(i64, u64), BTreeSet<bool>>>,
    pub(super) fences: Mutex<BTreeMap<i64, i16>>,
    pub(super) queued: Mutex<Vec<(BrokerId, MarkerQueueFile)>>,
    history: Mutex<Vec<(String, TxnState, TxnState, &'static str)>>,
    pub(super) markers_fail: AtomicBool,
    /// Writes to this broker's queue fail.
    pub(super) failing_queue: Mutex<Option<BrokerId>>,
    /// The ID of a topic that counts as deleted.
    pub(super) deleted_topic: Mutex<Option<Uuid>>,
    pub(super) remote: AtomicBool,
    /// Remote partitions are led by the broker with this ID plus one.
    pub(super) moved: AtomicI64,
    /// If set, entries go to these real queues instead of `queued`.
    pub(super) queue: Mutex<Option<MarkerQueues>>,
    /// The leader of each partition, with -1 for the group. Without an entry, `remote` decides.
    pub(super) leaders: Mutex<BTreeMap<i32, BrokerId>>,
    /// The number of marker writes that will still fail.
    pub(super) marker_failures: AtomicI64,
    /// The number of fence publications that will still fail.
    pub(super) fence_failures: AtomicI64,
    /// The fence sink reports that it is not ready.
    pub(super) fencing_unavailable: AtomicBool,
    /// Marker writes never complete.
    pub(super) markers_hang: AtomicBool,
}

impl ProducerIdSource for FakePorts {
    fn next_id(&self) -> BoxFuture<'_, Result<ProducerId, ProducerIdError>> {
        let id = ProducerId(1_000 + self.next_id.fetch_add(1, Ordering::Relaxed));
        Box::pin(std::future::ready(Ok(id)))
    }
}

impl OwnerLookup for FakePorts {
    fn partition(&self, _: &str, topic: Option<Uuid>, number: i32) -> Destination {
        if topic.is_some() && *self.deleted_topic.lock() == topic {
            return Destination::Deleted;
        }
        if let Some(leader) = self.leaders.lock().get(&number) {
            return Destination::Broker(*leader);
        }
        if self.remote.load(Ordering::Relaxed) {
            let moved = self.moved.load(Ordering::Relaxed);
            Destination::Broker(BrokerId(1 + i32::try_from(moved).unwrap()))
        } else {
            Destination::Here
        }
    }

    fn group(&self, _: &str) -> Destination {
        let leaders = self.leaders.lock();
        leaders
            .get(&-1)
            .map_or(Destination::Here, |leader| Destination::Broker(*leader))
    }
}

impl MarkerSink for FakePorts {
    fn write(&self, order: Dispatch, _: i32) -> PortFuture<'_> {
        if self.markers_hang.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        let left = self.marker_failures.load(Ordering::Relaxed);
        if left > 0 || self.markers_fail.load(Ordering::Relaxed) {
            self.marker_failures
                .store((left - 1).max(0), Ordering::Relaxed);
            let error = PortError("no marker can be written".to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        let mut markers = self.markers.lock();
        let written = markers.entry((order.pid.0, order.txn_seq)).or_default();
        written.insert((order.commit, order.marker_epoch.0));
        Box::pin(std::future::ready(Ok(())))
    }
}

impl GroupDecisions for FakePorts {
    fn decide(&self, _: Groups, end: TxnEnd) -> PortFuture<'_> {
        let mut groups = self.groups.lock();
        let number = (end.producer_id.0, end.number.txn_seq);
        groups.entry(number).or_default().insert(end.commit);
        Box::pin(std::future::ready(Ok(())))
    }
}

impl FenceSink for FakePorts {
    fn ready(&self) -> PortFuture<'_> {
        let ready = if self.fencing_unavailable.load(Ordering::Relaxed) {
            Err(PortError("no fence can be published".to_owned()))
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(ready))
    }

    fn publish(&self, fences: Vec<Fence>) -> PortFuture<'_> {
        let left = self.fence_failures.load(Ordering::Relaxed);
        if left > 0 {
            self.fence_failures.store(left - 1, Ordering::Relaxed);
            let error = PortError("no fence can be published".to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        let mut known = self.fences.lock();
        for fence in fences {
            let epoch = known.entry(fence.pid.0).or_default();
            *epoch = fence.epoch.0.max(*epoch);
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

impl MarkerQueue for FakePorts {
    fn enqueue(
        &self,
        to: BrokerId,
        record_epoch: ProducerEpoch,
        entry: MarkerQueueFile,
    ) -> PortFuture<'_> {
        if *self.failing_queue.lock() == Some(to) {
            let error = PortError("its queue takes nothing".to_owned());
            return Box::pin(std::future::ready(Err(error)));
        }
        if let Some(queue) = self.queue.lock().clone() {
            return Box::pin(async move { queue.enqueue(to, record_epoch, entry).await });
        }
        self.queued.lock().push((to, entry));
        Box::pin(std::future::ready(Ok(())))
    }
}

impl HistorySink for FakePorts {
    fn record(&self, _: u32, id: &str, at: &Transition) {
        let line = (id.to_owned(), at.from, at.to, at.cause.name());
        self.history.lock().push(line);
    }
}

/// A broker with its transaction coordinator.
#[derive(Debug, Clone)]
pub(super) struct TxnBroker {
    world: World,
    pub(super) node: ClusterNode,
    pub(super) txns: Txns,
}

pub(super) fn slot_of(id: &str) -> u32 {
    fnv1a32(id.as_bytes()) % 50
}

/// Two ids of different slots, and one that shares the slot of the first.
pub(super) fn ids() -> [String; 3] {
    let first = "tx-commit".to_owned();
    let candidates = (0..).map(|n| format!("tx-{n}"));
    let third = candidates
        .into_iter()
        .find(|id| slot_of(id) == slot_of(&first));
    [first, "tx-abort".to_owned(), third.unwrap()]
}

impl TxnBroker {
    pub(super) fn try_start(
        site: &Site,
        fakes: &Arc<FakePorts>,
        process: ProcessId,
        hook: Arc<Interrupt>,
    ) -> Option<Self> {
        let node = site.try_start(process, hook)?.ok()?;
        let running = Self::serve(site, fakes, node, process);
        running.ready().then_some(running)
    }

    /// Starts the transaction coordinator, with its tasks in `process`.
    pub(super) fn serve(
        site: &Site,
        fakes: &Arc<FakePorts>,
        node: ClusterNode,
        process: ProcessId,
    ) -> Self {
        let ports = TxnPorts {
            ids: fakes.clone(),
            homes: fakes.clone(),
            markers: fakes.clone(),
            groups: fakes.clone(),
            fences: fakes.clone(),
            queue: fakes.clone(),
            history: fakes.clone(),
        };
        let used: BTreeSet<u32> = ids().iter().map(|id| slot_of(id)).collect();
        let mut slots = node.txn_slots();
        assert_eq!(slots.len(), 50);
        // The tests use no other slots.
        slots.retain(|(slot, _)| used.contains(slot));
        let files: Arc<dyn SlotFiles> = node.txn_files();
        let env = site.world.env(process);
        let txns = Txns::start(&env, TxnConfig::default(), &files, ports, 50, slots);
        let world = site.world.clone();
        Self { world, node, txns }
    }

    pub(super) fn start(site: &Site, fakes: &Arc<FakePorts>, process: ProcessId) -> Self {
        Self::try_start(site, fakes, process, Interrupt::none()).unwrap()
    }

    /// Waits until every slot is loaded. Returns `false` on timeout.
    pub(super) fn ready(&self) -> bool {
        for _ in 0..100 {
            if self.txns.slots_loading() == 0 {
                return true;
            }
            let clock = self.world.env(ProcessId::MAX).clock;
            let sleep = clock.sleep(Duration::from_millis(100));
            if self.world.run(sleep).is_none() {
                return false;
            }
        }
        false
    }

    /// Sends InitProducerId. Returns `None` if the broker hangs.
    pub(super) fn init(&self, id: &str) -> Option<Result<Session, TxnError>> {
        let (txns, id) = (self.txns.clone(), id.to_owned());
        self.world.run(async move {
            let none = session(-1, -1);
            let request = InitProducerId {
                version: 5,
                id_is_empty: false,
                timeout_ms: 60_000,
                claimed: none,
                client: None,
            };
            txns.init_producer_id(&id, &request).await
        })
    }

    pub(super) fn add(&self, id: &str, session: Session) -> Option<Result<AddResult, TxnError>> {
        self.add_all(id, session, &[0])
    }

    pub(super) fn add_all(
        &self,
        id: &str,
        session: Session,
        partitions: &[i32],
    ) -> Option<Result<AddResult, TxnError>> {
        let (txns, id) = (self.txns.clone(), id.to_owned());
        let named = partitions.iter().map(|partition| RequestedPartition {
            topic: "a".into(),
            topic_id: Some(Uuid::from_u128(7)),
            partition: *partition,
        });
        let named: Vec<RequestedPartition> = named.collect();
        self.world.run(async move {
            let group: Arc<str> = "g".into();
            let class = AddKind::Client(3);
            txns.add_groups(&id, session, &group, class, None).await?;
            txns.add_partitions(&id, session, &named, class, None).await
        })
    }

    pub(super) fn end(
        &self,
        id: &str,
        session: Session,
        commit: bool,
    ) -> Option<Result<EndReply, TxnError>> {
        let (txns, id) = (self.txns.clone(), id.to_owned());
        self.world.run(async move {
            let request = EndTxn {
                version: 5,
                session,
                commit,
                client: None,
            };
            txns.end_txn(&id, &request).await
        })
    }

    fn reconcile(&self) {
        let txns = self.txns.clone();
        let done = self.world.run(async move {
            for id in txns.prepared_ids() {
                assert_eq!(txns.reconcile(&id).await, Ok(true));
            }
            txns.flush();
        });
        done.unwrap();
    }

    pub(super) fn state(&self, id: &str) -> (TxnState, Session, u64) {
        let entry = self.txns.describe(id).unwrap().unwrap();
        (
            entry.state,
            session(entry.pid.0, entry.epoch.0),
            entry.txn_seq,
        )
    }
}

pub(super) fn session(pid: i64, epoch: i16) -> Session {
    Session {
        pid: ProducerId(pid),
        epoch: ProducerEpoch(epoch),
    }
}

pub(super) fn path(id: &str) -> VolumePath {
    StateFile::TxnSlot(slot_of(id)).path()
}

pub(super) fn site(seed: u64) -> Site {
    let world = World::new(seed);
    let site = Site::new(&world);
    let node = site.start(0);
    let stopped = world.run(async move { node.stop().await });
    stopped.unwrap().unwrap();
    world.kill(0);
    site
}

#[test]
fn transaction_survives_restarts() {
    let site = site(1);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let first = TxnBroker::start(&site, &fakes, 1);
    let begun = first.init(&id).unwrap().unwrap();
    assert_eq!(begun, session(1_000, 0));
    assert_eq!(first.add(&id, begun), Some(Ok(AddResult::InTxn(1))));
    site.world.kill(1);
    site.volume.power_cut(3);
    let second = TxnBroker::start(&site, &fakes, 2);
    assert_eq!(second.state(&id), (TxnState::Ongoing, begun, 1));
    let ended = second.end(&id, begun, true).unwrap().unwrap();
    assert_eq!(ended, Some(session(1_000, 1)));
    assert_eq!(fakes.markers.lock()[&(1_000, 1)], [(true, 1)].into());
    assert_eq!(fakes.groups.lock()[&(1_000, 1)], [true].into());
    assert_eq!(second.end(&id, begun, true).unwrap(), Ok(ended));
    assert_eq!(
        second.end(&id, begun, false).unwrap(),
        Err(TxnError::InvalidTxnState)
    );
    // The complete state is written by the next pass. Until then it is derived.
    site.world.kill(2);
    let third = TxnBroker::start(&site, &fakes, 3);
    assert_eq!(third.state(&id).0, TxnState::PrepareCommit);
    third.reconcile();
    site.world.advance(Duration::from_secs(1));
    site.world.kill(3);
    let fourth = TxnBroker::start(&site, &fakes, 4);
    let actual = fourth.state(&id);
    assert_eq!(actual, (TxnState::CompleteCommit, session(1_000, 1), 1));
    assert_eq!(fakes.markers.lock()[&(1_000, 1)], [(true, 1)].into());
    let lines = fakes.history.lock().clone();
    let causes: Vec<&str> = lines.iter().map(|line| line.3).collect();
    let client = ["client"; 4];
    assert_eq!(causes, [&client[..], &["finished"; 2]].concat());
}

#[test]
fn an_abort_never_hits_the_next_transaction_of_a_session() {
    let site = site(6);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    let commit = EndTxn {
        version: 4,
        session: begun,
        commit: true,
        client: None,
    };
    let (txns, txn_id) = (running.txns.clone(), id.clone());
    let ended = async move { txns.end_txn(&txn_id, &commit).await };
    assert_eq!(running.world.run(ended).unwrap(), Ok(None));
    running.add(&id, begun).unwrap().unwrap();
    let abort = |txn_seq: u64| {
        let (txns, id) = (running.txns.clone(), id.clone());
        let aborting = async move { txns.abort(&id, Some(begun), Some(txn_seq)).await };
        running.world.run(aborting).unwrap()
    };
    // The epoch is the same, so only the transaction number distinguishes the two.
    assert_eq!(abort(1), Err(TxnError::InvalidTxnState));
    assert_eq!(running.state(&id), (TxnState::Ongoing, begun, 2));
    assert_eq!(abort(2), Ok(()));
    assert_eq!(running.state(&id).0, TxnState::CompleteAbort);
}

#[test]
fn admin_abort_checks_the_session_and_visit_lists_every_id() {
    let site = site(5);
    let fakes = Arc::new(FakePorts::default());
    let [id, other, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    running.init(&other).unwrap().unwrap();
    let abort = |expected: Option<Session>| {
        let (txns, id) = (running.txns.clone(), id.clone());
        let aborting = async move { txns.abort(&id, expected, None).await };
        running.world.run(aborting).unwrap()
    };
    let wrong = [
        (session(1_000, 3), TxnError::ProducerFenced),
        (session(9, 0), TxnError::InvalidProducerIdMapping),
    ];
    for (expected_session, rejected) in wrong {
        assert_eq!(abort(Some(expected_session)), Err(rejected));
    }
    assert_eq!(running.state(&id).0, TxnState::Ongoing);
    assert_eq!(abort(Some(begun)), Ok(()));
    assert_eq!(fakes.markers.lock()[&(1_000, 1)], [(false, 1)].into());
    assert_eq!(fakes.fences.lock()[&1_000], 1);
    let late = running.end(&id, begun, true).unwrap();
    assert_eq!(late, Err(TxnError::InvalidTxnState));
    assert_eq!(abort(None), Err(TxnError::InvalidTxnState));
    let causes: Vec<_> = fakes.history.lock().iter().map(|line| line.3).collect();
    assert!(causes.contains(&"admin"), "{causes:?}");
    let mut seen = BTreeSet::new();
    let gaps = running.txns.visit(&mut |id, entry| {
        seen.insert((id.to_string(), entry.state));
    });
    let expected = [(other, TxnState::Empty), (id, TxnState::CompleteAbort)];
    assert_eq!(seen, expected.into());
    // These tests load only two of the 50 slots.
    assert_eq!(gaps.len(), 48);
    assert!(gaps.iter().all(|gap| gap.state == SlotState::Elsewhere));
}

#[test]
fn init_producer_id_aborts_and_fences_the_previous_session() {
    let site = site(2);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let old = running.init(&id).unwrap().unwrap();
    running.add(&id, old).unwrap().unwrap();
    fakes.markers_fail.store(true, Ordering::Relaxed);
    assert_eq!(
        running.init(&id).unwrap(),
        Err(TxnError::ConcurrentTransactions)
    );
    assert_eq!(fakes.fences.lock()[&1_000], 1);
    let late = running.end(&id, old, true).unwrap();
    assert_eq!(late, Err(TxnError::ConcurrentTransactions));
    fakes.markers_fail.store(false, Ordering::Relaxed);
    running.reconcile();
    assert_eq!(fakes.markers.lock()[&(1_000, 1)], [(false, 1)].into());
    assert_eq!(running.init(&id).unwrap(), Ok(session(1_000, 2)));
    assert_eq!(
        running.add(&id, old).unwrap(),
        Err(TxnError::ProducerFenced)
    );
    // If the markers can be written, the first response already has the new session.
    let new = session(1_000, 2);
    running.add(&id, new).unwrap().unwrap();
    assert_eq!(running.init(&id).unwrap(), Ok(session(1_000, 4)));
}

#[test]
fn timed_out_end_txn_keeps_its_decision_and_completes_later() {
    let site = site(3);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    fakes.markers_fail.store(true, Ordering::Relaxed);
    for _ in 0..2 {
        let late = running.end(&id, begun, true).unwrap();
        assert_eq!(late, Err(TxnError::CoordinatorNotAvailable));
    }
    assert_eq!(running.state(&id).0, TxnState::PrepareCommit);
    assert_eq!(running.txns.prepared_ids(), [Arc::from(id.as_str())]);
    fakes.markers_fail.store(false, Ordering::Relaxed);
    running.reconcile();
    let ended = running.end(&id, begun, true).unwrap();
    assert_eq!(ended, Ok(Some(session(1_000, 1))));
}

#[test]
fn transient_marker_failure_is_retried_while_the_client_waits() {
    let site = site(10);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    fakes.marker_failures.store(5, Ordering::Relaxed);
    let ended = running.end(&id, begun, true).unwrap();
    assert_eq!(ended, Ok(Some(session(1_000, 1))));
    assert_eq!(fakes.markers.lock()[&(1_000, 1)], [(true, 1)].into());
    // A lasting failure is left to the reconcile pass.
    let next = session(1_000, 1);
    running.add(&id, next).unwrap().unwrap();
    fakes.markers_fail.store(true, Ordering::Relaxed);
    let late = running.end(&id, next, true).unwrap();
    assert_eq!(late, Err(TxnError::CoordinatorNotAvailable));
    site.world.advance(Duration::from_secs(20));
    fakes.markers_fail.store(false, Ordering::Relaxed);
    site.world.advance(Duration::from_secs(20));
    assert_eq!(running.state(&id).0, TxnState::PrepareCommit);
    running.reconcile();
    assert_eq!(running.state(&id).0, TxnState::CompleteCommit);
}

#[test]
fn transaction_can_end_in_a_full_slot() {
    let site = site(12);
    let fakes = Arc::new(FakePorts::default());
    let [id, _, same_slot_id] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    // Each character takes six bytes in the file, and each name is stored twice.
    let named = (0..100).map(|number| RequestedPartition {
        topic: format!("{number}-{}", "\u{1}".repeat(15 << 10)).into(),
        topic_id: Some(Uuid::from_u128(number)),
        partition: 0,
    });
    let (txns, named): (_, Vec<RequestedPartition>) = (running.txns.clone(), named.collect());
    let (txn_id, class) = (id.clone(), AddKind::Client(3));
    let added = site.world.run(async move {
        txns.add_partitions(&txn_id, begun, &named, class, None)
            .await
    });
    assert_eq!(added, Some(Ok(AddResult::InTxn(1))));
    // Nothing more fits.
    let full = Some(Err(TxnError::CoordinatorNotAvailable));
    assert_eq!(running.add(&id, begun), full);
    let ended = running.end(&id, begun, true).unwrap();
    assert_eq!(ended, Ok(Some(session(1_000, 1))));
    // Ending the transaction frees space in the slot.
    running.reconcile();
    running.init(&same_slot_id).unwrap().unwrap();
    let next = running.init(&id).unwrap().unwrap();
    assert_eq!(running.add(&id, next), Some(Ok(AddResult::InTxn(2))));
}

#[test]
fn only_one_task_at_a_time_completes_a_transaction() {
    let site = site(11);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    fakes.markers_fail.store(true, Ordering::Relaxed);
    running.end(&id, begun, true).unwrap().unwrap_err();
    site.world.advance(Duration::from_secs(20));
    fakes.markers_hang.store(true, Ordering::Relaxed);
    let txns = running.txns.clone();
    let others = site.world.run(async move {
        let others = async {
            fakes.markers_hang.store(false, Ordering::Relaxed);
            fakes.markers_fail.store(false, Ordering::Relaxed);
            [txns.reconcile(&id).await, txns.reconcile(&id).await]
        };
        tokio::select! {
            biased;
            _ = txns.reconcile(&id) => panic!("the first task must wait for its markers"),
            others = others => others,
        }
    });
    assert_eq!(others, Some([Ok(false), Ok(false)]));
}

#[test]
fn cancelled_reconcile_leaves_the_decision_to_the_next_pass() {
    let site = site(11);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    fakes.markers_fail.store(true, Ordering::Relaxed);
    running.end(&id, begun, true).unwrap().unwrap_err();
    site.world.advance(Duration::from_secs(20));
    fakes.markers_hang.store(true, Ordering::Relaxed);
    let (txns, txn_id) = (running.txns.clone(), id.clone());
    let late = site.world.env(0).clock.sleep(Duration::from_secs(1));
    let dropped = site.world.run(async move {
        tokio::select! {
            biased;
            outcome = txns.reconcile(&txn_id) => Some(outcome),
            () = late => None,
        }
    });
    assert_eq!(dropped, Some(None));
    fakes.markers_hang.store(false, Ordering::Relaxed);
    fakes.markers_fail.store(false, Ordering::Relaxed);
    running.reconcile();
    assert_eq!(running.state(&id).0, TxnState::CompleteCommit);
}

#[test]
fn transactions_time_out_and_ids_expire() {
    let site = site(4);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    let now = || running.world.env(0).clock.wall_ms();
    assert!(running.txns.timed_out_ids(now()).is_empty());
    site.world.advance(Duration::from_secs(61));
    assert_eq!(running.txns.timed_out_ids(now()), [Arc::from(id.as_str())]);
    let (txns, reaped) = (running.txns.clone(), id.clone());
    let reaped = site
        .world
        .run(async move { txns.abort_if_timed_out(&reaped).await });
    assert_eq!(reaped, Some(Ok(true)));
    // There is nothing to abort any more.
    let (txns, ended) = (running.txns.clone(), id.clone());
    let reaped = site
        .world
        .run(async move { txns.abort_if_timed_out(&ended).await });
    assert_eq!(reaped, Some(Ok(false)));
    assert_eq!(running.state(&id).0, TxnState::CompleteAbort);
    assert_eq!(fakes.fences.lock()[&1_000], 1);
    let week = 7 * 24 * 3_600_000;
    assert!(running.txns.expired_ids(now()).is_empty());
    assert_eq!(running.txns.expired_ids(now() + week).len(), 1);
}

#[test]
fn unconfirmed_queue_entry_blocks_the_next_transaction() {
    let site = site(5);
    let fakes = Arc::new(FakePorts::default());
    fakes.remote.store(true, Ordering::Relaxed);
    let [id, ..] = ids();
    let running = TxnBroker::start(&site, &fakes, 1);
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    let next = running.end(&id, begun, true).unwrap().unwrap().unwrap();
    let queued = fakes.queued.lock().clone();
    assert_eq!(queued.len(), 1);
    let (to, entry) = &queued[0];
    assert_eq!(
        (*to, entry.producer_epoch, entry.txn_seq),
        (BrokerId(1), 1, Some(1))
    );
    assert!(entry.groups.is_empty() && entry.topic_ids["a"] == Uuid::from_u128(7));
    let gated = Err(TxnError::ConcurrentTransactions);
    assert_eq!(running.add(&id, next).unwrap(), gated);
    running.reconcile();
    site.world.advance(Duration::from_secs(1));
    site.world.kill(1);
    // A new coordinator reads the pending entry from the slot's file.
    let again = TxnBroker::start(&site, &fakes, 2);
    assert_eq!(again.add(&id, next).unwrap(), gated);
    assert_eq!(again.txns.ids_with_pending_markers().len(), 1);
    let (txns, txn_id) = (again.txns.clone(), id.clone());
    let targets = entry.pending_work();
    let confirmed = site.world.run(async move {
        let done = QueueEntryName {
            broker: BrokerId(1),
            pid: ProducerId(1_000),
            record_epoch: ProducerEpoch(0),
        };
        let other = txns.confirm(&txn_id, &done, 2, &targets).await;
        (other, txns.confirm(&txn_id, &done, 1, &targets).await)
    });
    assert_eq!(confirmed, Some((Ok(false), Ok(true))));
    assert_eq!(again.add(&id, next).unwrap(), Ok(AddResult::InTxn(2)));
}

/// A client's knowledge of its transactional ID.
#[derive(Debug, Clone, Default)]
struct ClientView {
    session: Option<Session>,
    /// The outcome of the last transaction, if it was acknowledged.
    ended: Option<bool>,
    /// The outcome requested by an EndTxn that got no response.
    in_doubt: Option<bool>,
}

/// Runs two transactions for each ID. Returns `None` if the broker hangs.
fn run_workload(running: &TxnBroker, observed: &mut BTreeMap<String, ClientView>) -> Option<()> {
    for commit in [true, false] {
        for id in ids() {
            let mut at = match observed.get(&id).and_then(|observed| observed.session) {
                Some(at) => at,
                None => running.init(&id)?.unwrap(),
            };
            let entry = observed.entry(id.clone()).or_default();
            entry.session = Some(at);
            entry.ended = None;
            running.add(&id, at)?.unwrap();
            entry.in_doubt = Some(commit);
            at = running.end(&id, at, commit)?.unwrap().unwrap();
            *entry = ClientView {
                session: Some(at),
                ended: Some(commit),
                in_doubt: None,
            };
        }
    }
    Some(())
}

/// Checks the recovered state against the responses that clients received.
fn check(
    running: &TxnBroker,
    fakes: &FakePorts,
    observed: &BTreeMap<String, ClientView>,
    step: u64,
) {
    for (id, observed) in observed {
        let Some(acked) = observed.session else {
            continue;
        };
        let (state, actual, txn_seq) = running.state(id);
        assert!(
            actual.epoch >= acked.epoch && actual.pid == acked.pid,
            "step {step}: {id} {actual:?} {observed:?}"
        );
        let direction = state.prepared().or(state.completed());
        if let Some(ended) = observed.ended {
            assert_eq!(direction, Some(ended), "step {step}: {id} {observed:?}");
        } else if let (Some(found), Some(requested)) = (direction, observed.in_doubt)
            && actual.epoch > acked.epoch
        {
            assert_eq!(found, requested, "step {step}: {id}");
        }
        for seq in 1..=txn_seq {
            let markers = fakes.markers.lock();
            let written = markers.get(&(actual.pid.0, seq)).map_or(0, BTreeSet::len);
            assert!(written <= 1, "step {step}: {id} #{seq} {markers:?}");
        }
    }
    running.reconcile();
    assert!(running.txns.prepared_ids().is_empty());
}

#[test]
fn crash_at_any_step_decides_once_and_recovers() {
    let counted = Interrupt::none();
    let fakes = Arc::new(FakePorts::default());
    TxnBroker::try_start(&site(0), &fakes, 1, counted.clone()).unwrap();
    let mut crashes = 0;
    // Other tests cover crashes during the node's own startup.
    for at in counted.steps().saturating_sub(14).. {
        for cut in [None, Some(at)] {
            let site = site(at);
            let fakes = Arc::new(FakePorts::default());
            let hook = Interrupt::new(at, InterruptMode::Stop);
            let mut observed = BTreeMap::new();
            let running = TxnBroker::try_start(&site, &fakes, 1, hook.clone());
            let survived = running.and_then(|running| run_workload(&running, &mut observed));
            if survived.is_some() && hook.steps() <= at {
                assert!(crashes > 60, "only {crashes} crashes");
                return;
            }
            crashes += 1;
            site.world.kill(1);
            if let Some(seed) = cut {
                site.volume.power_cut(seed);
            }
            let again = TxnBroker::start(&site, &fakes, 2);
            check(&again, &fakes, &observed, at);
            for id in ids() {
                let before = observed.get(&id).and_then(|observed| observed.session);
                let begun = again.init(&id).unwrap().unwrap();
                assert!(
                    before.is_none_or(|before| begun.epoch > before.epoch),
                    "step {at}"
                );
                again.add(&id, begun).unwrap().unwrap();
                again.end(&id, begun, true).unwrap().unwrap();
            }
            assert!(
                again.node.corrupt_files().is_empty(),
                "{:?}",
                again.node.corrupt_files()
            );
        }
    }
}

#[test]
fn failure_at_any_step_is_reported_and_a_retry_succeeds() {
    let faults = [
        StepOutcome::Fail(StepFault::Io),
        StepOutcome::Fail(StepFault::NoSpace),
        StepOutcome::FailAfter(StepFault::Io),
    ];
    let counted = Interrupt::none();
    let fakes = Arc::new(FakePorts::default());
    TxnBroker::try_start(&site(0), &fakes, 2, counted.clone()).unwrap();
    let mut failures = Vec::new();
    for at in counted.steps().. {
        for fault in faults {
            let site = site(at);
            let fakes = Arc::new(FakePorts::default());
            let hook = Interrupt::new(at, InterruptMode::Once(fault));
            let running = TxnBroker::try_start(&site, &fakes, 2, hook.clone()).unwrap();
            let [id, ..] = ids();
            // Retry on retriable errors, as a client does.
            let mut observed = BTreeMap::new();
            let begun = retry(&running, &mut failures, |running| {
                running.init(&id).unwrap()
            });
            retry(&running, &mut failures, |running| {
                running.add(&id, begun).unwrap()
            });
            let ended = retry(&running, &mut failures, |running| {
                running.end(&id, begun, true).unwrap()
            });
            let entry = ClientView {
                session: ended,
                ended: Some(true),
                in_doubt: None,
            };
            observed.insert(id, entry);
            site.world.kill(2);
            site.volume.power_cut(at);
            let again = TxnBroker::start(&site, &fakes, 3);
            check(&again, &fakes, &observed, at);
            if hook.steps() <= at {
                assert!(failures.len() > 10, "only {failures:?}");
                // After a write of unknown outcome, the slot is reloaded before the next decision.
                assert!(
                    failures.contains(&TxnError::CoordinatorLoading),
                    "{failures:?}"
                );
                return;
            }
        }
    }
}

fn retry<R>(
    running: &TxnBroker,
    failures: &mut Vec<TxnError>,
    request: impl Fn(&TxnBroker) -> Result<R, TxnError>,
) -> R {
    for _ in 0..60 {
        match request(running) {
            Ok(reply) => return reply,
            Err(
                error @ (TxnError::CoordinatorNotAvailable
                | TxnError::CoordinatorLoading
                | TxnError::ConcurrentTransactions),
            ) => failures.push(error),
            Err(error) => panic!("{error}"),
        }
        running.reconcile();
        running.world.advance(Duration::from_millis(100));
    }
    panic!("it does not pass");
}

/// Pauses the owner at step `at` of a commit while another broker takes over. Returns whether that
/// step was reached.
fn taken_over_at(at: u64, steps_before: u64) -> bool {
    let mut site = site(7);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let hook = Interrupt::new(steps_before + at, InterruptMode::Hold);
    let old = TxnBroker::try_start(&site, &fakes, 1, hook.clone()).unwrap();
    let begun = old.init(&id).unwrap().unwrap();
    old.add(&id, begun).unwrap().unwrap();
    let (txns, held) = (old.txns.clone(), id.clone());
    let (sender, observed) = tokio::sync::oneshot::channel();
    let task = async move {
        let request = EndTxn {
            version: 5,
            session: begun,
            commit: true,
            client: None,
        };
        sender.send(txns.end_txn(&held, &request).await).unwrap();
    };
    drop(site.world.env(1).runtime.spawn("held", Box::pin(task)));
    site.world.advance(Duration::from_millis(500));
    if hook.steps() <= steps_before + at {
        return false;
    }
    site.host = host("b", 1);
    site.host.boot_id = "another".into();
    let new = TxnBroker::start(&site, &fakes, 2);
    let taken = new.state(&id).0;
    new.reconcile();
    let fenced = new.init(&id).unwrap().unwrap();
    new.add(&id, fenced).unwrap().unwrap();
    let before = site.files()[&path(&id).to_string()].clone();
    hook.release();
    match site.world.run(observed).unwrap().unwrap() {
        Ok(_) => assert_eq!(taken, TxnState::PrepareCommit, "step {at}"),
        Err(error) => assert_eq!(error, TxnError::NotCoordinator, "step {at}"),
    }
    let rejected = old.init(&id).unwrap();
    assert_eq!(rejected, Err(TxnError::NotCoordinator), "step {at}");
    assert_eq!(site.files()[&path(&id).to_string()], before, "step {at}");
    let markers = fakes.markers.lock();
    assert!(
        markers.values().all(|written| written.len() == 1),
        "step {at}: {markers:?}"
    );
    true
}

#[test]
fn takeover_fences_the_old_owner() {
    let hook = Interrupt::none();
    let site = site(7);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let counted = TxnBroker::try_start(&site, &fakes, 1, hook.clone()).unwrap();
    let begun = counted.init(&id).unwrap().unwrap();
    counted.add(&id, begun).unwrap().unwrap();
    let steps_before = hook.steps();
    let held = (0..100)
        .take_while(|at| taken_over_at(*at, steps_before))
        .count();
    // Create, write, sync, rename, sync of the directory.
    assert!(held >= 5, "held at {held} steps");
}

#[test]
fn corrupt_slot_blocks_only_its_ids() {
    let site = site(8);
    let fakes = Arc::new(FakePorts::default());
    let [bad, good, _] = ids();
    let first = TxnBroker::start(&site, &fakes, 1);
    let begun = first.init(&good).unwrap().unwrap();
    first.init(&bad).unwrap().unwrap();
    site.world.kill(1);
    site.put(&path(&bad), b"{\"tx-commit\":{");
    let second = TxnBroker::start(&site, &fakes, 2);
    assert_eq!(second.add(&good, begun).unwrap(), Ok(AddResult::InTxn(1)));
    let rejected = second.init(&bad).unwrap();
    assert_eq!(rejected, Err(TxnError::CoordinatorNotAvailable));
    let corruption = second.node.corrupt_files();
    assert_eq!(corruption.len(), 1);
    assert_eq!(corruption[0].path, path(&bad).to_string());
    assert!(corruption[0].copy.is_some());
    let kept = site.files()[&path(&bad).to_string()].clone();
    assert_eq!(kept, b"{\"tx-commit\":{");
    // The slot recovers once its file is repaired. A file with another slot's ID is still corrupt.
    site.put(&path(&bad), br#"{"tx-abort":{"pid":7,"epoch":4}}"#);
    site.world.advance(Duration::from_secs(10));
    let rejected = second.init(&bad).unwrap();
    assert_eq!(rejected, Err(TxnError::CoordinatorNotAvailable));
    site.put(&path(&bad), br#"{"tx-commit":{"pid":7,"epoch":4}}"#);
    site.world.advance(Duration::from_secs(10));
    assert_eq!(second.init(&bad).unwrap(), Ok(session(7, 5)));
}

#[test]
fn transitions_of_a_slot_share_a_write() {
    let site = site(9);
    let fakes = Arc::new(FakePorts::default());
    let [id, ..] = ids();
    let hook = Interrupt::none();
    let running = TxnBroker::try_start(&site, &fakes, 1, hook.clone()).unwrap();
    running.init(&id).unwrap().unwrap();
    let steps = |work: &dyn Fn()| {
        let before = hook.steps();
        work();
        hook.steps() - before
    };
    let one = steps(&|| {
        running.init(&id).unwrap().unwrap();
    });
    // Create, write, sync, rename, sync of the directory.
    assert_eq!(one, 5);
    let slot = slot_of(&id);
    let many: Vec<String> = (0..)
        .map(|n| format!("id-{n}"))
        .filter(|id| slot_of(id) == slot)
        .take(64)
        .collect();
    let all = steps(&|| {
        let mut waiting = Vec::new();
        for id in &many {
            let (txns, id) = (running.txns.clone(), id.clone());
            let (sender, observed) = tokio::sync::oneshot::channel();
            let task = async move {
                let request = InitProducerId {
                    version: 5,
                    id_is_empty: false,
                    timeout_ms: 60_000,
                    claimed: session(-1, -1),
                    client: None,
                };
                let observed = txns.init_producer_id(&id, &request).await;
                sender.send(observed).unwrap();
            };
            drop(site.world.env(1).runtime.spawn("one", Box::pin(task)));
            waiting.push(observed);
        }
        for observed in waiting {
            site.world.run(observed).unwrap().unwrap().unwrap();
        }
    });
    assert!(all <= 2 * one, "{all} steps for 64 ids, {one} for one");
    let (volume, at) = (site.volume.clone(), path(&id));
    let bytes: Bytes = site
        .world
        .run(async move { volume.read(&at, u64::MAX).await })
        .unwrap()
        .unwrap();
    let file: TxnSlotFile = decode(&bytes).unwrap();
    assert_eq!(file.ids.len(), 65);
}

/// Starts a broker and commits one transaction.
fn start_and_commit(
    site: &Site,
    fakes: &Arc<FakePorts>,
    hook: &Arc<Interrupt>,
) -> (TxnBroker, Session) {
    let [id, ..] = ids();
    let running = TxnBroker::try_start(site, fakes, 1, hook.clone()).unwrap();
    let begun = running.init(&id).unwrap().unwrap();
    running.add(&id, begun).unwrap().unwrap();
    running.end(&id, begun, true).unwrap().unwrap();
    (running, begun)
}

/// The old owner remembers an earlier transaction. It must not tell a client that the transaction
/// now open on the new owner has ended.
#[test]
fn replaced_owner_does_not_respond_from_memory() {
    let [id, ..] = ids();
    let hook = Interrupt::none();
    start_and_commit(&site(8), &Arc::default(), &hook);
    let hook = Interrupt::new(hook.steps(), InterruptMode::Hold);
    let mut site = site(8);
    let fakes = Arc::new(FakePorts::default());
    let (old, begun) = start_and_commit(&site, &fakes, &hook);
    site.world.advance(Duration::from_secs(1));
    site.host = host("b", 1);
    site.host.boot_id = "another".into();
    let new = TxnBroker::start(&site, &fakes, 2);
    new.reconcile();
    let next = new.state(&id).1;
    assert_eq!(new.add(&id, next), Some(Ok(AddResult::InTxn(2))));
    assert!(old.txns.coordinates(&id));
    hook.release();
    let lost = TxnError::NotCoordinator;
    // From memory, these would be a retry of the previous EndTxn and a conflict with it.
    assert_eq!(old.end(&id, begun, true).unwrap(), Err(lost));
    assert_eq!(old.end(&id, begun, false).unwrap(), Err(lost));
    assert_eq!(old.add(&id, next), Some(Err(lost)));
    // Once it notices the takeover, the old owner no longer claims to coordinate the ID.
    assert!(!old.txns.coordinates(&id) && new.txns.coordinates(&id));
    assert_eq!(new.state(&id), (TxnState::Ongoing, next, 2));
}
