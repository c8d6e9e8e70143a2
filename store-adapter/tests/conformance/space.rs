//! Guarantee 19: trims and deletions reclaim disk space.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use blackbox::wallclock::wait_until;
use store_adapter::conformance::{batch_of, full_or};
use store_adapter::journal::JournalCounters;
use store_adapter::store::LogStore;
use store_adapter::volume::PosixVolume;

use crate::stores::{self, Layout, SEGMENT_BYTES};

const BATCH: usize = 256 << 10;

/// Writes eight times the live data, with trims. Disk usage must end within a fixed multiple of the
/// live data plus two segments, and must drop further when the topic is deleted.
pub(crate) async fn space(layout: Layout) {
    let dir = tempfile::tempdir().unwrap();
    let counters: Arc<JournalCounters> = Arc::default();
    let volume = Arc::new(PosixVolume::open(dir.path()).unwrap());
    let store = stores::store_on(layout, volume, dir.path(), &counters);
    stores::try_open(&store, 1).await.unwrap();
    stores::add_log(&store, 0).await;
    stores::add_log(&store, 1).await;
    store.submit(vec![stores::append(1, 0)]).await.unwrap();
    let live_mib = full_or(256, 48);
    let live = live_mib << 20;
    let batches = i64::try_from(live / BATCH as u64).unwrap();
    let batch = batch_of(1, BATCH, 0, 9);
    let mut end = 0;
    // Writes an eighth of the live size, trimming the log to the live size.
    let mut write = async || {
        for _ in 0..batches / 64 {
            let commits = (end..end + 8).map(|base| {
                let op = stores::append_batch(0, base, &batch);
                store.submit(vec![op])
            });
            stores::await_all(commits.collect()).await;
            end += 8;
            let start = (end - batches).max(0);
            store.submit(vec![stores::trim(0, start)]).await.unwrap();
        }
        stores::disk_bytes(dir.path())
    };
    let mut peak = 0;
    for _ in 0..64 {
        peak = peak.max(write().await);
    }
    let (segment, times_10) = match layout {
        Layout::Journal => (SEGMENT_BYTES, 20),
        Layout::Kv => (16 << 20, 35),
    };
    let allowed = live * times_10 / 10 + 2 * segment;
    // The journal reclaims space in the background; sled does so only on further writes.
    for _ in 0..16 {
        if layout == Layout::Kv && stores::disk_bytes(dir.path()) > allowed {
            write().await;
        }
    }
    wait_until("the space of what was trimmed", async || {
        stores::disk_bytes(dir.path()) <= allowed
    })
    .await;
    let left = stores::disk_bytes(dir.path());
    println!(
        "19 {}: {live_mib} MiB live of 8 times that: at most {} MiB on the disk, in the end {} of \
         {} allowed",
        layout.name(),
        peak >> 20,
        left >> 20,
        allowed >> 20
    );
    let found = stores::read_all(&store, 0).await.unwrap();
    assert_eq!(found.len(), usize::try_from(batches).unwrap());
    stores::check(&store, 1).await.unwrap();
    assert_eq!(counters.corrupt_files(), Vec::<String>::new());
    assert!(counters.rounds.load(Ordering::Relaxed) > 0 || layout == Layout::Kv);
    delete(layout, dir.path(), store).await;
}

/// A deleted topic stays deleted after a reopen, and the journal reclaims its space.
async fn delete(layout: Layout, dir: &Path, store: Arc<dyn LogStore>) {
    store.delete(stores::log(0).topic).await.unwrap();
    assert_eq!(store.bounds(stores::log(0)), None);
    if layout == Layout::Journal {
        // sled is exempt: it reuses free space, and can shrink its file only at the end.
        let max_bytes = 4 * SEGMENT_BYTES;
        wait_until("the space of what was deleted", async || {
            stores::disk_bytes(&dir.join("__store")) <= max_bytes
        })
        .await;
    }
    stores::close(store).await;
    let store = stores::open(layout, dir, 2).await;
    assert_eq!(store.list().await.unwrap(), []);
    stores::close(store).await;
}
