//! Reused files: what readers, backups and takeovers see of them.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{counter, on_each_volume, path};
use crate::ids::{BrokerId, OwnerEpoch};
use crate::runtime::BoxFuture;
use crate::volume::memory::{Step, StepHook, StepOp, StepOutcome};
use crate::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use crate::volume::{MemoryVolume, Volume, block_on};

const AREA: Area = Area::GroupSlot(0);
const TARGET: &str = "state/a";

async fn take_over(volume: &Arc<dyn Volume>, instance: u64) -> Claim {
    volume.create_dir_all(&path("state")).await.unwrap();
    let owner = CurrentOwner {
        epoch: OwnerEpoch::single(instance),
        broker: BrokerId(0),
        instance,
    };
    let files = OwnedFiles::new(volume.clone(), counter(instance << 32));
    files.take_over(AREA, owner).await.unwrap()
}

async fn write(claim: &Claim, name: &str, text: &'static str) {
    let (target, bytes) = (path(name), Bytes::from(text));
    claim.replace_reusing(&target, bytes).await.unwrap();
    assert_eq!(claim.volume().read(&target, 100).await.unwrap(), text);
}

async fn rewrite(claim: &Claim) {
    for text in ["a long content", "short", "", "the longest content", "x"] {
        write(claim, TARGET, text).await;
    }
}

async fn spares(volume: &Arc<dyn Volume>) -> usize {
    let names = volume.list(&AREA.dir()).await.unwrap();
    names.iter().filter(|it| it.name.starts_with("t-")).count()
}

#[test]
fn an_open_file_keeps_its_content() {
    on_each_volume(async |volume| {
        let claim = take_over(&volume, 1).await;
        rewrite(&claim).await;
        write(&claim, TARGET, "being read").await;
        let reader = volume.open(&path(TARGET)).await.unwrap();
        rewrite(&claim).await;
        assert_eq!(reader.read_at(0, 100).await.unwrap(), "being read");
    });
}

/// Grows, shrinks or keeps the length, and changes a few bytes.
fn edit(random: &mut fastrand::Rng, content: &mut Vec<u8>) {
    if content.is_empty() || random.u8(..4) == 0 {
        content.resize(random.usize(20_000..300_000), random.u8(..2));
    }
    for _ in 0..random.u8(..4) {
        let at = random.usize(..content.len());
        content[at] ^= 4;
    }
}

#[test]
fn a_large_spare_gets_every_change() {
    on_each_volume(async |volume| {
        let (claim, target) = (take_over(&volume, 1).await, path(TARGET));
        let (mut random, mut content) = (fastrand::Rng::with_seed(1), Vec::new());
        for round in 0..40 {
            edit(&mut random, &mut content);
            claim
                .replace_reusing(&target, content.clone().into())
                .await
                .unwrap();
            assert!(
                volume.read(&target, 1 << 20).await.unwrap() == content,
                "{round}"
            );
        }
    });
}

#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<StepOp>>);

impl StepHook for Recorder {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        self.0.lock().push(step.op);
        Box::pin(std::future::ready(StepOutcome::Proceed))
    }
}

#[test]
fn a_large_spare_gets_only_its_changed_blocks() {
    let steps = Arc::new(Recorder::default());
    let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new().mount(steps.clone(), None));
    let claim = block_on(take_over(&volume, 1));
    let writes = [0, 0, 0, 1].map(|byte| {
        let mut content = vec![0; 100_000];
        (content[0], content[50_000]) = (byte, byte);
        steps.0.lock().clear();
        block_on(claim.replace_reusing(&path(TARGET), content.into())).unwrap();
        steps
            .0
            .lock()
            .iter()
            .filter(|op| **op == StepOp::WriteAt)
            .count()
    });
    assert_eq!(writes, [1, 1, 0, 2]);
}

#[test]
fn a_partly_overwritten_spare_survives_a_power_cut() {
    for seed in 0..20 {
        let memory = Arc::new(MemoryVolume::new());
        let volume: Arc<dyn Volume> = memory.clone();
        let (claim, target) = (block_on(take_over(&volume, 1)), path(TARGET));
        let (mut random, mut content) = (fastrand::Rng::with_seed(seed), Vec::new());
        for _ in 0..4 {
            edit(&mut random, &mut content);
            block_on(claim.replace_reusing(&target, content.clone().into())).unwrap();
        }
        memory.power_cut(seed);
        assert!(
            block_on(volume.read(&target, 1 << 20)).unwrap() == content,
            "{seed}"
        );
    }
}

#[test]
fn a_takeover_removes_spares_and_fences_their_owner() {
    on_each_volume(async |volume| {
        let former = take_over(&volume, 1).await;
        rewrite(&former).await;
        take_over(&volume, 2).await;
        let late = former.replace_reusing(&path(TARGET), "late".into()).await;
        assert_eq!(late, Err(OwnedError::Stale));
        assert_eq!(volume.read(&path(TARGET), 100).await.unwrap(), "x");
        assert_eq!(spares(&volume).await, 0);
    });
}

#[test]
fn writes_fail_once_a_check_has_found_the_owner_record_lost() {
    on_each_volume(async |volume| {
        let claim = take_over(&volume, 1).await;
        rewrite(&claim).await;
        volume
            .remove(&AREA.dir().join("current.json"))
            .await
            .unwrap();
        claim.check().await.unwrap_err();
        let next = claim.replace_reusing(&path(TARGET), "next".into()).await;
        assert!(matches!(next, Err(OwnedError::Damaged { .. })), "{next:?}");
    });
}

#[test]
fn spares_are_limited_and_removed_with_their_target() {
    let volume: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
    block_on(async {
        let claim = take_over(&volume, 1).await;
        for number in 0..40 {
            write(&claim, &format!("state/{}", number / 2), "x").await;
        }
        assert_eq!(spares(&volume).await, 16);
        claim.remove(&path("state/19")).await.unwrap();
        assert_eq!(spares(&volume).await, 15);
    });
}

#[cfg(target_os = "linux")]
mod on_disk {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::volume::PosixVolume;

    fn start() -> (tempfile::TempDir, Claim) {
        let dir = tempfile::tempdir().unwrap();
        let volume: Arc<dyn Volume> = Arc::new(PosixVolume::open(dir.path()).unwrap());
        let claim = block_on(take_over(&volume, 1));
        block_on(rewrite(&claim));
        (dir, claim)
    }

    #[test]
    fn only_ext4_and_xfs_reuse_files() {
        let (dir, claim) = start();
        let kind = rustix::fs::statfs(dir.path()).unwrap().f_type;
        let expected = usize::from([0xef53, 0x5846_5342].contains(&kind));
        assert_eq!(block_on(spares(claim.volume())), expected);
    }

    #[test]
    fn a_hard_linked_backup_keeps_its_content() {
        let (dir, claim) = start();
        let area = fs::read_dir(dir.path().join(AREA.dir().as_str())).unwrap();
        let files = area.map(|entry| entry.unwrap().path());
        let mut backup = Vec::new();
        for file in files.chain([dir.path().join(TARGET)]) {
            let link = dir.path().join(format!("backup-{}", backup.len()));
            fs::hard_link(&file, &link).unwrap();
            backup.push((link, fs::read(file).unwrap()));
        }
        block_on(write(&claim, TARGET, "after the backup"));
        block_on(write(&claim, TARGET, "later still"));
        block_on(write(&claim, TARGET, "and again"));
        for (link, content) in backup {
            assert_eq!(fs::read(link).unwrap(), content);
        }
    }

    #[test]
    fn a_link_or_directory_in_place_of_the_target_is_not_reused() {
        let (dir, claim) = start();
        let (target, other) = (dir.path().join(TARGET), dir.path().join("other"));
        fs::copy(&target, &other).unwrap();
        fs::remove_file(&target).unwrap();
        symlink(&other, &target).unwrap();
        block_on(write(&claim, TARGET, "first"));
        block_on(write(&claim, TARGET, "second"));
        assert_eq!(fs::read(other).unwrap(), b"x");
        fs::remove_file(&target).unwrap();
        fs::create_dir(&target).unwrap();
        block_on(claim.replace_reusing(&path(TARGET), "y".into())).unwrap_err();
        assert!(target.is_dir());
    }

    /// Opening a spare breaks its lease, which must not end the process.
    #[test]
    fn concurrent_readers_see_whole_contents() {
        let (dir, claim) = start();
        let contents = [vec![b'a'; 9_000], vec![b'b'; 300], vec![b'c'; 5_000]].map(Bytes::from);
        let write = |bytes: &Bytes| block_on(claim.replace_reusing(&path(TARGET), bytes.clone()));
        write(&contents[0]).unwrap();
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let read = fs::read(dir.path().join(TARGET)).unwrap();
                    assert!(contents.contains(&read.into()));
                    for entry in fs::read_dir(dir.path().join(AREA.dir().as_str())).unwrap() {
                        drop(fs::read(entry.unwrap().path()));
                    }
                }
            });
            let written = contents.iter().cycle().take(500).try_for_each(write);
            is_done.store(true, Ordering::Relaxed);
            written.unwrap();
        });
    }
}
