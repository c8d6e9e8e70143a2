use coordinator::machine::txn::{Cause, Groups, TopicPartitions};
use store_adapter::ids::{ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use store_adapter::volume::MemoryVolume;
use store_adapter::volume::memory::{Step, StepFault, StepHook, StepOp, StepOutcome};

use super::*;

const SLOT: u32 = 9;

fn transition(txn_seq: u64, topic: &str) -> Transition {
    Transition {
        at_ms: 5,
        pid: ProducerId(7),
        epoch: ProducerEpoch(1),
        txn_seq,
        from: TxnState::Ongoing,
        to: TxnState::PrepareAbort,
        cause: Cause::Reaper,
        client: None,
        partitions: TopicPartitions::from([(topic.into(), [0].into())]),
        groups: Groups::new(),
    }
}

fn start(volume: &MemoryVolume, instance: u64) -> Arc<History> {
    let epoch = OwnerEpoch {
        assignment: 1,
        instance,
    };
    History::start(&Env::real(), Arc::new(volume.clone()), vec![(SLOT, epoch)])
}

async fn read(history: &History, id: &str) -> (Vec<u64>, usize) {
    let read = history.read(SLOT, id).await.unwrap();
    let seqs = read.lines.iter().map(|line| line.txn_seq).collect();
    (seqs, read.unreadable)
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_read_by_id_across_restarts() {
    let volume = MemoryVolume::new();
    let first = start(&volume, 1);
    assert_eq!(read(&first, "tx").await, (vec![], 0));
    first.record(SLOT, "tx", &transition(1, "a"));
    first.record(SLOT, "a/b: \u{1f980}\n\"", &transition(2, "a"));
    first.record(SLOT, "tx", &transition(3, "a"));
    assert_eq!(read(&first, "tx").await, (vec![1, 3], 0));
    assert_eq!(read(&first, "a/b: \u{1f980}\n\"").await, (vec![2], 0));
    drop(first);
    // A torn write at the end of a file loses only its own line.
    let torn = StateFile::TxnHistory(SLOT, "1.1".parse().unwrap(), 0).path();
    let file = volume.open_write(&torn).await.unwrap();
    let size = file.size().await.unwrap();
    let half = [Bytes::from_static(b"{\"ts\":5,\"transac")];
    file.write_at(size, &half).await.unwrap();
    let second = start(&volume, 2);
    second.record(SLOT, "tx", &transition(4, "a"));
    assert_eq!(read(&second, "tx").await, (vec![1, 3, 4], 1));
    assert_eq!(second.counters().failed.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_keeps_its_newest_files_only() {
    let volume = MemoryVolume::new();
    let history = start(&volume, 1);
    let long = "t".repeat(200 << 10);
    for seq in 1..=40 {
        history.record(SLOT, "tx", &transition(seq, &long));
        // The read ends the batch, so each transition gets its own write.
        history.read(SLOT, "tx").await.unwrap();
    }
    let (seqs, unreadable) = read(&history, "tx").await;
    assert_eq!((seqs.last(), unreadable), (Some(&40), 0));
    assert!(seqs.len() < 12, "{} are kept", seqs.len());
    let is_contiguous = seqs.windows(2).all(|pair| pair[0] + 1 == pair[1]);
    assert!(is_contiguous, "{seqs:?}");
    for instance in 2..90 {
        let history = start(&volume, instance);
        history.record(SLOT, "tx", &transition(instance, "a"));
        history.read(SLOT, "tx").await.unwrap();
    }
    let files = volume.list(&history_dir(SLOT)).await.unwrap();
    assert_eq!(files.len(), 64);
}

/// Fails every write with a full disk.
#[derive(Debug)]
struct Full;

impl StepHook for Full {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let outcome = if step.op == StepOp::WriteAt {
            StepOutcome::Fail(StepFault::NoSpace)
        } else {
            StepOutcome::Proceed
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_writes_are_counted_and_do_not_block_reads() {
    let volume = MemoryVolume::new();
    let full = volume.mount(Arc::new(Full), None);
    let history = start(&full, 1);
    for seq in 1..=3 {
        history.record(SLOT, "tx", &transition(seq, "a"));
    }
    assert_eq!(read(&history, "tx").await, (vec![], 0));
    assert_eq!(history.counters().failed.load(Ordering::Relaxed), 3);
}

/// Blocks every directory listing until the semaphore is closed.
#[derive(Debug)]
struct Stuck(Arc<Semaphore>);

impl StepHook for Stuck {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let (go, waits) = (Arc::clone(&self.0), step.op == StepOp::List);
        Box::pin(async move {
            if waits {
                drop(go.acquire().await);
            }
            StepOutcome::Proceed
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_drops_and_counts() {
    let go = Arc::new(Semaphore::new(0));
    let volume = MemoryVolume::new();
    let slow = volume.mount(Arc::new(Stuck(Arc::clone(&go))), None);
    let history = start(&slow, 1);
    let sent = u64::try_from(QUEUE_MAX).unwrap() + 10;
    let record = async {
        // The I/O task handles the read first, and blocks in its directory listing.
        for seq in 1..=sent {
            history.record(SLOT, "tx", &transition(seq, "a"));
        }
        go.close();
    };
    let (stuck, ()) = tokio::join!(history.read(SLOT, "tx"), record);
    stuck.unwrap();
    let dropped = history.counters().dropped.load(Ordering::Relaxed);
    let kept = u64::try_from(read(&history, "tx").await.0.len()).unwrap();
    assert!(dropped > 0);
    assert_eq!(kept + dropped, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_partitions_does_not_evict_other_history() {
    let volume = MemoryVolume::new();
    let history = start(&volume, 1);
    history.record(SLOT, "other", &transition(1, "a"));
    let mut grown = transition(1, "a");
    (grown.from, grown.to) = (TxnState::Empty, TxnState::Ongoing);
    history.record(SLOT, "tx", &grown);
    (grown.from, grown.to) = (TxnState::Ongoing, TxnState::Ongoing);
    for partition in 1..2_000 {
        grown.partitions.get_mut("a").unwrap().insert(partition);
        history.record(SLOT, "tx", &grown);
    }
    grown.to = TxnState::PrepareCommit;
    history.record(SLOT, "tx", &grown);
    assert_eq!(read(&history, "other").await, (vec![1], 0));
    let lines = history.read(SLOT, "tx").await.unwrap().lines;
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[1].partitions[0].partitions.len(), 2_000);
    assert_eq!(history.counters().dropped.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_transactions_fill_the_queue_sooner() {
    let go = Arc::new(Semaphore::new(0));
    let volume = MemoryVolume::new();
    let slow = volume.mount(Arc::new(Stuck(Arc::clone(&go))), None);
    let history = start(&slow, 1);
    let mut large = transition(1, "a");
    let half = i32::try_from(QUEUE_PARTICIPANTS_MAX / 2).unwrap();
    large.partitions = TopicPartitions::from([("a".into(), (0..half).collect())]);
    let record = async {
        for _ in 0..3 {
            history.record(SLOT, "tx", &large);
        }
        go.close();
    };
    let (stuck, ()) = tokio::join!(history.read(SLOT, "tx"), record);
    stuck.unwrap();
    assert_eq!(history.counters().dropped.load(Ordering::Relaxed), 1);
}

#[derive(Debug, Default)]
struct Writes(std::sync::atomic::AtomicU64);

impl StepHook for Writes {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let is_write = step.op == StepOp::WriteAt;
        self.0.fetch_add(is_write.into(), Ordering::Relaxed);
        Box::pin(std::future::ready(StepOutcome::Proceed))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn under_load_transitions_share_writes_and_a_flush_waits_for_them() {
    let (volume, writes) = (MemoryVolume::new(), Arc::new(Writes::default()));
    let clock = Env::real().clock;
    let history = start(&volume.mount(writes.clone(), None), 1);
    for txn_seq in 0..500 {
        history.record(SLOT, "tx", &transition(txn_seq, "a"));
        clock.sleep(Duration::from_millis(1)).await;
    }
    history.flushed().await;
    let allowed = (BURST + clock.monotonic()).div_duration_f64(BATCH_INTERVAL) + 1.0;
    let writes = u32::try_from(writes.0.load(Ordering::Relaxed)).unwrap();
    assert!(f64::from(writes) <= allowed, "{writes} of {allowed}");
    let found = read(&start(&volume, 2), "tx").await;
    assert_eq!(found, ((0..500).collect(), 0));
}
