//! Missing journal files. If the newest file is missing or empty, the shard is rejected. If an
//! older one is, its logs are offline until it is restored.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use store_adapter::journal::MemoryIndex;
use store_adapter::runtime::BoxFuture;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use store_adapter::volume::{Volume, VolumePath};

use crate::support::{
    EPOCH, add_log, files, io, log, open, read_all, store_on, submit, submit_sized, volume_from,
};

fn empty_index() -> Arc<MemoryIndex> {
    Arc::default()
}

/// The newest non-empty journal file, with its bytes.
async fn newest(volume: &MemoryVolume) -> (VolumePath, Vec<u8>) {
    let mut found = files(volume).await;
    found.retain(|(path, bytes)| path.as_str().ends_with(".log") && !bytes.is_empty());
    // "<assignment>.<instance>-<seq>.log", each of one digit here.
    found.pop().unwrap()
}

async fn remove(volume: &MemoryVolume, path: &VolumePath) {
    let (volume, path) = (volume.clone(), path.clone());
    io(async move { volume.remove(&path).await.unwrap() }).await;
}

async fn write(volume: &MemoryVolume, path: &VolumePath, bytes: Vec<u8>) {
    let (volume, path) = (volume.clone(), path.clone());
    io(async move {
        let file = match volume.create_new(&path).await {
            Err(_) => {
                volume.remove(&path).await.unwrap();
                volume.create_new(&path).await.unwrap()
            }
            file => file.unwrap(),
        };
        file.write_at(0, &[Bytes::from(bytes)]).await.unwrap();
    })
    .await;
}

async fn assert_rejected(volume: &MemoryVolume, instance: u64, file: &VolumePath) {
    let store = store_on(volume, &empty_index());
    match open(&store, instance).await {
        Err(StoreError::Corrupt { path, why }) => {
            assert_eq!(path, file.as_str());
            assert!(why.contains("newest.json"), "{why}");
        }
        other => panic!("{other:?}"),
    }
}

/// A shard with acknowledged batches in several files, whose owner was killed.
async fn killed(rolls: bool) -> MemoryVolume {
    let volume = MemoryVolume::new();
    let store = store_on(&volume, &empty_index());
    open(&store, 1).await.unwrap();
    add_log(&store, 0).await;
    for end in 0..4 {
        // The last batch is small: it follows the last roll and causes no other.
        let bytes = if rolls && end < 3 { 200_000 } else { 100 };
        submit_sized(&store, 0, end, 1, bytes).await.unwrap();
    }
    // Leak the store to simulate a kill.
    std::mem::forget(store);
    volume
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_newest_file_blocks_recovery_until_restored() {
    for rolls in [false, true] {
        let volume = killed(rolls).await;
        let (path, bytes) = newest(&volume).await;
        assert_eq!(path.as_str().ends_with("-0.log"), !rolls, "{path}");
        remove(&volume, &path).await;
        assert_rejected(&volume, 2, &path).await;
        // Files left by the failed recovery do not count as newer files.
        assert_rejected(&volume, 3, &path).await;
        write(&volume, &path, Vec::new()).await;
        assert_rejected(&volume, 4, &path).await;
        volume.power_cut(1);
        assert_rejected(&volume, 5, &path).await;
        write(&volume, &path, bytes).await;
        let store = store_on(&volume, &empty_index());
        open(&store, 6).await.unwrap();
        assert_eq!(read_all(&store, 0).await.unwrap().len(), 4);
        submit(&store, 0, 4, 1).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn editing_newest_json_accepts_a_lost_file() {
    let volume = killed(false).await;
    let (path, _) = newest(&volume).await;
    remove(&volume, &path).await;
    assert_rejected(&volume, 2, &path).await;
    let mut found = files(&volume).await;
    found.retain(|(path, _)| path.file_name() == "newest.json");
    write(&volume, &found[0].0, br#"{"file":""}"#.to_vec()).await;
    let store = store_on(&volume, &empty_index());
    open(&store, 3).await.unwrap();
    assert_eq!(store.bounds(log(0)), None);
    add_log(&store, 0).await;
    submit(&store, 0, 0, 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_older_file_is_served_again() {
    // The file, whether it was sealed first, and its truncated length (`None` deletes it).
    for (name, sealed, left) in [
        ("1.1-0.log", false, None),
        ("1.1-0.log", false, Some(0)),
        ("1.1-0.log", false, Some(30)),
        ("1.1-0.log", false, Some(250_000)),
        ("1.1-0.log", true, None),
        ("1.1-0.log", true, Some(250_000)),
        ("1.1-1.log", true, None),
    ] {
        let volume = killed(true).await;
        let batches = async |instance| {
            let store = store_on(&volume, &empty_index());
            open(&store, instance).await.unwrap();
            let found = read_all(&store, 0).await;
            store.close().await.unwrap();
            found.ok().map(|found| found.len())
        };
        if sealed {
            assert_eq!(batches(2).await, Some(4));
        }
        let mut found = files(&volume).await.into_iter();
        let (path, bytes) = found.find(|(path, _)| path.file_name() == name).unwrap();
        match left {
            Some(len) => write(&volume, &path, bytes[..len].to_vec()).await,
            None => remove(&volume, &path).await,
        }
        let what = format!("{name}, sealed {sealed}, left {left:?}");
        assert_eq!([batches(3).await, batches(4).await], [None; 2], "{what}");
        write(&volume, &path, bytes).await;
        assert_eq!([batches(5).await, batches(6).await], [Some(4); 2], "{what}");
    }
}

/// Once set, the next sync takes effect but reports failure.
#[derive(Debug, Default)]
struct FailNextSync(AtomicBool);

impl StepHook for FailNextSync {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let fails = step.op == StepOp::SyncData && self.0.swap(false, Ordering::SeqCst);
        let failed = fails.then_some(StepOutcome::FailAfter(StepFault::Io));
        Box::pin(std::future::ready(failed.unwrap_or(StepOutcome::Proceed)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restoring_a_file_restores_no_failed_commit() {
    // The file with the failed commit, and the file whose header excludes that commit.
    for name in ["1.1-0.log", "1.1-1.log"] {
        let (volume, hook) = (MemoryVolume::new(), Arc::new(FailNextSync::default()));
        let mount = volume.mount(Arc::clone(&hook) as Arc<dyn StepHook>, None);
        let store = store_on(&mount, &empty_index());
        open(&store, 1).await.unwrap();
        add_log(&store, 0).await;
        submit(&store, 0, 0, 1).await.unwrap();
        hook.0.store(true, Ordering::SeqCst);
        submit(&store, 0, 1, 9).await.unwrap_err();
        store.acquire(log(0), EPOCH).await.unwrap();
        for end in 1..4 {
            submit_sized(&store, 0, end, 1, 200_000).await.unwrap();
        }
        let sent = read_all(&store, 0).await.unwrap();
        store.close().await.unwrap();
        let mut found = files(&volume).await.into_iter();
        let (path, bytes) = found.find(|(path, _)| path.file_name() == name).unwrap();
        remove(&volume, &path).await;
        assert_eq!(open(&store, 2).await.unwrap().damaged.len(), 1, "{name}");
        store.close().await.unwrap();
        write(&volume, &path, bytes).await;
        open(&store, 3).await.unwrap();
        assert!(read_all(&store, 0).await.unwrap() == sent, "{name}");
    }
}

/// Deletes a file after a number of steps.
#[derive(Debug)]
struct RemoveAt {
    volume: MemoryVolume,
    path: VolumePath,
    left: AtomicI64,
}

impl StepHook for RemoveAt {
    fn before(&self, _: &Step) -> BoxFuture<'static, StepOutcome> {
        let is_due = self.left.fetch_sub(1, Ordering::SeqCst) == 0;
        let volume = self.volume.clone();
        let path = self.path.clone();
        Box::pin(async move {
            if is_due {
                // The new owner may have deleted it.
                drop(volume.remove(&path).await);
            }
            StepOutcome::Proceed
        })
    }
}

/// A previous owner has started a file, in a roll or in its own recovery. It fails to record the
/// file in `newest.json`, and deletes it at some step of the next owner's recovery.
#[tokio::test(flavor = "multi_thread")]
async fn file_abandoned_during_recovery_loses_nothing() {
    for rolls in [false, true] {
        let volume = MemoryVolume::new();
        let first = store_on(&volume, &empty_index());
        open(&first, 1).await.unwrap();
        add_log(&first, 0).await;
        submit(&first, 0, 0, 1).await.unwrap();
        let is_record = |it: &(VolumePath, _)| it.0.file_name() == "newest.json";
        let recorded = files(&volume).await.into_iter().find(is_record);
        let end = if rolls {
            submit_sized(&first, 0, 1, 1, 300_000).await.unwrap();
            first.close().await.unwrap();
            2
        } else {
            open(&store_on(&volume, &empty_index()), 2).await.unwrap();
            1
        };
        let (path, _) = newest(&volume).await;
        let mut left = files(&volume).await;
        left.retain(|it| !is_record(it));
        left.extend(recorded);
        for steps in 0.. {
            let volume = volume_from(&left).await;
            let hook = Arc::new(RemoveAt {
                volume: volume.clone(),
                path: path.clone(),
                left: steps.into(),
            });
            let store = store_on(&volume.mount(hook.clone(), None), &empty_index());
            open(&store, 3).await.unwrap();
            let is_removed = hook.left.load(Ordering::SeqCst) < 0;
            let next = store_on(&volume, &empty_index());
            let found = read_all(&store, 0).await.map(|it| it.len());
            assert_eq!(found, Ok(end), "rolls {rolls}, step {steps}");
            assert_eq!(open(&next, 4).await.unwrap().damaged, []);
            assert_eq!(read_all(&next, 0).await.unwrap().len(), end);
            if !is_removed {
                break;
            }
        }
    }
}
