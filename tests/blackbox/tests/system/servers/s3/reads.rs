//! Downloads that hang or fail.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blackbox::raw::{RawClient, fetch, ops};
use blackbox::servers::proxy::http::Action;
use blackbox::wallclock::wait_until;
use parking_lot::Mutex;

use super::Proxied;
use crate::servers::budgets::{at, consume, fill};
use crate::servers::store_failures;

/// How the proxy handles a download of this object.
type Rule = Box<dyn FnMut(&str) -> Action + Send>;

/// A restarted broker with two large batches in each partition of `t`.
///
/// The response to its next commit is lost, as after a timeout. The retry then finds the object,
/// and reads it to learn who wrote it. The rule does not apply to such new objects.
async fn cold(partitions: i32) -> (Proxied, RawClient, Arc<Mutex<Rule>>) {
    let rule: Arc<Mutex<Rule>> = Arc::new(Mutex::new(Box::new(|_| Action::Forward)));
    let shared = Arc::clone(&rule);
    let is_ready = Arc::new(AtomicBool::new(false));
    let was_ready = Arc::clone(&is_ready);
    let mut new_objects = BTreeSet::new();
    let mut it = Proxied::start(move |request| {
        let object = &request.target;
        if request.is("PUT", "/log/") && was_ready.load(SeqCst) {
            if new_objects.insert(object.clone()) && new_objects.len() == 1 {
                return Action::Replace(500, String::new());
            }
        } else if request.is("GET", "/log/")
            && !object.contains('?')
            && !new_objects.contains(object)
        {
            return shared.lock()(object);
        }
        Action::Forward
    });
    let client = &mut RawClient::connect(&it.broker.address()).await.unwrap();
    ops::create_topic(client, "t", partitions, &[])
        .await
        .unwrap();
    for round in 0..3 {
        fill(
            client,
            "t",
            partitions,
            round..round + 1,
            if round < 2 { 270_000 } else { 1 },
        )
        .await;
    }
    assert!(it.broker.stop().unwrap().success());
    it.broker.restart().unwrap();
    let metrics = || {
        blackbox::http::get(&it.broker.admin_address(), "/metrics")
            .unwrap()
            .body
    };
    it.eventually("the first sweep ends", || {
        metrics().contains(r#"limit="index_size""#)
    });
    is_ready.store(true, SeqCst);
    let client = RawClient::connect(&it.broker.address()).await.unwrap();
    (it, client, rule)
}

#[tokio::test]
#[ignore = "stage servers: needs MinIO"]
async fn a_hanging_or_failing_partition_delays_no_other() {
    let (_it, mut client, rule) = cold(3).await;
    // The first object that is requested stays bad. Later requests race with reading ahead.
    let bad = Arc::new(OnceLock::new());
    for (hangs, other) in [(false, 1), (true, 2)] {
        let bad = Arc::clone(&bad);
        *rule.lock() =
            Box::new(
                move |object| match bad.get_or_init(|| object.to_owned()) == object {
                    true if hangs => Action::Ignore,
                    true => Action::Respond(403, String::new()),
                    false => Action::Forward,
                },
            );
        let alone = fetch::fetch(&mut client, "t", &[(0, 0)], 1000, 300_000)
            .await
            .unwrap();
        assert_eq!(alone[0].error_code == 0, hangs);
        // A Fetch that waited for the download would get its error.
        wait_until("the other partition is served", async || {
            let both = fetch::fetch(&mut client, "t", &[(0, 0), (other, 1)], 500, 300_000)
                .await
                .unwrap();
            assert!(both[0].records.is_empty() && (both[0].error_code == 0 || !hangs));
            !both[1].records.is_empty()
        })
        .await;
    }
    *rule.lock() = Box::new(|_| Action::Forward);
    consume(&mut client, "t", 3, 0..3).await;
}

#[tokio::test]
#[ignore = "stage stores: needs MinIO"]
async fn downloads_are_bounded_and_do_not_hold_up_commits() {
    let (it, mut client, rule) = cold(160).await;
    // Neighbors would share a request.
    let apart: Vec<_> = at(160, ops::EARLIEST).into_iter().step_by(2).collect();
    let failures = || store_failures(&it.broker, "get");
    let (sent, failed_before) = (Arc::new(AtomicU64::new(0)), failures());
    let counter = Arc::clone(&sent);
    *rule.lock() = Box::new(move |_| {
        counter.fetch_add(1, SeqCst);
        Action::Ignore
    });
    client
        .send(&ops::list_request("t", &apart), 7)
        .await
        .unwrap();
    it.eventually("the downloads hang", || sent.load(SeqCst) >= 64);
    fill(
        &mut RawClient::connect(&it.broker.address()).await.unwrap(),
        "t",
        100,
        3..5,
        1,
    )
    .await;
    assert!(sent.load(SeqCst) <= 64 + failures() - failed_before);
    assert!(client.is_silent_for(Duration::ZERO).await);
}
