//! Guarantees 17 and 31: failed syncs, a full disk, and a takeover between sync and response. The
//! journal has further tests in `tests/recovery`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use store_adapter::conformance::gate::GateVolume;
use store_adapter::ids::{BrokerId, OwnerEpoch};
use store_adapter::store::{LogStore, StoreError};
use store_adapter::testing::SeededRandom;
use store_adapter::volume::owned::{Area, CurrentOwner, OwnedFiles};
use store_adapter::volume::{PosixVolume, Volume};

use crate::stores::{self, Layout, SHARD};

async fn gated(layout: Layout, dir: &Path) -> (GateVolume, Arc<dyn LogStore>) {
    let gate = GateVolume::new(Arc::new(PosixVolume::open(dir).unwrap()), Arc::default());
    let volume: Arc<dyn Volume> = Arc::new(gate.clone());
    let store = stores::store_on(layout, volume, dir, &Arc::default());
    stores::try_open(&store, 1).await.unwrap();
    stores::add_log(&store, 0).await;
    for end in 0..5 {
        store.submit(vec![stores::append(0, end)]).await.unwrap();
    }
    (gate, store)
}

/// A failed sync returns an error and takes the shard offline; acknowledged data survives the
/// reopen. A full disk rejects appends until space returns, but allows trims.
pub(crate) async fn failing_syncs_and_a_full_disk(layout: Layout) {
    let dir = tempfile::tempdir().unwrap();
    let (gate, store) = gated(layout, dir.path()).await;
    gate.fail_syncs(true);
    let queued = [5, 6].map(|end| store.submit(vec![stores::append(0, end)]));
    for commit in queued {
        let failed = commit.await.unwrap_err();
        let expected = matches!(
            failed,
            StoreError::Uncertain { fenced: false } | StoreError::Offline(_)
        );
        assert!(expected, "{failed:?}");
    }
    let offline = store.check_shard(SHARD);
    assert!(
        matches!(offline, Err(StoreError::Offline(_))),
        "{offline:?}"
    );
    assert_eq!(store.bounds(stores::log(0)), None);
    let still = stores::try_open(&store, 1).await;
    assert!(matches!(still, Err(StoreError::Offline(_))), "{still:?}");
    gate.fail_syncs(false);
    stores::try_open(&store, 1).await.unwrap();
    let bounds = stores::check(&store, 0).await.unwrap();
    assert!((5..=7).contains(&bounds.end), "{bounds:?}");
    let end = bounds.end;
    gate.set_full(true);
    let full = store.submit(vec![stores::append(0, end)]).await;
    assert!(matches!(full, Err(StoreError::Full { .. })), "{full:?}");
    store.submit(vec![stores::trim(0, 3)]).await.unwrap();
    gate.set_full(false);
    store.submit(vec![stores::append(0, end)]).await.unwrap();
    stores::close(store).await;
    let store = stores::open(layout, dir.path(), 2).await;
    let bounds = stores::check(&store, 0).await.unwrap();
    assert_eq!((bounds.start, bounds.end), (3, end + 1));
    stores::close(store).await;
    // If the sync during recovery fails, the next recovery must not trust the page cache.
    let gate = GateVolume::new(
        Arc::new(PosixVolume::open(dir.path()).unwrap()),
        Arc::default(),
    );
    let store = stores::store_on(layout, Arc::new(gate.clone()), dir.path(), &Arc::default());
    gate.fail_syncs(true);
    let failed = stores::try_open(&store, 3).await;
    assert!(matches!(failed, Err(StoreError::Offline(_))), "{failed:?}");
    gate.fail_syncs(false);
    let database = dir.path().join("__store/shard-0/kv/sled/db");
    let inode = || fs::metadata(&database).unwrap().ino();
    let before = inode();
    stores::try_open(&store, 4).await.unwrap();
    assert_ne!(inode(), before, "the database was not rewritten");
    assert_eq!(stores::check(&store, 0).await.unwrap(), bounds);
    stores::close(store).await;
}

/// Another owner claims the shard after a commit is durable but before it is acknowledged. The old
/// owner reports no success, and the next owner finds all or none of the operation group.
pub(crate) async fn fenced_between_sync_and_response(layout: Layout) {
    let dir = tempfile::tempdir().unwrap();
    let (gate, store) = gated(layout, dir.path()).await;
    for partition in [1, 2] {
        stores::add_log(&store, partition).await;
    }
    let volume: Arc<dyn Volume> = Arc::new(PosixVolume::open(dir.path()).unwrap());
    gate.after_sync(Box::pin(async move {
        let owner = CurrentOwner {
            epoch: OwnerEpoch {
                assignment: 1,
                instance: 7,
            },
            broker: BrokerId(1),
            instance: 7,
        };
        let owned = OwnedFiles::new(volume, Arc::new(SeededRandom::new(0x31)));
        owned.take_over(Area::Shard(SHARD), owner).await.unwrap();
    }));
    let ops = vec![
        stores::append(0, 5),
        stores::append(1, 0),
        stores::append(2, 0),
    ];
    let result = store.submit(ops).await;
    assert_eq!(result, Err(StoreError::Uncertain { fenced: true }));
    let next_append = store.submit(vec![stores::append(0, 6)]).await;
    assert_eq!(next_append, Err(StoreError::Fenced));
    if layout == Layout::Journal {
        // The next owner runs on another machine, with its own index.
        let index = dir.path().join("index");
        fs::rename(index, dir.path().join("elsewhere")).unwrap();
    }
    let next = stores::open(layout, dir.path(), 8).await;
    let mut ends = Vec::new();
    for partition in 0..3 {
        ends.push(stores::check(&next, partition).await.unwrap().end);
    }
    assert!(ends == [6, 1, 1] || ends == [5, 0, 0], "{ends:?}");
    stores::close(next).await;
    stores::close(store).await;
}
