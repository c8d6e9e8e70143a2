//! Whatever a store answers from its index or from a download, a scan of its batches would have
//! given too. A seeded history of appends, trims, compactions and takeovers looks for a difference.

use std::sync::Arc;
use std::time::Duration;

use blackbox::servers::{Product, Server};
use blackbox::wallclock::eventually;
use store_adapter::batch::BatchHeader;
use store_adapter::conformance::batch_of;
use store_adapter::ids::{LeaderEpoch, OwnerEpoch, ShardId};
use store_adapter::store::distance::{EpochBoundary, Prefetch, Residence};
use store_adapter::store::{
    Append, CompactionFilter, LogStore, Op, ReadParams, Retained, Rewrite, StoredBatch,
};
use tests::servers::store_at;

use super::{LOG, TOPIC};

#[derive(Debug)]
pub(super) struct DropEvery(pub(super) i64);

impl CompactionFilter for DropEvery {
    fn sift(&self, batch: &StoredBatch) -> Retained {
        if batch.base_offset % self.0 == 0 {
            Retained::Nothing
        } else {
            Retained::Whole
        }
    }
}

fn header(batch: &StoredBatch) -> BatchHeader {
    BatchHeader::read(&batch.bytes).unwrap()
}

pub(super) async fn open(url: &str, epoch: LeaderEpoch) -> Arc<dyn LogStore> {
    let store = store_at(url);
    store.attach("cluster").await.unwrap();
    store
        .open_shard(ShardId(0), OwnerEpoch::single(epoch.0.into()))
        .await
        .unwrap();
    store.create(LOG, TOPIC, ShardId(0)).await.unwrap();
    store.acquire(LOG, epoch).await.unwrap();
    store
}

pub(super) async fn scan(
    store: &dyn LogStore,
    max_bytes: usize,
    prefetches: bool,
) -> Vec<StoredBatch> {
    let (bounds, mut all) = (store.bounds(LOG).unwrap(), Vec::<StoredBatch>::new());
    loop {
        let from = all.last().map_or(bounds.start, |it| it.last_offset + 1);
        if from == bounds.end {
            return all;
        }
        let params = ReadParams {
            from,
            max_bytes,
            upto: bounds.end,
            within: false,
        };
        while prefetches && store.residence(LOG, from) == Residence::Remote {
            let limits = Prefetch {
                response_bytes: 1 << 20,
                // From 4 MiB on, whole parts are downloaded.
                ahead_bytes: (40 * max_bytes as u64).min(48 << 20),
                max_wait: Duration::from_mins(1),
            };
            store.prefetch(&[(LOG, params)], limits).await;
        }
        all.extend(store.read(LOG, from, max_bytes, bounds.end).await.unwrap());
    }
}

async fn check_lookups(store: &dyn LogStore, all: &[StoredBatch]) {
    let bounds = store.bounds(LOG).unwrap();
    for epoch in 0..=header(&all[all.len() - 1]).leader_epoch {
        let (before, after) =
            all.split_at(all.partition_point(|it| header(it).leader_epoch <= epoch));
        let expected = EpochBoundary {
            last_epoch: before.last().map(|it| header(it).leader_epoch),
            next_offset: after.first().map(|it| it.base_offset),
        };
        assert_eq!(
            store.find_epoch(LOG, bounds, epoch).await.unwrap(),
            Some(expected)
        );
    }
    for ms in (0..=1000).step_by(111) {
        let expected = all.iter().find(|it| header(it).has_timestamp_from(ms));
        assert!(
            store.find_time(LOG, 0, ms).await.unwrap().as_ref() == expected,
            "{ms} ms"
        );
    }
    let mut next = bounds.start;
    for range in store.pieces(LOG, next, u64::MAX).await.unwrap() {
        assert_eq!(std::mem::replace(&mut next, range.last + 1), range.base);
        let inside = all
            .iter()
            .filter(|it| (range.base..next).contains(&it.last_offset));
        assert!(
            inside
                .clone()
                .all(|it| header(it).max_timestamp <= range.max_timestamp)
        );
        assert_eq!(
            range.bytes,
            inside.map(|it| it.bytes.len() as u64).sum::<u64>(),
            "{range:?}"
        );
    }
    assert_eq!(next, bounds.end);
}

pub(super) async fn play(url: &str, mut random: fastrand::Rng, swept: impl AsyncFn()) {
    let mut epoch = LeaderEpoch(1);
    let mut store = open(url, epoch).await;
    for _ in 0..8 {
        let (mut bounds, mut ops) = (store.bounds(LOG).unwrap(), Vec::new());
        for _ in 0..random.u8(1..12) {
            let records = random.u16(1..1500);
            let batch = batch_of(records, 30_000 << random.u8(..4), random.i64(0..1000), 1)
                .stamp(bounds.end, epoch);
            ops.push(Op::Append(Append {
                log: LOG,
                epoch,
                expect_end: bounds.end,
                append_ms: 0,
                batch,
            }));
            bounds.end += i64::from(records);
        }
        let offset = random.i64(bounds.start..bounds.end);
        ops.extend((random.u8(..4) == 0).then_some(Op::Trim {
            log: LOG,
            epoch,
            start: offset,
        }));
        store.submit(ops).await.unwrap();
        let local_start = store.archive().and_then(|it| it.local_start(LOG));
        if random.u8(..4) == 0 && local_start <= store.bounds(LOG).map(|it| it.start) {
            // The compaction outdates these downloads.
            scan(&*store, 1 << 20, true).await;
            let sieve = Arc::new(DropEvery(random.i64(2..5)));
            store
                .rewrite(Rewrite {
                    log: LOG,
                    epoch,
                    upto: offset,
                    sieve,
                    seal: true,
                    bytes_per_second: None,
                })
                .await
                .unwrap();
        }
        let prefetched = scan(&*store, 50_000 << random.u8(..6), true).await;
        if let Some(archive) = store.archive().filter(|_| random.bool()) {
            let moving =
                archive.move_records([(LOG, random.i64(offset..=bounds.end + 500))].into());
            tokio::join!(moving, check_lookups(&*store, &prefetched))
                .0
                .unwrap();
            archive.delete_unused(Duration::ZERO).await.unwrap();
            if random.bool() {
                swept().await;
            }
        }
        check_lookups(&*store, &prefetched).await;
        if random.bool() {
            store.close().await.unwrap();
            epoch.0 += random.u32(1..3);
            store = open(url, epoch).await;
            assert!(scan(&*store, 1 << 20, false).await == prefetched);
        }
    }
    store.close().await.unwrap();
}

/// A consumer of one log must not wait for a round trip for each response.
pub(super) async fn download_ahead(product: Product) {
    let server = Server::start(product).unwrap();
    let url = server.url("ahead");
    let epoch = LeaderEpoch(1);
    let store = open(&url, epoch).await;
    let append = |offset| {
        Op::Append(Append {
            log: LOG,
            epoch,
            expect_end: offset,
            append_ms: 0,
            batch: batch_of(1, 100_000, 0, 1).stamp(offset, epoch),
        })
    };
    store.submit((0..140).map(append).collect()).await.unwrap();
    store.close().await.unwrap();
    let store = open(&url, LeaderEpoch(2)).await;
    let params = ReadParams {
        from: 0,
        max_bytes: 1 << 20,
        upto: 140,
        within: false,
    };
    let limits = Prefetch {
        response_bytes: 1 << 20,
        ahead_bytes: 16 << 20,
        max_wait: Duration::from_mins(1),
    };
    for _ in 0..2 {
        store.prefetch(&[(LOG, params)], limits).await;
    }
    eventually("the whole log is downloaded", || {
        (0..140).all(|offset| store.residence(LOG, offset) == Residence::Downloaded)
    });
    assert_eq!(scan(&*store, 1 << 20, true).await.len(), 140);
}

pub(super) async fn search(product: Product) {
    let server = Server::start(product).unwrap();
    // Only the results matter here.
    server.relay.set_delay(Duration::ZERO);
    for seed in 0..std::env::var("FENCEPOST_LOOKUP_SEEDS").map_or(4, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        play(
            &server.url(&format!("s{seed}")),
            fastrand::Rng::with_seed(seed),
            async || (),
        )
        .await;
    }
}
