//! Corrupts the content of intents, condemnation records and marks with every bit flip and
//! truncation. Their names still identify the target.

use std::sync::Arc;

use bytes::Bytes;

use super::owned_crash::owner;
use super::{counter, path};
use crate::runtime::BoxFuture;
use crate::volume::memory::{MemoryVolume, Step, StepFault, StepHook, StepOp, StepOutcome};
use crate::volume::owned::{Area, Claim, OwnedError, OwnedFiles};
use crate::volume::{Volume, VolumePath, block_on};

const AREA: Area = Area::GroupSlot(3);

/// A target whose path fits into its mark's name, and one whose path must be hashed.
fn targets() -> [VolumePath; 2] {
    let long = path("g").join(&"l".repeat(240));
    [path("g/short.json"), long]
}

/// Every single-bit flip and every truncation of `content`.
fn corruptions(content: &[u8]) -> Vec<Vec<u8>> {
    let flips = (0..content.len() * 8).map(|bit| {
        let mut bytes = content.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    let cuts = (0..content.len()).map(|len| content[..len].to_vec());
    flips.chain(cuts).collect()
}

/// Fails every unlink of one path.
#[derive(Debug)]
struct FailUnlink(VolumePath);

impl StepHook for FailUnlink {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let fails = step.op == StepOp::Remove && step.path == self.0;
        let outcome = if fails {
            StepOutcome::Fail(StepFault::Io)
        } else {
            StepOutcome::Proceed
        };
        Box::pin(std::future::ready(outcome))
    }
}

async fn take_over(volume: MemoryVolume, instance: u64) -> Claim {
    let files = OwnedFiles::new(Arc::new(volume), counter(instance << 32));
    files.take_over(AREA, owner(instance)).await.unwrap()
}

/// A volume with an intent for `target`, whose unlink has an unknown outcome.
async fn with_pending_intent(target: &VolumePath) -> MemoryVolume {
    let volume = MemoryVolume::new();
    volume.create_dir_all(&path("g")).await.unwrap();
    let mount = volume.mount(Arc::new(FailUnlink(target.clone())), None);
    let claim = take_over(mount, 1).await;
    claim.replace(target, Bytes::from("gone")).await.unwrap();
    let removed = claim.remove(target).await;
    assert!(matches!(removed, Err(OwnedError::MaybeApplied(_))));
    volume
}

/// The area's only file whose name starts with `prefix`.
async fn file_of(volume: &MemoryVolume, prefix: &str) -> VolumePath {
    let mut names = volume.list(&AREA.dir()).await.unwrap();
    names.retain(|entry| entry.name.starts_with(prefix));
    assert_eq!(names.len(), 1, "{prefix}");
    AREA.dir().join(&names[0].name)
}

async fn overwrite(volume: &MemoryVolume, file: &VolumePath, bytes: Vec<u8>) {
    volume.remove(file).await.unwrap();
    let file = volume.create_new(file).await.unwrap();
    file.write_at(0, &[Bytes::from(bytes)]).await.unwrap();
}

async fn assert_condemned(claim: &Claim, target: &VolumePath) {
    assert_eq!(claim.is_condemned(target).await, Ok(true), "{target}");
    for other in ["g/other.json", "g", ""] {
        assert_eq!(claim.is_condemned(&path(other)).await, Ok(false), "{other}");
    }
}

#[test]
fn corrupt_intent_or_record_still_condemns_only_its_target() {
    block_on(async {
        let mut count = 0;
        for target in targets() {
            let content = target.as_str().as_bytes();
            for corrupt in corruptions(content) {
                count += 1;
                let volume = with_pending_intent(&target).await;
                let intent = file_of(&volume, "x-").await;
                let written = volume.read(&intent, 1000).await.unwrap();
                assert_eq!(written, content);
                overwrite(&volume, &intent, corrupt.clone()).await;
                assert_condemned(&take_over(volume.clone(), 2).await, &target).await;
                // The condemnation record is enough without the intent.
                volume.remove(&intent).await.unwrap();
                let record = file_of(&volume, "c-").await;
                overwrite(&volume, &record, corrupt).await;
                assert_condemned(&take_over(volume, 3).await, &target).await;
            }
        }
        assert!(count > 2_000, "{count}");
    });
}

#[test]
fn corrupt_mark_lists_no_target_but_still_detects_loss() {
    block_on(async {
        let [_, target] = targets();
        for corrupt in corruptions(target.as_str().as_bytes()) {
            let volume = MemoryVolume::new();
            volume.create_dir_all(&path("g")).await.unwrap();
            let claim = take_over(volume.clone(), 1).await;
            claim.replace(&target, Bytes::from("text")).await.unwrap();
            assert_eq!(claim.written_targets().await, Ok(vec![target.clone()]));
            let mark = file_of(&volume, "w-").await;
            overwrite(&volume, &mark, corrupt).await;
            let claim = take_over(volume.clone(), 2).await;
            assert_eq!(claim.written_targets().await, Ok(Vec::new()));
            volume.remove(&target).await.unwrap();
            let missing = claim.read(&target, 9).await;
            assert!(matches!(missing, Err(OwnedError::Damaged { .. })));
        }
    });
}
