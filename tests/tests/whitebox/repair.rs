//! Partitions and shards reopen automatically after a storage error. The real services run on an
//! in-memory volume with injected faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use blackbox::wallclock::{await_eq, retry};
use bytes::Bytes;
use gateway::api::ApiRequest;
use gateway::boot::{BootConfig, BootDeps, RunningBroker};
use gateway::broker::{Broker, NewTopic, NoPeers};
use store_adapter::journal::MemoryIndex;
use store_adapter::local::{MemoryIdentity, ProcHost};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{MemoryVolume, Volume as _, VolumePath};
use tests::lone;
use tests::raw::batch::{BatchSpec, Record};
use tests::raw::ops;

use crate::admin_http::kit::{context, produce_result};

/// Fails steps on journal files.
#[derive(Debug, Default)]
struct Faults {
    /// Writes fail because the disk is full.
    full: AtomicBool,
    /// Syncs and file creation fail, which takes the shard offline.
    broken: AtomicBool,
}

impl StepHook for Faults {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let mut outcome = StepOutcome::Proceed;
        if step.path.as_str().strip_suffix(".log").is_some() {
            if self.full.load(Ordering::SeqCst) && step.op == StepOp::WriteAt {
                outcome = StepOutcome::Fail(StepFault::NoSpace);
            }
            let stops = matches!(step.op, StepOp::SyncData | StepOp::CreateNew);
            if self.broken.load(Ordering::SeqCst) && stops {
                outcome = StepOutcome::Fail(StepFault::Io);
            }
        }
        Box::pin(std::future::ready(outcome))
    }
}

async fn start(faults: &Arc<Faults>) -> RunningBroker {
    let volume = MemoryVolume::new().mount(Arc::clone(faults) as Arc<dyn StepHook>, None);
    start_on(volume, 1).await
}

async fn start_on(volume: MemoryVolume, shards: u32) -> RunningBroker {
    let config = BootConfig {
        shards,
        ..lone::config()
    };
    let outside = BootDeps {
        volume: Arc::new(volume),
        host: Arc::new(ProcHost),
        identity: Arc::new(MemoryIdentity::default()),
        index: Arc::new(MemoryIndex::new()),
        peers: Arc::new(NoPeers),
    };
    RunningBroker::start(Env::real(), outside, config)
        .await
        .unwrap()
}

async fn create(broker: &Arc<Broker>, name: &str) {
    let new = NewTopic {
        name: name.to_owned(),
        partitions: 1,
        configs: [].into(),
    };
    broker.create_topic(new, false).await.unwrap();
}

/// Sends a batch as producer 7. Returns the error code and base offset.
async fn produce(broker: &Arc<Broker>, topic: &str, sequence: i32) -> (i16, i64) {
    let spec = BatchSpec {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: sequence,
        records: vec![Record::value("v")],
        timestamp_ms: broker.env().clock.wall_ms(),
        ..BatchSpec::default()
    };
    let request = ops::produce_request(topic, 0, spec.build());
    let request = ApiRequest::Produce(Box::new(request));
    let context = context(9);
    produce_result(broker.call(&context, request).await).await
}

/// Retries until the batch is accepted. Every error must be retriable.
async fn produce_with_retry(broker: &Arc<Broker>, topic: &str, sequence: i32) -> i64 {
    let send = async || produce(broker, topic, sequence).await;
    let (code, base) = retry(send, |(code, _)| ![7, 56].contains(code)).await;
    assert_eq!(code, 0, "{:?}", broker.storage_health());
    base
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_created_on_a_full_disk_opens_once_space_is_free() {
    let faults = Arc::new(Faults::default());
    let running = start(&faults).await;
    let broker = &running.broker;
    create(broker, "before").await;
    faults.full.store(true, Ordering::SeqCst);
    create(broker, "made").await;
    let (code, _) = produce(broker, "made", 0).await;
    assert!([7, 56].contains(&code), "{code}");
    let condition = broker.storage_health();
    assert_eq!((condition.partitions, condition.offline), (2, 1));
    assert!(condition.example.unwrap().starts_with("made-0: "));
    faults.full.store(false, Ordering::SeqCst);
    await_eq(async || broker.storage_health().offline, 0).await;
    // A batch that was in flight after the rejected one must not take its offset.
    assert_eq!(produce(broker, "made", 1).await.0, 6);
    assert_eq!(produce_with_retry(broker, "made", 0).await, 0);
    assert_eq!(produce_with_retry(broker, "made", 1).await, 1);
    assert_eq!(produce_with_retry(broker, "before", 0).await, 0);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_shard_reopens_with_its_acknowledged_records() {
    let faults = Arc::new(Faults::default());
    let running = start(&faults).await;
    let broker = &running.broker;
    for topic in ["one", "two"] {
        create(broker, topic).await;
        assert_eq!(produce(broker, topic, 0).await, (0, 0));
    }
    faults.broken.store(true, Ordering::SeqCst);
    assert_eq!(produce(broker, "one", 1).await.0, 7);
    await_eq(async || broker.storage_health().closed.is_empty(), false).await;
    let (code, _) = produce(broker, "two", 1).await;
    assert!([7, 56].contains(&code), "{code}");
    faults.broken.store(false, Ordering::SeqCst);
    for topic in ["one", "two"] {
        assert_eq!(produce_with_retry(broker, topic, 1).await, 1);
    }
    let condition = broker.storage_health();
    assert_eq!((condition.offline, condition.closed.len()), (0, 0));
    running.stop().await;
}

/// Names of topics with the shards of their only partitions.
fn shards_of(running: &RunningBroker) -> Vec<(String, u32)> {
    let view = running.node.view();
    let topics = running.broker.topics();
    let topics = topics.iter().map(|topic| {
        let shard = view.topics.by_id(topic.id).unwrap().shard(0).unwrap();
        (topic.name.to_string(), shard.0)
    });
    topics.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_shard_does_not_block_startup_of_other_shards() {
    for name in ["seals.json", "newest.json"] {
        let volume = MemoryVolume::new();
        let running = start_on(volume.clone(), 2).await;
        // The shard of a topic follows from its random id.
        let mut shards = Vec::new();
        while !(0..2).all(|shard| shards.iter().any(|(_, of)| *of == shard)) {
            let topic = format!("topic-{}", shards.len());
            create(&running.broker, &topic).await;
            assert_eq!(produce(&running.broker, &topic, 0).await, (0, 0));
            shards = shards_of(&running);
        }
        running.stop().await;
        // Files of an earlier process are sealed.
        start_on(volume.clone(), 2).await.stop().await;
        let path = ["__store", "shard-1", name];
        let path = path
            .iter()
            .fold(VolumePath::root(), |dir, name| dir.join(name));
        volume.remove(&path).await.unwrap();
        let garbage = Bytes::from_static(b"{\"no\": ");
        let file = volume.create_new(&path).await.unwrap();
        file.write_at(0, std::slice::from_ref(&garbage))
            .await
            .unwrap();
        file.sync_data().await.unwrap();

        let running = start_on(volume.clone(), 2).await;
        for (topic, shard) in &shards {
            let sent = produce(&running.broker, topic, 1).await;
            if *shard == 0 {
                assert_eq!(sent, (0, 1), "{topic}");
            } else {
                assert_eq!(sent.0, 56, "{topic}");
            }
        }
        let condition = running.broker.storage_health();
        assert_eq!((condition.shards, condition.closed.len()), (2, 1));
        assert!(condition.closed[0].contains(path.as_str()), "{condition:?}");
        let corruption = running.node.corrupt_files();
        assert_eq!(corruption.len(), 1);
        assert_eq!(corruption[0].path, path.as_str());
        let copy = corruption[0].copy.as_ref().unwrap();
        let copy = copy
            .split('/')
            .fold(VolumePath::root(), |dir, name| dir.join(name));
        assert_eq!(volume.read(&copy, 100).await.unwrap(), garbage);
        assert_eq!(volume.read(&path, 100).await.unwrap(), garbage, "kept");
        running.stop().await;
    }
}
