//! Transaction timeouts and transactional ID expiration.

use blackbox::wallclock::await_eq;

use super::{
    add, add_group, await_state, connect, describe, end, init, init_request, init_with, new_session,
};
use crate::kit::{Target, differs, txn_version};

#[tokio::test]
async fn timed_out_transaction_is_aborted() {
    let reaper_interval = "transaction.abort.timed.out.transaction.cleanup.interval.ms";
    let target = Target::start(&[(reaper_interval, "100")]);
    target.with_topic("t31", 1).await;
    let mut client = connect(&target, "t31").await;
    let request = init_request("t31", (-1, -1)).with_transaction_timeout_ms(300);
    let (code, pid, epoch) = init_with(&mut client, &request, 4).await;
    assert_eq!((code, epoch), (0, 0));
    let to_add = [("t31", &[0][..])];
    assert_eq!(add(&mut client, "t31", (pid, 0), &to_add, 3).await, [0]);
    let aborted = await_state(&mut client, "t31", "CompleteAbort").await;
    assert_eq!((aborted.producer_id.0, aborted.producer_epoch), (pid, 1));
    let late = differs("commit-after-timeout", 48, 90);
    for (version, code) in (0..).zip([47, 47, 90, 90, 90, late]) {
        let response = end(&mut client, "t31", (pid, 0), true, version).await;
        assert_eq!(response, (code, -1, -1), "EndTxn v{version}");
    }
    for version in 0..=4 {
        let code = if version < 2 { 47 } else { 90 };
        let response = end(&mut client, "t31", (pid, 0), false, version).await;
        assert_eq!(response, (code, -1, -1), "EndTxn v{version}");
    }
    let repeat = end(&mut client, "t31", (pid, 0), false, 5).await;
    let accepted = (0, pid, 1);
    let rejected = (90, -1, -1);
    if txn_version() == 1 {
        assert_eq!(repeat, differs("epochs-of-others", accepted, rejected));
    } else {
        assert_eq!(repeat, accepted);
    }
    for version in 0..=3 {
        let code = if version < 2 { 47 } else { 90 };
        let codes = add(&mut client, "t31", (pid, 0), &to_add, version).await;
        assert_eq!(codes, [code], "AddPartitionsToTxn v{version}");
    }
    assert_eq!(add_group(&mut client, "t31", (pid, 0), "g", 4).await, 90);
    // With `transaction.version` 2, the producer recovers with its last known epoch (KIP-360).
    let resumed = init(&mut client, "t31", (pid, 0), 4).await;
    if txn_version() == 1 {
        assert_eq!(resumed, (90, -1, -1));
        let older = init(&mut client, "t31", (pid, 0), 3).await;
        assert_eq!(older, (47, -1, -1));
        return;
    }
    assert_eq!(resumed, (0, pid, 1));
    assert_eq!(add(&mut client, "t31", (pid, 1), &to_add, 3).await, [0]);
}

#[tokio::test]
async fn idle_transactional_id_expires() {
    let expiry_interval = "transaction.remove.expired.transaction.cleanup.interval.ms";
    let settings = [
        ("transactional.id.expiration.ms", "500"),
        (expiry_interval, "100"),
    ];
    let target = Target::start(&settings);
    target.with_topic("t52", 1).await;
    let mut client = connect(&target, "t52").await;
    let session = new_session(&mut client, "t52").await;
    await_eq(async || describe(&mut client, "t52").await.error_code, 105).await;
    let to_add = [("t52", &[0][..])];
    assert_eq!(add(&mut client, "t52", session, &to_add, 3).await, [49]);
    assert_eq!(end(&mut client, "t52", session, true, 3).await.0, 49);
    let (code, pid, epoch) = init(&mut client, "t52", session, 4).await;
    assert_eq!((code, epoch), (0, 0));
    assert!(pid != session.0, "a producer id again");
}
