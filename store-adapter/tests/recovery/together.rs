//! Reading all logs of a Fetch together. Each log gets its own batches without a gap, all limits
//! hold, and no log is starved.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use store_adapter::conformance::batch_of;
use store_adapter::journal::{JournalConfig, JournalStore, MemoryIndex};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::store::{FetchedBatch, FetchedLogs, LogStore, ReadParams, StoreError};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{PosixVolume, Volume};

use crate::support::{EPOCH, add_log, files, log, open, submit_sized, volume_from};

fn store_on(volume: impl Volume, segment_bytes: u64) -> JournalStore {
    let config = JournalConfig {
        segment_bytes,
        ..JournalConfig::default()
    };
    let index = Arc::new(MemoryIndex::new());
    JournalStore::new(Env::real(), Arc::new(volume), index, config)
}

/// Appends a batch of each size to the given log. Returns each log's batches.
async fn fill(store: &JournalStore, logs: u32, batches: &[(u32, usize)]) -> Vec<Vec<Bytes>> {
    open(store, 1).await.unwrap();
    for partition in 0..logs {
        add_log(store, partition).await;
    }
    let mut written = vec![Vec::new(); logs as usize];
    for group in batches.chunks(32) {
        let commits = group.iter().map(|&(partition, size)| {
            let batches = &mut written[partition as usize];
            let end = i64::try_from(batches.len()).unwrap();
            let fill = u8::try_from(partition).unwrap();
            batches.push(batch_of(1, size, 3, fill).stamp(end, EPOCH).to_bytes());
            submit_sized(store, partition, end, fill, size)
        });
        for commit in commits.collect::<Vec<_>>() {
            commit.await.unwrap();
        }
    }
    written
}

fn params(from: usize, max_bytes: usize, upto: usize) -> ReadParams {
    ReadParams {
        from: from.try_into().unwrap(),
        max_bytes,
        upto: upto.try_into().unwrap(),
        within: false,
    }
}

async fn fetch(store: &JournalStore, reads: &[(u32, ReadParams)], max: usize) -> FetchedLogs {
    let reads: Vec<_> = reads.iter().map(|it| (log(it.0), it.1)).collect();
    store.fetch_together(&reads, max).unwrap().await
}

fn concatenated(batches: &[FetchedBatch]) -> Vec<u8> {
    let parts = batches.iter().map(|it| match it {
        FetchedBatch::Read(batch) => batch.bytes.clone(),
        FetchedBatch::File { range, .. } => range.read().unwrap(),
    });
    parts.collect::<Vec<_>>().concat()
}

async fn replay_with_random_limits(seed: u64) {
    let rng = &mut fastrand::Rng::with_seed(seed);
    let dir = tempfile::tempdir().unwrap();
    let segment_bytes = 1 << rng.u32(19..24);
    let store = store_on(PosixVolume::open(dir.path()).unwrap(), segment_bytes);
    let logs = rng.u32(1..20);
    let sizes = [61, 200, 1000, 3000, 3000, 16_000, 40_000, 300_000];
    let sizes = &sizes[rng.usize(..4)..rng.usize(5..=8)];
    let mut batches = Vec::new();
    let mut bytes = 0;
    while bytes < 5 << 20 {
        // The lower logs get more.
        let partition = rng.u32(..logs).min(rng.u32(..logs));
        let size = *rng.choice(sizes).unwrap();
        batches.push((partition, size));
        bytes += size;
    }
    let written = fill(&store, logs, &batches).await;
    // Packing replaces the files meanwhile.
    store.set_long_lived((0..logs).map(log).collect());
    let mut reads = Vec::new();
    for (partition, batches) in (0..).zip(&written) {
        let from = rng.usize(..=batches.len() / 4);
        let upto = batches.len() - rng.usize(..=batches.len() / 4);
        reads.push((partition, params(from, 0, upto)));
    }
    reads.retain(|it| it.1.from < it.1.upto);
    while !reads.is_empty() {
        let max_bytes = rng.choice([0, 5000, 200_000, 1 << 20, 4 << 20]).unwrap();
        for (_, read) in &mut reads {
            read.max_bytes = rng.choice([0, 2500, 100_000, 1 << 20]).unwrap();
        }
        let fetched = fetch(&store, &reads, max_bytes).await;
        let mut total = 0;
        for ((partition, read), batches) in reads.iter_mut().zip(fetched.logs) {
            let batches = batches.unwrap();
            let Some(last) = batches.last().map(FetchedBatch::last_offset) else {
                assert!(total > 0, "seed {seed}: the first log got nothing");
                continue;
            };
            let bytes = concatenated(&batches);
            let range = usize::try_from(read.from).unwrap()..=usize::try_from(last).unwrap();
            let expected = written[*partition as usize][range].concat();
            assert!(bytes == expected && last < read.upto, "seed {seed}");
            let is_first_batch = total == 0 && last == read.from;
            total += bytes.len();
            let fits = bytes.len() <= read.max_bytes && total <= max_bytes;
            assert!(fits || is_first_batch, "seed {seed}");
            read.from = last + 1;
        }
        reads.retain(|it| it.1.from < it.1.upto);
        rng.shuffle(&mut reads);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_log_gets_its_batches_within_any_limits() {
    let seeds = match std::env::var("SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..blackbox::scaled(12, 500)).collect(),
    };
    for seed in seeds {
        replay_with_random_limits(seed).await;
    }
}

/// The bytes that each of these logs gets, when they are read from these offsets to their end.
async fn sizes(store: &JournalStore, reads: &[(u32, usize)]) -> Vec<usize> {
    let reads = reads
        .iter()
        .map(|it| (it.0, params(it.1, 1 << 20, 1 << 30)));
    let fetched = fetch(store, &reads.collect::<Vec<_>>(), 4 << 20).await;
    let logs = fetched.logs.into_iter();
    logs.map(|it| concatenated(&it.unwrap()).len()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_nearly_read_does_not_wait_for_the_backlog_of_others() {
    let store = store_on(MemoryVolume::new(), 128 << 20);
    let mut batches: Vec<_> = (0..400).map(|n| (n % 8, 16_000)).collect();
    batches.push((8, 100));
    fill(&store, 9, &batches).await;
    let mut reads: Vec<_> = (0..9).map(|partition| (partition, 0)).collect();
    let found = sizes(&store, &reads).await;
    assert_eq!(found[8], 100);
    assert!(found.iter().sum::<usize>() > 4_000_000, "{found:?}");
    // Its next batch comes from memory.
    submit_sized(&store, 8, 1, 8, 200).await.unwrap();
    reads[8].1 = 1;
    assert_eq!(sizes(&store, &reads).await[8], 200);
}

/// As when an application seeks back to a record that it cannot process.
#[tokio::test(flavor = "multi_thread")]
async fn logs_that_never_advance_do_not_starve_the_others() {
    let store = store_on(MemoryVolume::new(), 128 << 20);
    let batches: Vec<_> = (0..1400).map(|n| (n % 7, 12_000)).collect();
    fill(&store, 7, &batches).await;
    let found = sizes(&store, &[(0, 0), (1, 100), (2, 100)]).await;
    assert!(found.iter().all(|it| *it > 1_000_000), "{found:?}");
    // These alone could fill the response. A client has moved them behind those that got nothing.
    let mut reads = vec![(5, 100), (6, 100)];
    reads.extend((0..5).map(|partition| (partition, 0)));
    let found = sizes(&store, &reads).await;
    assert!(found[..2].iter().all(|it| *it > 900_000), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extent_that_overlaps_the_first_read_is_not_behind_it() {
    let store = store_on(MemoryVolume::new(), 128 << 20);
    let backlog = (0..300).map(|n| (n % 3, 12_000));
    let shared = (0..2400).map(|n| (3 + n % 2, 1000));
    fill(&store, 5, &backlog.chain(shared).collect::<Vec<_>>()).await;
    let found = sizes(&store, &[(4, 0), (3, 1), (0, 0), (1, 0), (2, 0)]).await;
    assert!(found[..2].iter().all(|it| *it > 900_000), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_batch_fails_only_its_own_log() {
    let volume = MemoryVolume::new();
    let store = store_on(volume.clone(), 16 << 10);
    let batches: Vec<_> = (0..96).map(|n| (n % 3, 1000)).collect();
    let written = fill(&store, 3, &batches).await;
    store.close().await.unwrap();
    let mut all = files(&volume).await;
    let file = all.iter().position(|it| it.0.as_str().ends_with("-0.log"));
    let bytes = &mut all[file.unwrap()].1;
    let at = bytes.windows(1000).position(|it| it == &written[0][0][..]);
    bytes[at.unwrap() + 500] ^= 1;
    let store = store_on(volume_from(&all).await, 16 << 10);
    open(&store, 2).await.unwrap();
    // The second log's batch exceeds its limit, and is now the first of the response.
    let reads = [(0, 1 << 20), (1, 10), (2, 1 << 20)].map(|it| (it.0, params(0, it.1, 32)));
    for reads in [&reads[..2], &[reads[0], reads[2]]] {
        let fetched = fetch(&store, reads, 4 << 20).await;
        assert!(matches!(fetched.logs[0], Err(StoreError::Corrupt { .. })));
        let (partition, read) = reads[1];
        let count = if read.max_bytes < 1000 { 1 } else { 32 };
        let expected = written[partition as usize][..count].concat();
        assert!(concatenated(fetched.logs[1].as_ref().unwrap()) == expected);
    }
}

/// Fails the next read of a journal file.
#[derive(Debug, Default)]
struct FailOneRead(AtomicBool);

impl StepHook for FailOneRead {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let fails = step.op == StepOp::ReadAt && self.0.swap(false, Ordering::SeqCst);
        Box::pin(std::future::ready(if fails {
            StepOutcome::Fail(StepFault::Io)
        } else {
            StepOutcome::Proceed
        }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_read_alone_after_a_failed_pass_gets_each_batch_once() {
    let hook = Arc::new(FailOneRead::default());
    let volume = MemoryVolume::new().mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
    let store = store_on(volume, 128 << 20);
    fill(&store, 2, &[(0, 100), (1, 100_000)]).await;
    hook.0.store(true, Ordering::SeqCst);
    assert_eq!(sizes(&store, &[(0, 0), (1, 0)]).await, [100, 100_000]);
    assert!(!hook.0.load(Ordering::SeqCst));
}
