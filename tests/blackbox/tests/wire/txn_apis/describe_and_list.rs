//! DescribeTransactions and ListTransactions.

use std::collections::BTreeMap;

use blackbox::raw::RawClient;
use blackbox::wallclock::eventually;
use kafka_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse, ProducerId};

use super::{add, connect, describe, new_session, partitions_of};
use crate::kit::{Target, skipped_on_kafka, text};

/// A producer ID that no broker will ever allocate.
const UNUSED_PRODUCER_ID: i64 = i64::MAX - 1;

#[tokio::test]
async fn describe_rejects_unknown_and_empty_ids() {
    let target = Target::shared();
    let mut client = connect(&target, "t65").await;
    let unknown = describe(&mut client, "t65-none").await;
    assert_eq!(
        (unknown.error_code, unknown.transactional_id.as_str()),
        (105, "t65-none")
    );
    assert_eq!(describe(&mut client, "").await.error_code, 42);
}

#[tokio::test]
async fn an_open_transaction_is_described() {
    let target = Target::shared();
    target.with_topic("described", 3).await;
    let mut client = connect(&target, "described").await;
    let (pid, epoch) = new_session(&mut client, "described").await;
    let before = crate::kit::now_ms();
    let to_add = [("described", &[2, 0][..])];
    assert_eq!(
        add(&mut client, "described", (pid, epoch), &to_add, 3).await,
        [0, 0]
    );
    let open = describe(&mut client, "described").await;
    assert_eq!(open.error_code, 0);
    assert_eq!(open.transaction_state.as_str(), "Ongoing");
    assert_eq!((open.producer_id.0, open.producer_epoch), (pid, epoch));
    assert_eq!(open.transaction_timeout_ms, 900_000);
    let began = open.transaction_start_time_ms;
    // Allow for clock adjustments.
    let around = before - 60_000..=crate::kit::now_ms() + 60_000;
    assert!(around.contains(&began), "{began}");
    assert_eq!(partitions_of(&open), [("described".to_owned(), vec![0, 2])]);
}

async fn list(
    client: &mut RawClient,
    request: &ListTransactionsRequest,
    v: i16,
) -> ListTransactionsResponse {
    client.call(request, v).await.unwrap()
}

/// The state of each listed transactional ID that starts with the prefix.
fn listed(response: &ListTransactionsResponse, prefix: &str) -> BTreeMap<String, String> {
    assert_eq!(response.error_code, 0);
    let states = response.transaction_states.iter();
    states
        .map(|one| {
            (
                one.transactional_id.to_string(),
                one.transaction_state.to_string(),
            )
        })
        .filter(|(id, _)| id.starts_with(prefix))
        .collect()
}

#[tokio::test]
async fn list_transactions_applies_its_filters() {
    let target = Target::shared();
    target.with_topic("t64", 1).await;
    let mut client = connect(&target, "t64-app").await;
    new_session(&mut client, "t64-app").await;
    let open = new_session(&mut client, "t64-app-1").await;
    let to_add = [("t64", &[0][..])];
    assert_eq!(add(&mut client, "t64-app-1", open, &to_add, 3).await, [0]);
    let both = [("t64-app", "Empty"), ("t64-app-1", "Ongoing")];
    let expect = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
        let pairs = pairs.iter();
        pairs
            .map(|(id, state)| ((*id).to_owned(), (*state).to_owned()))
            .collect()
    };
    for version in 0..=2 {
        let all = list(&mut client, &ListTransactionsRequest::default(), version).await;
        assert_eq!(listed(&all, "t64"), expect(&both), "v{version}");
        let states = vec![text("Ongoing"), text("Gone"), text("Dead")];
        let request = ListTransactionsRequest::default().with_state_filters(states);
        let ongoing = list(&mut client, &request, version).await;
        assert_eq!(listed(&ongoing, "t64"), expect(&both[1..]), "v{version}");
        assert_eq!(ongoing.unknown_state_filters, [text("Gone")]);
        let request = ListTransactionsRequest::default().with_state_filters(vec![text("Gone")]);
        let none = list(&mut client, &request, version).await;
        assert_eq!(none.transaction_states.len(), 0);
        let producers = vec![ProducerId(open.0), ProducerId(UNUSED_PRODUCER_ID)];
        let request = ListTransactionsRequest::default().with_producer_id_filters(producers);
        let by_id = list(&mut client, &request, version).await;
        assert_eq!(listed(&by_id, ""), expect(&both[1..]), "v{version}");
        assert_eq!(by_id.transaction_states[0].producer_id.0, open.0);
    }
    // An ID that never began a transaction has start time -1, so it matches the duration filter.
    for version in 1..=2 {
        let request = ListTransactionsRequest::default().with_duration_filter(3_600_000);
        let old = list(&mut client, &request, version).await;
        assert_eq!(listed(&old, "t64"), expect(&both[..1]), "v{version}");
    }
    for (pattern, ids) in [
        ("t64-app", &both[..1]),
        ("t64-app.*", &both[..]),
        (".*-app-[0-9]", &both[1..]),
        ("t64", &[]),
        ("", &both[..]),
    ] {
        let pattern = text(pattern);
        let request =
            ListTransactionsRequest::default().with_transactional_id_pattern(Some(pattern.clone()));
        let response = list(&mut client, &request, 2).await;
        assert_eq!(listed(&response, "t64"), expect(ids), "{pattern}");
    }
    let request = ListTransactionsRequest::default().with_transactional_id_pattern(Some(text("(")));
    let rejected = list(&mut client, &request, 2).await;
    assert_eq!(
        (rejected.error_code, rejected.transaction_states.len()),
        (128, 0)
    );
}

#[tokio::test]
async fn no_op_admin_request_is_not_logged_as_a_change() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    target.with_topic("dry", 1).await;
    let mut client = connect(&target, "dry").await;
    let session = new_session(&mut client, "dry").await;
    let to_add = [("dry", &[0][..])];
    assert_eq!(add(&mut client, "dry", session, &to_add, 3).await, [0]);
    for (query, body, status) in [
        ("?dry_run=true", "{}", 200),
        ("", r#"{"reason":"late","txnSeq":99}"#, 412),
        ("", r#"{"reason":"left open"}"#, 200),
        ("", r#"{"reason":"again"}"#, 409),
    ] {
        let path = format!("/api/v1/transactions/dry/abort{query}");
        let (found, response) = target.admin_call("POST", &path, body);
        assert_eq!(found, status, "{response}");
    }
    let logged = |what: &str| {
        let log = target.gateway(|gateway, _| gateway.log().unwrap());
        log.matches(what).count()
    };
    eventually("all are logged", || logged("admin request ") >= 4);
    let changed = logged("admin request changed state");
    assert_eq!((changed, logged("admin request made no change")), (1, 3));
}
