//! The console, against a fake broker with only transactions. `tests/blackbox` covers the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::fake_broker::{FakeBroker, TestClient, partition};
use crate::views::TxnViews as _;

#[tokio::test]
async fn each_cause_has_its_explanation_and_remedy() {
    let broker = FakeBroker::new();
    broker.hold(Some("prepared")).unwrap();
    let html = TestClient::new(broker).get("/ui/stuck").await.text;
    for expected in [
        "has neither committed nor aborted it",
        "times out in 10 s unless its producer ends it.",
        "fencepost txn -b 127.0.0.1:9092 abort --topic orders --partition 0 --start-offset",
        "Fault 1 is holding the markers until it is released.",
        "DELETE /api/v1/faults/1",
        "the coordinator has no record of it on this partition",
        "fencepost txn -b 127.0.0.1:9092 abort --topic orders --partition 3 --start-offset 0",
    ] {
        assert!(html.contains(expected), "{expected}\n{html}");
    }
}

#[tokio::test]
async fn the_list_shows_the_oldest_first_and_keeps_its_filters_in_links() {
    let client = TestClient::new(FakeBroker::new());
    let html = client.get("/ui/transactions").await.text;
    assert!(html.find("\\u{202e}").unwrap() < html.find(">open</a>").unwrap());
    let first = client.get("/?page_size=1&state=Ongoing").await.text;
    assert!(first.contains("href=\"/?page_size=1&amp;state=Ongoing&amp;page_token="));
}

#[tokio::test]
async fn findings_are_bounded_and_take_six_passes_over_the_ids() {
    let broker = Arc::new(FakeBroker::new());
    for n in 5..1_200 {
        let at = ("orders".to_owned(), n);
        broker
            .partitions
            .lock()
            .insert(at, partition(&[i64::from(n) + 100]));
    }
    let found = TestClient::shared(&broker)
        .get("/api/v1/stuck")
        .await
        .json();
    assert_eq!(found["findings"].as_array().unwrap().len(), 100);
    assert_eq!(found["truncated"], true);
    // Three for the findings, and three for all their outcomes.
    assert_eq!(broker.visits.load(Ordering::SeqCst), 6);
}
