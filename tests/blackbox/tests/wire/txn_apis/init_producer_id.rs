//! InitProducerId with a transactional id.

use kafka_protocol::messages::FindCoordinatorRequest;

use super::{add, await_state, connect, describe, init, init_request, init_with, new_session};
use crate::kit::{Target, differs, text};

#[tokio::test]
async fn init_producer_id_bumps_the_epoch_and_fences_stale_sessions() {
    let target = Target::shared();
    let mut client = connect(&target, "sessions").await;
    let (pid, epoch) = new_session(&mut client, "sessions").await;
    assert_eq!(epoch, 0);
    let described = describe(&mut client, "sessions").await;
    assert_eq!(described.transaction_state.as_str(), "Empty");
    let shown = (
        described.producer_id.0,
        described.producer_epoch,
        described.transaction_timeout_ms,
        described.transaction_start_time_ms,
        described.topics.len(),
    );
    assert_eq!(shown, (pid, 0, 900_000, -1, 0));
    // Without a current producer ID and epoch, every version bumps the epoch.
    for (version, epoch) in (0..=5).zip(1..) {
        let none = (-1, -1);
        let response = init(&mut client, "sessions", none, version).await;
        assert_eq!(response, (0, pid, epoch), "v{version}");
    }
    // The producer bumps its own epoch, and a retry after a lost response gets the same result.
    for _ in 0..2 {
        let response = init(&mut client, "sessions", (pid, 6), 4).await;
        assert_eq!(response, (0, pid, 7));
    }
    // A stale epoch, another producer ID and a future epoch are all fenced.
    for current in [(pid, 3), (pid + 1, 7), (pid, 8)] {
        let response = init(&mut client, "sessions", current, 4).await;
        assert_eq!(response, (90, -1, -1), "{current:?}");
        let response = init(&mut client, "sessions", current, 3).await;
        assert_eq!(response, (47, -1, -1), "{current:?}");
    }
    // For an unknown transactional ID, the request's producer ID and epoch are ignored.
    let (code, fresh, epoch) = init(&mut client, "sessions-new", (99, 3), 4).await;
    assert_eq!((code, epoch), (0, 0));
    assert!(![99, pid].contains(&fresh));
}

#[tokio::test]
async fn timeouts_have_bounds() {
    let target = Target::shared();
    let mut client = connect(&target, "timeouts").await;
    for (timeout_ms, code) in [
        (0, 50),
        (-1, 50),
        (900_001, 50),
        (i32::MAX, 50),
        (1, 0),
        (900_000, 0),
    ] {
        let request = init_request("timeouts", (-1, -1)).with_transaction_timeout_ms(timeout_ms);
        let response = init_with(&mut client, &request, 4).await;
        assert_eq!(response.0, code, "{timeout_ms}");
    }
    let described = describe(&mut client, "timeouts").await;
    assert_eq!(described.transaction_timeout_ms, 900_000);
}

#[tokio::test]
async fn new_session_aborts_the_open_transaction() {
    let target = Target::shared();
    target.with_topic("t11", 1).await;
    let mut client = connect(&target, "t11").await;
    new_session(&mut client, "t11").await;
    let (pid, epoch) = new_session(&mut client, "t11").await;
    assert_eq!(epoch, 1);
    let open = [("t11", &[0][..])];
    assert_eq!(add(&mut client, "t11", (pid, 1), &open, 3).await, [0]);
    let request = init_request("t11", (-1, -1));
    let response = client.call(&request, 4).await.unwrap();
    let actual = (response.error_code, response.producer_epoch);
    // Fencepost waits briefly for the abort, so the first request may already succeed.
    let allowed = differs("rejoin-waits", vec![(51, -1)], vec![(0, 3), (51, -1)]);
    assert!(allowed.contains(&actual), "{actual:?}");
    if actual.0 == 51 {
        await_state(&mut client, "t11", "CompleteAbort").await;
        assert_eq!(new_session(&mut client, "t11").await, (pid, 3));
    }
    let described = describe(&mut client, "t11").await;
    assert_eq!(described.transaction_state.as_str(), "Empty");
    assert_eq!(described.topics.len(), 0);
    for old in [1, 2] {
        assert_eq!(add(&mut client, "t11", (pid, old), &open, 3).await, [90]);
    }
}

#[tokio::test]
async fn every_version_finds_the_coordinator() {
    let target = Target::shared();
    let mut client = connect(&target, "found").await;
    for version in 1..=6 {
        let request = FindCoordinatorRequest::default().with_key_type(1);
        let request = if version >= 4 {
            request.with_coordinator_keys(vec![text("found"), text("found-too")])
        } else {
            request.with_key(text("found"))
        };
        let response = client.call(&request, version).await.unwrap();
        let found: Vec<(i16, String, i32)> = if version >= 4 {
            let each = response.coordinators.iter();
            each.map(|one| (one.error_code, one.host.to_string(), one.port))
                .collect()
        } else {
            vec![(
                response.error_code,
                response.host.to_string(),
                response.port,
            )]
        };
        assert_eq!(found.len(), if version >= 4 { 2 } else { 1 });
        for (code, host, port) in found {
            assert_eq!(
                (code, format!("{host}:{port}").as_str()),
                (0, target.address())
            );
        }
    }
}
