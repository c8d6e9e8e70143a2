//! Producer epoch exhaustion. Reaching the last epoch takes 32766 sessions, so these tests edit the
//! slot's file instead, and run on Fencepost only.

use super::{add, await_state, connect, describe, end, init, new_session};
use crate::kit::{Target, skipped_on_kafka, txn_version};

/// Starts a broker on which `id` is at epoch 32766. Returns it and the producer ID.
async fn at_last_epoch(id: &str) -> (Target, i64) {
    at_last_epoch_with_version(id, txn_version()).await
}

/// Like `at_last_epoch`, with the given `transaction.version`.
async fn at_last_epoch_with_version(id: &str, version: u8) -> (Target, i64) {
    let target = Target::start(&[("transaction.version", &version.to_string())]);
    target.with_topic("exhausted", 1).await;
    let mut client = connect(&target, id).await;
    let (pid, epoch) = new_session(&mut client, id).await;
    assert_eq!(epoch, 0);
    drop(client);
    let patched = target.gateway(|gateway, data| {
        gateway.process().kill().unwrap();
        let mut patched = 0;
        for entry in std::fs::read_dir(data.join("__cluster/txn_state")).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            let (from, to) = (
                format!("\"pid\":{pid},\"epoch\":0"),
                format!("\"pid\":{pid},\"epoch\":32766"),
            );
            if text.contains(&from) && !path.to_string_lossy().contains(".prev.") {
                // Trimming removes the checksum, which is stored as trailing whitespace.
                std::fs::write(&path, text.trim_end().replace(&from, &to)).unwrap();
                patched += 1;
            }
        }
        gateway.restart().unwrap();
        patched
    });
    assert_eq!(patched, 1, "the slot of {id}");
    let mut client = connect(&target, id).await;
    let described = describe(&mut client, id).await;
    assert_eq!(
        (described.producer_id.0, described.producer_epoch),
        (pid, 32766)
    );
    (target, pid)
}

#[tokio::test]
async fn init_at_the_last_epoch_allocates_a_new_producer_id() {
    if skipped_on_kafka() {
        return;
    }
    let (target, pid) = at_last_epoch("t10").await;
    let mut client = connect(&target, "t10").await;
    let wrong = init(&mut client, "t10", (pid, 5), 4).await;
    assert_eq!(wrong, (-1, -1, -1));
    let (code, next, epoch) = init(&mut client, "t10", (pid, 32766), 4).await;
    assert_eq!((code, epoch), (0, 0));
    assert!(next != pid);
    // A retry after a lost response gets the same result.
    let again = init(&mut client, "t10", (pid, 32766), 4).await;
    assert_eq!(again, (0, next, 0));
    assert_eq!(init(&mut client, "t10", (-1, -1), 4).await, (0, next, 1));
}

#[tokio::test]
async fn fence_at_the_last_epoch_uses_the_reserved_epoch() {
    if skipped_on_kafka() {
        return;
    }
    for (version, first) in [(1, 0), (2, 1)] {
        let (target, pid) = at_last_epoch_with_version("fenced", version).await;
        let mut client = connect(&target, "fenced").await;
        let to_add = [("exhausted", &[0][..])];
        assert_eq!(
            add(&mut client, "fenced", (pid, 32766), &to_add, 3).await,
            [0]
        );
        // The abort uses epoch 32767, which no producer is given. With `transaction.version` 2, the
        // abort itself allocates the new producer ID.
        let (code, next, epoch) = init(&mut client, "fenced", (-1, -1), 4).await;
        assert_eq!((code, epoch), (0, first), "transaction.version {version}");
        assert!(next != pid);
        for session in [(pid, 32766), (pid, 32767)] {
            let (code, ..) = end(&mut client, "fenced", session, true, 3).await;
            assert_eq!(code, 49, "{session:?}");
        }
        let fences = target.admin("/api/v1/fences").body;
        assert!(fences.contains("32767"), "{fences}");
        assert_eq!(
            add(&mut client, "fenced", (next, epoch), &to_add, 3).await,
            [0]
        );
    }
}

#[tokio::test]
async fn end_txn_at_the_last_epoch_allocates_a_new_producer_id() {
    if skipped_on_kafka() {
        return;
    }
    let (target, pid) = at_last_epoch("t28").await;
    let mut client = connect(&target, "t28").await;
    let to_add = [("exhausted", &[0][..])];
    assert_eq!(add(&mut client, "t28", (pid, 32766), &to_add, 3).await, [0]);
    let (code, next, epoch) = end(&mut client, "t28", (pid, 32766), true, 5).await;
    assert_eq!((code, epoch), (0, 0));
    assert!(next != pid);
    let complete = await_state(&mut client, "t28", "CompleteCommit").await;
    assert_eq!((complete.producer_id.0, complete.producer_epoch), (next, 0));
    let again = end(&mut client, "t28", (pid, 32766), true, 5).await;
    assert_eq!(again, (0, next, 0));
    let other = end(&mut client, "t28", (pid, 32766), false, 5).await;
    assert_eq!(other, (48, -1, -1));
    assert_eq!(add(&mut client, "t28", (next, 0), &to_add, 3).await, [0]);
    assert_eq!(
        end(&mut client, "t28", (next, 0), true, 5).await,
        (0, next, 1)
    );
}
