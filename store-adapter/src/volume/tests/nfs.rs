//! Replacing a file on a mount that renames over an open file in two steps, as NFS does.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use super::owned::owner;
use super::{counter, path};
use crate::runtime::BoxFuture;
use crate::testing::ManualClock;
use crate::volume::memory::{Staleness, Step, StepHook, StepOp, StepOutcome};
use crate::volume::owned::{Area, OwnedError, OwnedFiles};
use crate::volume::{MemoryVolume, NfsVolume, Volume, block_on};

const AREA: Area = Area::TxnSlot(0);

/// Each step that the function selects needs a permit.
#[derive(Debug)]
struct Stalls(fn(&Step) -> bool, Arc<Semaphore>);

impl StepHook for Stalls {
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome> {
        let (needed, permits) = (u32::from(self.0(step)), self.1.clone());
        Box::pin(async move {
            permits.acquire_many(needed).await.unwrap().forget();
            StepOutcome::Proceed
        })
    }
}

/// A server whose file `file` contains `old`, a client's mount of it, and that mount's permits.
async fn mounted(stalls: fn(&Step) -> bool) -> (MemoryVolume, Arc<dyn Volume>, Arc<Semaphore>) {
    let (server, permits) = (MemoryVolume::new(), Arc::new(Semaphore::new(0)));
    let file = server.create_new(&path("file")).await.unwrap();
    file.write_at(0, &["old".into()]).await.unwrap();
    let staleness = Staleness {
        clock: Arc::new(ManualClock::default()),
        age_max: Duration::ZERO,
        seed: 0,
    };
    let client = server.mount(Arc::new(Stalls(stalls, permits.clone())), Some(staleness));
    (server, Arc::new(client), permits)
}

/// An owner stalls after `steps` steps of replacing a file that it has open, and resumes after its
/// successor has written that file. Returns whether the file was there throughout.
async fn survives_a_stall(steps: usize, is_guarded: bool) -> bool {
    let (server, mut client, permits) = mounted(|_| true).await;
    if is_guarded {
        client = Arc::new(NfsVolume::new(client));
    }
    let target = path("file");
    permits.add_permits(100);
    let files = OwnedFiles::new(client.clone(), counter(0));
    let former = files.take_over(AREA, owner(1, 1)).await.unwrap();
    let held = client.open(&target).await.unwrap();
    permits.forget_permits(100);
    permits.add_permits(steps);
    let mut replacing = pin!(former.put(&target, "new".into()).fuse());
    let early = replacing.as_mut().now_or_never();
    assert!(steps < 12 || early == Some(Ok(())));
    let was_there = server.read(&target, 9).await.is_ok();

    let files = OwnedFiles::new(Arc::new(server.clone()), counter(0));
    let successor = files.take_over(AREA, owner(2, 1)).await.unwrap();
    successor.put(&target, "newest".into()).await.unwrap();
    permits.add_permits(100);
    if early.or(replacing.now_or_never()).unwrap().is_ok() {
        assert_eq!(held.read_at(0, 9).await.unwrap(), "old");
    }
    let left = server.list(&AREA.dir()).await.unwrap();
    assert!(!left.iter().any(|it| it.name.starts_with("t-")), "{left:?}");
    was_there && server.read(&target, 9).await == Ok("newest".into())
}

#[test]
fn an_open_file_is_never_missing_while_it_is_replaced() {
    let losses = |is_guarded| {
        let loses = |steps: &usize| !block_on(survives_a_stall(*steps, is_guarded));
        (0..=12).filter(loses).count()
    };
    // Without the layer: a stall before the first of the two steps, and one between them.
    assert_eq!((losses(false), losses(true)), (2, 0));
}

#[test]
fn a_rename_waits_for_reads_in_flight() {
    let stalls: [fn(&Step) -> bool; 3] = [
        |step| step.op == StepOp::Open && step.path == path("file"),
        |step| step.op == StepOp::ReadAt,
        |step| step.op == StepOp::Read,
    ];
    for stalls in stalls {
        let (server, client, permits) = block_on(mounted(stalls));
        let (client, [from, to]) = (NfsVolume::new(client), ["next", "file"].map(path));
        block_on(server.create_new(&from)).unwrap();
        let mut reading = pin!(async {
            client.read(&to, 9).await?;
            client.open(&to).await?.read_at(0, 9).await
        });
        let mut renaming = client.rename(&from, &to);
        assert_eq!(reading.as_mut().now_or_never(), None);
        assert_eq!(renaming.as_mut().now_or_never(), None);
        assert_eq!(block_on(server.read(&to, 9)).unwrap(), "old");
        permits.add_permits(1);
        block_on(futures_util::future::try_join(reading, renaming)).unwrap();
        assert_eq!(block_on(server.read(&to, 9)).unwrap(), "");
    }
}

#[test]
fn takeover_survives_a_retransmitted_rename_and_removes_nfs_leftovers() {
    block_on(async {
        let (server, client, permits) = mounted(|step| step.op == StepOp::Rename).await;
        let files = OwnedFiles::new(client, counter(0));
        let mut taking = pin!(files.take_over(AREA, owner(1, 1)));
        assert!(taking.as_mut().now_or_never().is_none());
        let [temp, current, left] =
            ["t-1.1-0000000000000000", "current.json", ".nfs01"].map(|it| AREA.dir().join(it));
        server.rename(&temp, &current).await.unwrap();
        server.create_new(&left).await.unwrap();
        permits.add_permits(2);
        assert!(matches!(taking.await, Err(OwnedError::MaybeApplied(_))));
        files.take_over(AREA, owner(1, 1)).await.unwrap();
        assert!(server.open(&left).await.unwrap_err().is_not_found());
    });
}
