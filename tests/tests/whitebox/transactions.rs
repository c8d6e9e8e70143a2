//! Transactions without the network layer. One broker's services run as in production, on an
//! in-memory volume that survives kill -9 and power cuts. Tests call the coordinator as handlers
//! do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::time::Duration;

use blackbox::wallclock::{retry, wait_until};
use bytes::Bytes;
use coordinator::machine::txn::{
    AddKind, AddResult, EndTxn, InitProducerId, RequestedPartition, Session, TxnError, TxnState,
};
use coordinator::volume::format::{Extra, MarkerQueueFile, TopicPartitionsEntry, encode};
use coordinator::volume::layout::StateFile;
use futures_util::FutureExt;
use gateway::api::{ApiRequest, ApiResponse, RequestContext, Staged};
use gateway::boot::{BootConfig, BootDeps, RunningBroker};
use gateway::broker::{BrokerConfig, NewTopic, NoPeers};
use gateway::partition::{Isolation, Partition};
use kafka_protocol::messages::{EndTxnRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{BrokerId, ProducerEpoch, ProducerId};
use store_adapter::journal::MemoryIndex;
use store_adapter::local::{FixedHost, MemoryIdentity};
use store_adapter::runtime::{BoxFuture, Clock, Env};
use store_adapter::store::{FetchedBatch, StoredBatch};
use store_adapter::testing::{ManualClock, MappedClock};
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOutcome};
use store_adapter::volume::{MemoryVolume, Volume, VolumePath};
use tests::lone;
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::ops;
use tokio::sync::{Notify, watch};

use crate::admin_http::kit::{context, produce_result};

/// Faults injected into the volume of one process.
#[derive(Debug, Default)]
struct VolumeFaults {
    /// The process is dead: none of its further steps take effect.
    dead: AtomicBool,
    /// Journal files can't be written.
    journal_fails: AtomicBool,
    /// Group slots can't be taken over.
    group_claims_fail: AtomicBool,
    /// While `crash_armed` is set, the process dies after this many more write steps.
    dies_at: AtomicI64,
    crash_armed: AtomicBool,
    /// Notified when the process dies at that step.
    died: Notify,
    /// The number of write steps on fence files.
    fences: AtomicU32,
    /// Steps whose path contains this string wait.
    stalled: watch::Sender<Option<String>>,
    /// Steps that have begun to wait.
    held: AtomicU32,
}

impl StepHook for VolumeFaults {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let path = step.path.as_str();
        if self.crash_armed.load(Ordering::SeqCst)
            && step.op.is_mutation()
            && self.dies_at.fetch_sub(1, Ordering::SeqCst) == 0
        {
            self.dead.store(true, Ordering::SeqCst);
            self.died.notify_one();
        }
        let outcome = if self.dead.load(Ordering::SeqCst) {
            StepOutcome::Stop
        } else if self.journal_fails.load(Ordering::SeqCst)
            && path.rsplit_once('.').is_some_and(|(_, end)| end == "log")
            || self.group_claims_fail.load(Ordering::SeqCst) && path.contains("owners/group-slot-")
        {
            StepOutcome::Fail(StepFault::Io)
        } else {
            StepOutcome::Proceed
        };
        if path.contains("producer_fences") && step.op.is_mutation() {
            self.fences.fetch_add(1, Ordering::SeqCst);
        }
        let (mut stalled, path) = (self.stalled.subscribe(), path.to_owned());
        let may_proceed = move |below: &Option<String>| {
            below
                .as_ref()
                .is_none_or(|below| !path.contains(below.as_str()))
        };
        let held = !may_proceed(&stalled.borrow());
        self.held.fetch_add(u32::from(held), Ordering::SeqCst);
        Box::pin(async move {
            // A step that is never released waits forever.
            drop(stalled.wait_for(may_proceed).await);
            outcome
        })
    }
}

/// A clock so slow that no request to the coordinator times out.
fn slow_clock(real: Arc<dyn Clock>) -> MappedClock {
    const SLOWDOWN: u32 = 1_000;
    MappedClock::new(real)
        .map_monotonic(|time| time / SLOWDOWN)
        .map_sleep(|duration| duration.saturating_mul(SLOWDOWN))
}

/// The storage that survives restarts.
struct Site {
    volume: MemoryVolume,
    identity: Arc<MemoryIdentity>,
    processes: AtomicU32,
}

/// One run of the broker.
struct Process {
    running: RunningBroker,
    faults: Arc<VolumeFaults>,
}

impl Site {
    fn new() -> Self {
        Self {
            volume: MemoryVolume::new(),
            identity: Arc::default(),
            processes: AtomicU32::new(0),
        }
    }

    async fn start(&self) -> Process {
        self.start_with(|_| {}).await
    }

    async fn start_with(&self, change: impl FnOnce(&mut BrokerConfig)) -> Process {
        self.start_on(VolumeFaults::default(), change).await
    }

    async fn start_on(
        &self,
        faults: VolumeFaults,
        change: impl FnOnce(&mut BrokerConfig),
    ) -> Process {
        self.start_in(Env::real(), faults, change).await
    }

    async fn start_in(
        &self,
        env: Env,
        faults: VolumeFaults,
        change: impl FnOnce(&mut BrokerConfig),
    ) -> Process {
        let pid = self.processes.fetch_add(1, Ordering::SeqCst) + 1;
        let faults = Arc::new(faults);
        let host = FixedHost {
            name: "one".to_owned(),
            boot_id: "boot".to_owned(),
            pid,
            start_time: u64::from(pid),
            running: Vec::new(),
        };
        let hook: Arc<dyn StepHook> = faults.clone();
        let outside = BootDeps {
            volume: Arc::new(self.volume.mount(hook, None)),
            host: Arc::new(host),
            identity: self.identity.clone(),
            index: Arc::new(MemoryIndex::new()),
            peers: Arc::new(NoPeers),
        };
        let mut config = config();
        change(&mut config.broker);
        let running = RunningBroker::start(env, outside, config).await.unwrap();
        let process = Process { running, faults };
        process
            .wait_until(|p| p.running.broker.txns().slots_loading() == 0)
            .await;
        process
    }
}

/// A config in which no periodic pass runs during a test.
fn config() -> BootConfig {
    let mut config = lone::config();
    let broker = &mut config.broker;
    broker.txn_reap_interval = Duration::from_hours(1);
    broker.txn_reconcile_interval = Duration::from_hours(1);
    broker.txn_poll_interval = Duration::from_hours(1);
    config
}

const IMPLICIT_ADD_VERSION: i16 = 12;

impl Process {
    /// kill -9.
    fn kill(self) {
        self.faults.dead.store(true, Ordering::SeqCst);
    }

    /// Polls until the condition holds.
    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        wait_until("the broker's condition", async || condition(self)).await;
    }

    async fn create(&self, name: &str) -> Arc<Partition> {
        let new = NewTopic {
            name: name.to_owned(),
            partitions: 1,
            configs: [].into(),
        };
        let created = self.running.broker.create_topic(new, false).await;
        created.unwrap();
        self.partition(name)
    }

    fn partition(&self, name: &str) -> Arc<Partition> {
        let topic = StrBytes::from_string(name.to_owned());
        let topic = self.running.broker.topic_by_name(&topic).unwrap();
        topic.partitions[0].clone()
    }

    async fn init(&self, id: &str) -> Result<Session, TxnError> {
        let request = InitProducerId {
            version: 5,
            id_is_empty: false,
            timeout_ms: 60_000,
            claimed: session(-1, -1),
            client: None,
        };
        let txns = self.running.broker.txns();
        with_retries(async || txns.init_producer_id(id, &request).await).await
    }

    async fn add(
        &self,
        id: &str,
        session: Session,
        topics: &[&str],
    ) -> Result<AddResult, TxnError> {
        let named: Vec<RequestedPartition> = topics
            .iter()
            .map(|topic| RequestedPartition {
                topic: (*topic).into(),
                topic_id: Some(self.partition(topic).id().topic),
                partition: 0,
            })
            .collect();
        let class = AddKind::Client(3);
        let txns = self.running.broker.txns();
        with_retries(async || txns.add_partitions(id, session, &named, class, None).await).await
    }

    async fn add_group(
        &self,
        id: &str,
        session: Session,
        group: &str,
    ) -> Result<AddResult, TxnError> {
        let class = AddKind::Client(3);
        let txns = self.running.broker.txns();
        let group: Arc<str> = group.into();
        with_retries(async || txns.add_groups(id, session, &group, class, None).await).await
    }

    async fn end(
        &self,
        id: &str,
        version: i16,
        session: Session,
        commit: bool,
    ) -> Result<Option<Session>, TxnError> {
        with_retries(async || self.end_once(id, version, session, commit).await).await
    }

    async fn end_once(
        &self,
        id: &str,
        version: i16,
        session: Session,
        commit: bool,
    ) -> Result<Option<Session>, TxnError> {
        let request = EndTxn {
            version,
            session,
            commit,
            client: None,
        };
        self.running.broker.txns().end_txn(id, &request).await
    }

    fn state(&self, id: &str) -> TxnState {
        let entry = self.running.broker.txns().describe(id).unwrap();
        entry.unwrap().state
    }

    /// Produces one record, and retries while verification is pending. Returns the error code and
    /// base offset.
    async fn produce(
        &self,
        version: i16,
        id: Option<&str>,
        topic: &str,
        batch: (Session, i32),
    ) -> (i16, i64) {
        let send = async || self.produce_once(version, id, topic, batch).await;
        retry(send, |(code, _)| ![19, 51].contains(code)).await
    }

    async fn produce_once(
        &self,
        version: i16,
        id: Option<&str>,
        topic: &str,
        batch: (Session, i32),
    ) -> (i16, i64) {
        let context = context(version);
        produce_result(self.submit_produce(&context, id, topic, batch).await).await
    }

    /// Runs the first, ordered stage of a Produce request with one record.
    async fn submit_produce(
        &self,
        context: &RequestContext,
        id: Option<&str>,
        topic: &str,
        (session, sequence): (Session, i32),
    ) -> Staged<ApiResponse> {
        let spec = BatchSpec {
            producer_id: session.pid.0,
            producer_epoch: session.epoch.0,
            base_sequence: sequence,
            attributes: if id.is_some() { 0x10 } else { 0 },
            records: vec![Record::value("v")],
            ..BatchSpec::default()
        };
        let mut request = ops::produce_request(topic, 0, spec.build());
        let own = |id: &str| TransactionalId(StrBytes::from_string(id.to_owned()));
        request.transactional_id = id.map(own);
        let request = ApiRequest::Produce(Box::new(request));
        self.running.broker.call(context, request).await
    }
}

/// Calls the coordinator, and retries on retriable errors.
async fn with_retries<T>(request: impl AsyncFn() -> Result<T, TxnError>) -> Result<T, TxnError> {
    let mut ticker = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..600 {
        ticker.tick().await;
        match request().await {
            Err(
                TxnError::ConcurrentTransactions
                | TxnError::CoordinatorLoading
                | TxnError::CoordinatorNotAvailable
                | TxnError::NotCoordinator,
            ) => {}
            outcome => return outcome,
        }
    }
    panic!("the coordinator still asks for a retry");
}

fn session(pid: i64, epoch: i16) -> Session {
    Session {
        pid: ProducerId(pid),
        epoch: ProducerEpoch(epoch),
    }
}

fn at_epoch(session: Session, epoch: i16) -> Session {
    Session {
        epoch: ProducerEpoch(epoch),
        ..session
    }
}

/// High watermark and last stable offset.
fn watermarks(leader: &Partition) -> (i64, i64) {
    let visible = leader.visible();
    (visible.high_watermark, visible.last_stable)
}

/// The offset, outcome and transaction number of every marker in the log.
async fn markers(leader: &Partition) -> Vec<(i64, bool, Option<u64>)> {
    let read = leader.read(0, 1 << 20, Isolation::ReadUncommitted).await;
    let read = read.unwrap();
    let marker = |batch: StoredBatch| {
        let marker = EndTxnMarker::read(&batch.bytes)?;
        Some((batch.base_offset, marker.commit, marker.txn_seq))
    };
    let batches = read.batches.into_iter().filter_map(FetchedBatch::read);
    batches.filter_map(marker).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn first_batch_below_v12_is_verified_with_the_coordinator() {
    let site = Site::new();
    let one = site.start().await;
    let (a, b) = (one.create("a").await, one.create("b").await);
    let producer = one.init("tx").await.unwrap();
    // No transaction is open. As in Kafka, the error depends on the version: `INVALID_TXN_STATE
    // (48)` or `TRANSACTION_ABORTABLE (120)`.
    for (version, code) in [(9, 48), (10, 48), (11, 120)] {
        let sent = one.produce(version, Some("tx"), "a", (producer, 0)).await;
        assert_eq!(sent, (code, -1), "v{version}");
    }
    // A wrong producer ID or transactional ID gets `INVALID_PRODUCER_ID_MAPPING (49)`, and a wrong
    // epoch gets `INVALID_PRODUCER_EPOCH (47)`.
    let other = session(producer.pid.0 + 1, 0);
    assert_eq!(one.produce(9, Some("tx"), "a", (other, 0)).await.0, 49);
    assert_eq!(one.produce(9, Some("none"), "a", (producer, 0)).await.0, 49);
    assert_eq!(
        one.produce(9, Some("tx"), "a", (at_epoch(producer, 1), 0))
            .await
            .0,
        47
    );
    // The rejected batches were not appended.
    assert_eq!(watermarks(&a), (0, 0));
    assert_eq!(
        one.add("tx", producer, &["a"]).await,
        Ok(AddResult::InTxn(1))
    );
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 0)).await, (0, 0));
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 1)).await, (0, 1));
    assert_eq!(
        one.produce(9, Some("tx"), "b", (producer, 0)).await,
        (48, -1)
    );
    // While its transaction is open, the producer's non-transactional batches are rejected.
    assert_eq!(one.produce(9, None, "a", (producer, 2)).await.0, 48);
    assert_eq!((watermarks(&a), watermarks(&b)), ((2, 0), (0, 0)));
    // Below EndTxn v5, the marker has the same epoch as the records.
    assert_eq!(one.end("tx", 3, producer, true).await, Ok(None));
    assert_eq!(watermarks(&a), (3, 3));
    assert_eq!(markers(&a).await, [(2, true, Some(1))]);
    // Sequence numbers continue in the session's next transaction.
    assert_eq!(
        one.add("tx", producer, &["a"]).await,
        Ok(AddResult::InTxn(2))
    );
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 5)).await.0, 45);
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 2)).await, (0, 3));
    assert_eq!(one.end("tx", 3, producer, false).await, Ok(None));
    let read = a.read(0, 1 << 20, Isolation::ReadCommitted).await.unwrap();
    assert_eq!(read.aborted, Some(vec![(producer.pid.0, 3)]));
    assert_eq!(watermarks(&a), (5, 5));
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_verification_skips_the_coordinator_below_v12() {
    let site = Site::new();
    let off = |config: &mut BrokerConfig| config.txn_partition_verification = false;
    let one = site.start_with(off).await;
    let a = one.create("a").await;
    let producer = one.init("tx").await.unwrap();
    assert_eq!(
        one.produce(11, Some("tx"), "a", (producer, 0)).await,
        (0, 0)
    );
    assert_eq!(watermarks(&a), (1, 0));
    // From v12 on, the batch still adds its partition.
    let another = one.init("ty").await.unwrap();
    let a_first = one
        .produce(IMPLICIT_ADD_VERSION, Some("ty"), "a", (another, 0))
        .await;
    assert_eq!((a_first, one.state("ty")), ((0, 1), TxnState::Ongoing));
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_v12_on_a_first_batch_adds_its_partition() {
    let site = Site::new();
    let one = site.start().await;
    let (a, b) = (one.create("a").await, one.create("b").await);
    let producer = one.init("tx").await.unwrap();
    // An unknown producer must start at sequence 0. The rejected batch still adds its partition.
    assert_eq!(
        one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "b", (producer, 3))
            .await
            .0,
        45
    );
    assert_eq!(
        one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (producer, 0))
            .await,
        (0, 0)
    );
    let entry = one.running.broker.txns().describe("tx").unwrap().unwrap();
    assert_eq!((entry.state, entry.txn_seq), (TxnState::Ongoing, 1));
    let topics: Vec<&str> = entry.partitions.keys().map(|topic| &**topic).collect();
    assert_eq!(topics, ["a", "b"]);
    // With EndTxn v5, the marker has the next epoch, which the response returns.
    let next = at_epoch(producer, 1);
    assert_eq!(one.end("tx", 5, producer, true).await, Ok(Some(next)));
    assert_eq!((watermarks(&a), watermarks(&b)), ((2, 2), (1, 1)));
    assert_eq!(
        one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (producer, 1))
            .await
            .0,
        47
    );
    // Sequence numbers restart at 0 in the new epoch.
    assert_eq!(
        one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (next, 1))
            .await
            .0,
        45
    );
    assert_eq!(
        one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (next, 0))
            .await,
        (0, 2)
    );
    assert_eq!(watermarks(&a), (3, 2));
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_waiting_for_its_coordinator_blocks_no_other() {
    let site = Site::new();
    let mut env = Env::real();
    env.clock = Arc::new(slow_clock(env.clock));
    let one = site.start_in(env, VolumeFaults::default(), |_| {}).await;
    let leader = one.create("a").await;
    let (slow, other) = (one.init("slow").await, one.init("other").await);
    let (slow, other) = (slow.unwrap(), other.unwrap());
    let slot = |id: &str| one.running.broker.txns().slot_of(id);
    assert_ne!(slot("slow"), slot("other"));
    let area = format!("owners/txn-slot-{}/", slot("slow"));
    one.faults.stalled.send_replace(Some(area));
    let connection = context(12);
    let first = one
        .submit_produce(&connection, Some("slow"), "a", (slow, 0))
        .await;
    // Other producers on the same connection are not blocked.
    let overtaking = one
        .submit_produce(&connection, Some("other"), "a", (other, 0))
        .await;
    assert_eq!(produce_result(overtaking).await, (0, 0));
    // The same producer's next batch waits, and so does a non-transactional batch.
    let mut second = Box::pin(one.submit_produce(&connection, Some("slow"), "a", (slow, 1)));
    assert!((&mut second).now_or_never().is_none());
    let mut plain = Box::pin(one.submit_produce(&connection, None, "a", (session(-1, -1), -1)));
    assert!((&mut plain).now_or_never().is_none());
    let other_ends = ApiRequest::EndTxn(Box::new(
        EndTxnRequest::default()
            .with_transactional_id(TransactionalId(StrBytes::from_static_str("other")))
            .with_producer_id(other.pid.0.into())
            .with_producer_epoch(other.epoch.0)
            .with_committed(true),
    ));
    let connection_v5 = RequestContext {
        version: 5,
        ..connection.clone()
    };
    let Staged::Later(ended) = one.running.broker.call(&connection_v5, other_ends).await else {
        panic!("completed immediately");
    };
    let ApiResponse::EndTxn(ended) = ended.await else {
        panic!("unexpected response");
    };
    assert_eq!(ended.error_code, 0);
    assert_eq!(markers(&leader).await, [(1, true, Some(1))]);

    one.faults.stalled.send_replace(None);
    assert_eq!(produce_result(first).await, (0, 2));
    assert_eq!(produce_result(second.await).await, (0, 3));
    assert_eq!(produce_result(plain.await).await, (0, 4));
}

/// A Produce request with a transactional record for `a`, and a record of the idempotent producer
/// 77 for `b`.
fn mixed_produce(id: &'static str, session: Session, sequence: i32) -> ApiRequest {
    let of = |topic, producer: (i64, i16, i32), attributes| {
        let spec = BatchSpec {
            producer_id: producer.0,
            producer_epoch: producer.1,
            base_sequence: producer.2,
            attributes,
            records: vec![Record::value("v")],
            ..BatchSpec::default()
        };
        ops::produce_request(topic, 0, spec.build())
    };
    let mut request = of("a", (session.pid.0, session.epoch.0, 0), 0x10);
    let other = of("b", (77, 0, sequence), 0);
    request.topic_data.extend(other.topic_data);
    request.transactional_id = Some(TransactionalId(StrBytes::from_static_str(id)));
    ApiRequest::Produce(Box::new(request))
}

#[tokio::test(flavor = "multi_thread")]
async fn dependent_requests_keep_their_order_on_a_connection() {
    let site = Site::new();
    let mut env = Env::real();
    env.clock = Arc::new(slow_clock(env.clock));
    let one = site.start_in(env, VolumeFaults::default(), |_| {}).await;
    one.create("a").await;
    one.create("b").await;
    let (slow, other) = (one.init("slow").await, one.init("other").await);
    let (slow, other) = (slow.unwrap(), other.unwrap());
    let stalled = || {
        let slot = one.running.broker.txns().slot_of("slow");
        let area = format!("owners/txn-slot-{slot}/");
        one.faults.stalled.send_replace(Some(area));
    };
    let connection = context(12);
    // Non-transactional batches wait with the other batches of their request.
    stalled();
    let broker = &one.running.broker;
    let first = broker
        .call(&connection, mixed_produce("slow", slow, 0))
        .await;
    let mut second = Box::pin(broker.call(&connection, mixed_produce("other", other, 1)));
    assert!((&mut second).now_or_never().is_none());
    one.faults.stalled.send_replace(None);
    let codes = async |staged: Staged<ApiResponse>| {
        let Staged::Later(pending) = staged else {
            panic!("{staged:?}");
        };
        let ApiResponse::Produce(response) = pending.await else {
            panic!("unexpected response");
        };
        let topics = response.responses.iter();
        let partitions = topics.map(|topic| &topic.partition_responses[0]);
        partitions
            .map(|partition| (partition.error_code, partition.base_offset))
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(first).await, [(0, 0), (0, 0)]);
    assert_eq!(codes(second.await).await, [(0, 1), (0, 1)]);
    // A batch waits for earlier requests of its transactional ID.
    stalled();
    let ends = EndTxnRequest::default()
        .with_transactional_id(TransactionalId(StrBytes::from_static_str("slow")))
        .with_producer_id(slow.pid.0.into())
        .with_producer_epoch(slow.epoch.0)
        .with_committed(true);
    let connection_v5 = RequestContext {
        version: 5,
        ..connection.clone()
    };
    let ends = ApiRequest::EndTxn(Box::new(ends));
    let Staged::Later(ended) = broker.call(&connection_v5, ends).await else {
        panic!("completed immediately");
    };
    let next = at_epoch(slow, slow.epoch.0 + 1);
    let mut begins = Box::pin(one.submit_produce(&connection, Some("slow"), "a", (next, 0)));
    assert!((&mut begins).now_or_never().is_none());
    let overtaking = one
        .submit_produce(&connection, Some("other"), "a", (other, 1))
        .await;
    assert_eq!(produce_result(overtaking).await, (0, 2));
    one.faults.stalled.send_replace(None);
    let ApiResponse::EndTxn(ended) = ended.await else {
        panic!("unexpected response");
    };
    assert_eq!((ended.error_code, ended.producer_epoch), (0, next.epoch.0));
    // The batch is appended after the marker.
    assert_eq!(produce_result(begins.await).await, (0, 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_transaction_blocks_the_next_one() {
    let site = Site::new();
    let one = site.start().await;
    let (a, _) = (one.create("a").await, one.create("c").await);
    let producer = one.init("tx").await.unwrap();
    one.add("tx", producer, &["a"]).await.unwrap();
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 0)).await, (0, 0));
    one.faults.journal_fails.store(true, Ordering::SeqCst);
    let late = one.end_once("tx", 3, producer, true).await;
    assert_eq!(late, Err(TxnError::CoordinatorNotAvailable));
    assert_eq!(one.state("tx"), TxnState::PrepareCommit);
    let late = one.produce_once(9, Some("tx"), "c", (producer, 0)).await;
    assert_eq!(late, (19, -1));
    let late = one.produce_once(11, Some("tx"), "c", (producer, 0)).await;
    assert_eq!(late, (19, -1));
    let late = one
        .produce_once(IMPLICIT_ADD_VERSION, Some("tx"), "c", (producer, 0))
        .await;
    assert_eq!(late, (51, -1));
    // The last stable offset cannot advance until the marker write is retried.
    assert_eq!(watermarks(&a).1, 0);
    one.faults.journal_fails.store(false, Ordering::SeqCst);
    one.wait_until(|one| one.running.broker.storage_health().offline == 0)
        .await;
    let txns = one.running.broker.txns().clone();
    while txns.reconcile("tx").await != Ok(true) {
        tokio::task::yield_now().await;
    }
    assert_eq!(watermarks(&one.partition("a")), (2, 2));
    assert_eq!(markers(&one.partition("a")).await, [(1, true, Some(1))]);
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_state_survives_kill_9() {
    for cut in [false, true] {
        let site = Site::new();
        let one = site.start().await;
        one.create("a").await;
        let [x, y] = [one.init("x").await.unwrap(), one.init("y").await.unwrap()];
        assert_eq!(
            one.produce(IMPLICIT_ADD_VERSION, Some("x"), "a", (x, 0))
                .await,
            (0, 0)
        );
        assert_eq!(
            one.produce(IMPLICIT_ADD_VERSION, Some("y"), "a", (y, 0))
                .await,
            (0, 1)
        );
        let x = one.end("x", 5, x, false).await.unwrap().unwrap();
        assert_eq!(
            one.produce(IMPLICIT_ADD_VERSION, Some("x"), "a", (x, 0))
                .await,
            (0, 3)
        );
        let before = one.partition("a").snapshot().image;
        one.kill();
        if cut {
            site.volume.power_cut(7);
        }
        let two = site.start().await;
        let a = two.partition("a");
        assert_eq!(a.snapshot().image, before);
        assert_eq!(watermarks(&a), (4, 1));
        // The open transaction continues without verification, and a duplicate gets its old offset.
        assert_eq!(
            two.produce(IMPLICIT_ADD_VERSION, Some("y"), "a", (y, 1))
                .await,
            (0, 4)
        );
        assert_eq!(
            two.produce(IMPLICIT_ADD_VERSION, Some("y"), "a", (y, 0))
                .await,
            (0, 1)
        );
        assert_eq!(
            two.produce(IMPLICIT_ADD_VERSION, Some("x"), "a", (at_epoch(x, 0), 0))
                .await
                .0,
            47
        );
        two.end("y", 5, y, true).await.unwrap();
        assert_eq!(watermarks(&a), (6, 3));
        two.end("x", 5, x, false).await.unwrap();
        assert_eq!(watermarks(&a), (7, 7));
        let read = a.read(0, 1 << 20, Isolation::ReadCommitted).await.unwrap();
        let pid = x.pid.0;
        assert_eq!(read.aborted, Some(vec![(pid, 0), (pid, 3)]));
        two.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_between_decision_and_markers_writes_markers_once() {
    let site = Site::new();
    let one = site.start().await;
    one.create("a").await;
    let producer = one.init("tx").await.unwrap();
    one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (producer, 0))
        .await;
    one.faults.journal_fails.store(true, Ordering::SeqCst);
    one.end_once("tx", 5, producer, true).await.unwrap_err();
    one.kill();
    site.volume.power_cut(9);
    let two = site.start().await;
    two.wait_until(|two| two.state("tx") == TxnState::CompleteCommit)
        .await;
    let a = two.partition("a");
    assert_eq!(watermarks(&a), (2, 2));
    // A retry gets the same response. No second marker is written, even after another crash that
    // recovers the prepared state again.
    let next = Ok(Some(at_epoch(producer, 1)));
    assert_eq!(two.end("tx", 5, producer, true).await, next);
    two.kill();
    let three = site.start().await;
    three
        .wait_until(|three| three.state("tx") == TxnState::CompleteCommit)
        .await;
    assert_eq!(three.end("tx", 5, producer, true).await, next);
    assert_eq!(markers(&three.partition("a")).await, [(1, true, Some(1))]);
    three.kill();
}

/// Kills a broker at `step` of an EndTxn for two partitions and a group. Returns the producer's
/// session, and the response if the broker survived.
async fn crash_during_end_txn(
    site: &Site,
    step: i64,
) -> (Session, Option<Result<Option<Session>, TxnError>>) {
    let one = site.start().await;
    for name in ["a", "b"] {
        one.create(name).await;
    }
    // The transaction will have timed out whenever the reaper runs.
    let request = InitProducerId {
        version: 5,
        id_is_empty: false,
        timeout_ms: 1,
        claimed: session(-1, -1),
        client: None,
    };
    let txns = one.running.broker.txns();
    let producer = txns.init_producer_id("tx", &request).await.unwrap();
    for topic in ["a", "b"] {
        let sent = one
            .produce(IMPLICIT_ADD_VERSION, Some("tx"), topic, (producer, 0))
            .await;
        assert_eq!(sent, (0, 0));
    }
    one.add_group("tx", producer, "g").await.unwrap();
    one.wait_until(|one| one.running.broker.offsets().slots_loading() == 0)
        .await;
    one.faults.dies_at.store(step, Ordering::SeqCst);
    one.faults.crash_armed.store(true, Ordering::SeqCst);
    let ended = tokio::select! {
        biased;
        () = one.faults.died.notified() => None,
        ended = one.end("tx", 5, producer, true) => Some(ended),
    };
    one.kill();
    (producer, ended)
}

#[tokio::test(flavor = "multi_thread")]
async fn end_txn_is_atomic_across_a_crash_at_any_step() {
    let (mut open, mut decided) = (0, 0);
    for step in 0.. {
        let site = Site::new();
        let (producer, ended) = crash_during_end_txn(&site, step).await;
        site.volume.power_cut(u64::try_from(step).unwrap());
        let two = site.start().await;
        if two.state("tx") == TxnState::Ongoing {
            // No decision was stored, so the transaction stays open until the reaper aborts it.
            assert_eq!(ended, None, "step {step}");
            open += 1;
            for topic in ["a", "b"] {
                let leader = two.partition(topic);
                assert_eq!(
                    (watermarks(&leader), markers(&leader).await),
                    ((1, 0), vec![])
                );
            }
            two.kill();
            let quick = |config: &mut BrokerConfig| {
                config.txn_reap_interval = Duration::from_millis(10);
            };
            let three = site.start_with(quick).await;
            three
                .wait_until(|three| three.state("tx") == TxnState::CompleteAbort)
                .await;
            for topic in ["a", "b"] {
                let found = markers(&three.partition(topic)).await;
                assert_eq!(found, [(1, false, Some(1))], "step {step}, {topic}");
            }
            three.kill();
        } else {
            decided += 1;
            // A partition that already has its marker gets no second one.
            two.wait_until(|two| two.state("tx") == TxnState::CompleteCommit)
                .await;
            for topic in ["a", "b"] {
                let found = markers(&two.partition(topic)).await;
                assert_eq!(found, [(1, true, Some(1))], "step {step}, {topic}");
            }
            let next = Ok(Some(at_epoch(producer, 1)));
            assert_eq!(two.end("tx", 5, producer, true).await, next, "step {step}");
            two.kill();
        }
        if let Some(ended) = ended {
            assert_eq!(ended, Ok(Some(at_epoch(producer, 1))), "step {step}");
            break;
        }
    }
    assert!(open > 2 && decided > 3, "{open} open, {decided} decided");
}

#[tokio::test(flavor = "multi_thread")]
async fn prepared_transaction_completes_once_its_groups_are_loaded() {
    let site = Site::new();
    let one = site.start().await;
    one.create("a").await;
    let producer = one.init("tx").await.unwrap();
    one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (producer, 0))
        .await;
    one.add_group("tx", producer, "g").await.unwrap();
    one.faults.journal_fails.store(true, Ordering::SeqCst);
    one.end_once("tx", 5, producer, true).await.unwrap_err();
    one.kill();
    let faults = VolumeFaults {
        group_claims_fail: AtomicBool::new(true),
        ..VolumeFaults::default()
    };
    let two = site.start_on(faults, |_| {}).await;
    // The marker shows that a pass has run, but the group's slot cannot be loaded yet.
    let partition = two.partition("a");
    two.wait_until(|_| watermarks(&partition).0 == 2).await;
    assert_eq!(two.state("tx"), TxnState::PrepareCommit);
    two.faults.group_claims_fail.store(false, Ordering::SeqCst);
    // The next pass comes in an hour.
    two.wait_until(|two| two.state("tx") == TxnState::CompleteCommit)
        .await;
    two.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fence_applies_to_every_partition_and_survives_a_crash() {
    let site = Site::new();
    let one = site.start().await;
    for name in ["a", "b"] {
        one.create(name).await;
    }
    let old = one.init("tx").await.unwrap();
    one.produce(IMPLICIT_ADD_VERSION, Some("tx"), "a", (old, 0))
        .await;
    let new = one.init("tx").await.unwrap();
    assert_eq!(new, at_epoch(old, 2));
    assert_eq!(markers(&one.partition("a")).await, [(1, false, Some(1))]);
    assert!(one.faults.fences.load(Ordering::SeqCst) > 0);
    // The fence applies to untouched partitions too, and to non-transactional batches.
    for (version, id) in [
        (IMPLICIT_ADD_VERSION, Some("tx")),
        (9, Some("tx")),
        (9, None),
    ] {
        for topic in ["a", "b"] {
            let zombie = one.produce(version, id, topic, (old, 0)).await;
            assert_eq!(zombie.0, 47, "v{version} {id:?} {topic}");
        }
    }
    assert_eq!(watermarks(&one.partition("b")), (0, 0));
    one.kill();
    site.volume.power_cut(11);
    let two = site.start().await;
    assert_eq!(two.produce(9, None, "b", (old, 0)).await.0, 47);
    assert_eq!(two.produce(9, None, "b", (at_epoch(old, 1), 0)).await.0, 47);
    assert_eq!(two.produce(9, None, "b", (new, 0)).await, (0, 0));
    two.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_transaction_is_aborted_and_fenced() {
    let site = Site::new();
    let quick = |config: &mut BrokerConfig| {
        config.txn_reap_interval = Duration::from_millis(10);
    };
    let one = site.start_with(quick).await;
    let (a, b) = (one.create("a").await, one.create("b").await);
    let request = InitProducerId {
        version: 5,
        id_is_empty: false,
        timeout_ms: 1,
        claimed: session(-1, -1),
        client: None,
    };
    let txns = one.running.broker.txns();
    let producer = txns.init_producer_id("tx", &request).await.unwrap();
    one.add("tx", producer, &["a", "b"]).await.unwrap();
    one.wait_until(|one| one.state("tx") == TxnState::CompleteAbort)
        .await;
    for leader in [&a, &b] {
        assert_eq!(markers(leader).await, [(0, false, Some(1))]);
    }
    assert_eq!(one.produce(9, Some("tx"), "a", (producer, 0)).await.0, 47);
    assert_eq!(
        one.end("tx", 3, producer, true).await,
        Err(TxnError::ProducerFenced)
    );
    assert_eq!(
        one.end("tx", 1, producer, true).await,
        Err(TxnError::InvalidProducerEpoch)
    );
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_slot_does_not_block_the_reaper_for_other_ids() {
    let site = Site::new();
    let mut env = Env::real();
    let skew = Arc::new(ManualClock::default());
    let added = Arc::clone(&skew);
    env.clock = Arc::new(MappedClock::new(env.clock).map_wall_ms(move |ms| ms + added.wall_ms()));
    let quick = |config: &mut BrokerConfig| {
        config.txn_reap_interval = Duration::from_millis(10);
    };
    let one = site.start_in(env, VolumeFaults::default(), quick).await;
    let a = one.create("a").await;
    let txns = one.running.broker.txns();
    assert_ne!(txns.slot_of("slow"), txns.slot_of("other"));
    let slow = one.init("slow").await.unwrap();
    one.add("slow", slow, &["a"]).await.unwrap();
    let area = format!("owners/txn-slot-{}/", txns.slot_of("slow"));
    one.faults.stalled.send_replace(Some(area));
    skew.advance(Duration::from_hours(1));
    one.wait_until(|one| one.faults.held.load(Ordering::SeqCst) > 0)
        .await;
    // The reaper is blocked on `slow`, but must still abort transactions that time out later.
    let other = one.init("other").await.unwrap();
    one.add("other", other, &["a"]).await.unwrap();
    skew.advance(Duration::from_hours(1));
    one.wait_until(|one| one.state("other") == TxnState::CompleteAbort)
        .await;
    assert_eq!(one.state("slow"), TxnState::Ongoing);
    one.faults.stalled.send_replace(None);
    one.wait_until(|one| one.state("slow") == TxnState::CompleteAbort)
        .await;
    assert_eq!(
        markers(&a).await,
        [(0, false, Some(1)), (1, false, Some(1))]
    );
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn markers_for_a_deleted_topic_are_skipped() {
    let site = Site::new();
    let one = site.start().await;
    for name in ["a", "b"] {
        one.create(name).await;
    }
    let producer = one.init("tx").await.unwrap();
    one.add("tx", producer, &["a", "b"]).await.unwrap();
    one.produce(9, Some("tx"), "b", (producer, 0)).await;
    let gone = one.partition("a").id().topic;
    let node = &one.running.node;
    node.delete_topic(gone).await.unwrap();
    // The recreated topic has a new ID, so it gets no marker.
    one.create("a").await;
    assert_eq!(one.end("tx", 3, producer, true).await, Ok(None));
    assert_eq!(markers(&one.partition("a")).await, []);
    assert_eq!(watermarks(&one.partition("b")), (2, 2));
    one.running.stop().await;
}

/// Puts a file on the volume, as another broker does.
async fn put(volume: &MemoryVolume, path: &VolumePath, bytes: Bytes) {
    volume.create_dir_all(&path.parent()).await.unwrap();
    let temporary = path.parent().join("~written");
    let file = volume.create_new(&temporary).await.unwrap();
    file.write_at(0, &[bytes]).await.unwrap();
    volume.rename(&temporary, path).await.unwrap();
}

/// An entry from another broker that aborts producer 7000000 on a partition and a group.
fn queued(leader: &Partition) -> MarkerQueueFile {
    let topic = leader.topic().to_string();
    MarkerQueueFile {
        transactional_id: "theirs".to_owned(),
        producer_id: 7_000_000,
        producer_epoch: 4,
        commit: false,
        coordinator_epoch: 2,
        partitions: vec![TopicPartitionsEntry {
            topic: topic.clone(),
            partitions: vec![0],
        }],
        txn_seq: Some(5),
        topic_ids: [(topic, leader.id().topic)].into(),
        groups: vec!["g".to_owned()],
        enqueued_ms: None,
        extra: Extra::new(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_marker_blocks_neither_fences_nor_other_producers() {
    let site = Site::new();
    let polls = |config: &mut BrokerConfig| config.txn_poll_interval = Duration::from_millis(10);
    let one = site.start_with(polls).await;
    let a = one.create("a").await;
    one.faults
        .stalled
        .send_replace(Some("/journal/".to_owned()));
    let hangs = queued(&a);
    // This entry sorts after the stalled one, and has no partitions.
    let mut unblocked = queued(&a);
    unblocked.producer_id += 1;
    unblocked.partitions.clear();
    unblocked.topic_ids.clear();
    let place = |entry: &MarkerQueueFile| {
        let (pid, epoch) = (ProducerId(entry.producer_id), ProducerEpoch(3));
        let entry = StateFile::MarkerQueue(BrokerId(0), pid, epoch).path();
        (
            entry,
            StateFile::MarkerDone(BrokerId(0), pid, epoch, 5).path(),
        )
    };
    let mut ticker = tokio::time::interval(Duration::from_millis(5));
    put(&site.volume, &place(&hangs).0, encode(&hangs).unwrap()).await;
    put(
        &site.volume,
        &place(&unblocked).0,
        encode(&unblocked).unwrap(),
    )
    .await;
    while site.volume.open(&place(&unblocked).1).await.is_err() {
        ticker.tick().await;
    }
    let fences = StateFile::ProducerFences(BrokerId(1)).path();
    put(&site.volume, &fences, Bytes::from_static(br#"{"9":3}"#)).await;
    let table = one.running.broker.fences().table().clone();
    one.wait_until(|_| table.is_stale(ProducerId(9), ProducerEpoch(2)))
        .await;
    assert!(site.volume.open(&place(&hangs).1).await.is_err());
    // Once released, the entry is applied once, however often it was polled.
    one.faults.stalled.send_replace(None);
    while site.volume.open(&place(&hangs).1).await.is_err() {
        ticker.tick().await;
    }
    assert_eq!(markers(&a).await, [(0, false, Some(5))]);
    one.running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_queued_by_another_broker_is_applied_and_confirmed() {
    let site = Site::new();
    let polls = |config: &mut BrokerConfig| {
        config.txn_partition_verification = false;
        config.txn_poll_interval = Duration::from_millis(10);
    };
    let one = site.start_with(polls).await;
    let a = one.create("a").await;
    // A batch of a transaction that another broker coordinates.
    let other = session(7_000_000, 3);
    assert_eq!(
        one.produce(9, Some("theirs"), "a", (other, 0)).await,
        (0, 0)
    );
    let mut entry = queued(&a);
    let (own, pid, epoch) = (BrokerId(0), ProducerId(7_000_000), ProducerEpoch(3));
    let place = StateFile::MarkerQueue(own, pid, epoch).path();
    let done = StateFile::MarkerDone(own, pid, epoch, 5).path();
    // The second time, the entry is only confirmed.
    for _ in 0..2 {
        put(&site.volume, &place, encode(&entry).unwrap()).await;
        wait_until("it is done", async || site.volume.open(&done).await.is_ok()).await;
        assert!(site.volume.open(&place).await.is_err());
        site.volume.remove(&done).await.unwrap();
        assert_eq!(markers(&a).await, [(1, false, Some(5))]);
    }
    assert_eq!(watermarks(&a), (2, 2));
    // An entry stays in the queue if it is corrupt or names a partition that is not led here.
    entry.partitions[0].partitions.push(1);
    entry.txn_seq = Some(6);
    put(&site.volume, &place, encode(&entry).unwrap()).await;
    one.wait_until(|one| one.partition("a").visible().high_watermark == 3)
        .await;
    let bad = StateFile::MarkerQueue(own, ProducerId(8), epoch).path();
    put(&site.volume, &bad, Bytes::from_static(b"{")).await;
    one.wait_until(|one| !one.running.node.corrupt_files().is_empty())
        .await;
    assert_eq!(one.running.node.corrupt_files()[0].path, bad.to_string());
    for left in [&place, &bad] {
        assert!(site.volume.open(left).await.is_ok());
    }
    one.running.stop().await;
}
