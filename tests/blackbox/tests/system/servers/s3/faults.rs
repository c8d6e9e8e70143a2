//! An S3 server that throttles, lacks an API, drops a request, or reports a success as a failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use blackbox::http;
use blackbox::servers::Product;
use blackbox::servers::proxy::http::{Action, HttpProxy};

use super::{Proxied, Setup};

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code></Error>")
}

/// One handle for the proxy's rule, and one for the test.
fn counter() -> (Arc<AtomicUsize>, Arc<AtomicUsize>) {
    let counter = Arc::default();
    (Arc::clone(&counter), counter)
}

fn produce(it: &Proxied) {
    it.broker.command("topic create t -p 1", "").unwrap();
    it.broker.command("produce t", "a-needle\n").unwrap();
}

fn assert_stored_once(it: &Proxied) {
    let records = it.broker.command("consume t -o beginning -e", "");
    assert_eq!(records.unwrap(), "a-needle\n");
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn a_broker_starts_while_three_requests_in_ten_are_throttled() {
    let mut requests = 0;
    let it = Proxied::start(move |_| {
        requests += 1;
        match requests % 10 {
            1..=3 => Action::Respond(503, error("SlowDown")),
            _ => Action::Forward,
        }
    });
    produce(&it);
    assert_stored_once(&it);
    let failed = it.broker.counter("fencepost_store_requests_failed_total");
    assert!(failed.unwrap() >= 3);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage stores: needs MinIO, and waits for retries"]
fn startup_retries_attach_and_claim_during_an_outage() {
    let mut outages = [("GET", "/format.json", 10), ("PUT", "/log/", 10)];
    let it = Proxied::start(move |request| {
        for (method, part, left) in &mut outages {
            if request.is(method, part) && *left > 0 {
                *left -= 1;
                return Action::Respond(502, "Bad Gateway".to_owned());
            }
        }
        Action::Forward
    });
    produce(&it);
    assert_stored_once(&it);
    let log = it.broker.log().unwrap();
    let retries = log.matches("failed to open the store; retrying");
    assert_eq!(retries.count(), 2, "{log}");
}

#[test]
#[ignore = "stage stores: needs MinIO"]
fn a_first_start_survives_a_conflict_and_a_demand_for_checksums() {
    let mut refusals = vec![(409, "ConditionalRequestConflict"), (400, "InvalidRequest")];
    let it = Proxied::start(move |request| {
        let refusal = refusals.pop_if(|_| request.is("PUT", "/format.json"));
        refusal.map_or(Action::Forward, |it| Action::Respond(it.0, error(it.1)))
    });
    produce(&it);
    assert_stored_once(&it);
}

#[test]
#[ignore = "stage stores: needs MinIO, and waits until startup gives up"]
fn startup_gives_up_on_a_server_that_stays_down() {
    let (it, closed) = (Setup::new(Product::Minio), blackbox::process::free_port());
    let url = it.server.url_at(closed.as_ref().unwrap().number(), "x");
    it.rejects(1, ("data", &url), &[], "refused");
}

#[test]
#[ignore = "stage stores: needs MinIO"]
fn wrong_credentials_and_a_missing_bucket_are_not_retried() {
    let (it, (counted, requests)) = (Setup::new(Product::Minio), counter());
    let proxy = HttpProxy::start(it.server.relay.port(), move |_| {
        counted.fetch_add(1, SeqCst);
        Action::Forward
    });
    let url = it.server.url_at(proxy.as_ref().unwrap().port, "x");
    let secret = [("AWS_SECRET_ACCESS_KEY", "hunter2")];
    it.rejects(1, ("data", &url), &secret, "SignatureDoesNotMatch");
    let missing = url.replace("records", "missing");
    it.rejects(1, ("data", &missing), &[], "NoSuchBucket");
    assert_eq!(requests.load(SeqCst), 2);
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn a_server_without_delete_objects_frees_space() {
    let (counted, rejected) = counter();
    let it = Proxied::start(move |request| {
        if !request.is("POST", "?delete") {
            return Action::Forward;
        }
        counted.fetch_add(1, SeqCst);
        Action::Respond(501, error("NotImplemented"))
    });
    it.make_garbage();
    it.await_free_space();
    assert_eq!(rejected.load(SeqCst), 1);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn a_commit_without_a_response_is_resent_before_clients_get_errors() {
    let (counted, puts) = counter();
    let it = Proxied::start(move |request| {
        let is_commit = request.is("PUT", "/log/") && request.body.contains("a-needle");
        if is_commit && counted.fetch_add(1, SeqCst) == 0 {
            return Action::Ignore;
        }
        Action::Forward
    });
    produce(&it);
    assert!(puts.load(SeqCst) >= 2);
    assert_stored_once(&it);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage stores: needs MinIO, and waits for a slow response"]
fn last_commit_attempt_gets_its_full_timeout() {
    let mut attempts = 0;
    let it = Proxied::start(move |request| {
        if request.is("PUT", "/log/") && request.body.contains("a-needle") {
            attempts += 1;
            if attempts % 3 != 0 {
                return Action::Ignore;
            }
            blackbox::flights::deadline::pause(std::time::Duration::from_secs(15));
        }
        Action::Forward
    });
    produce(&it);
    assert_stored_once(&it);
}

#[test]
#[ignore = "stage servers: needs MinIO"]
fn a_put_that_is_stored_but_reported_as_failed_is_no_outage() {
    let ((counted, segments), mut seen) = (counter(), BTreeSet::new());
    let it = Proxied::start(move |request| {
        if request.method != "PUT" || !seen.insert(request.target.clone()) {
            return Action::Forward;
        }
        counted.fetch_add(request.is("PUT", "/segment/").into(), SeqCst);
        Action::Replace(500, error("InternalError"))
    });
    produce(&it);
    it.make_garbage();
    it.await_free_space();
    assert_eq!(segments.load(SeqCst), 1);
    assert_stored_once(&it);
    it.assert_no_outage();
    assert!(!it.broker.log().unwrap().contains("failed to free space"));
}

#[test]
#[ignore = "stage stores: needs MinIO"]
fn large_commit_with_an_ambiguous_response_is_uploaded_once() {
    let (counted, uploads) = counter();
    let it = Proxied::start(move |request| {
        if request.is("PUT", "/log/") && request.body.len() > 300_000 {
            counted.fetch_add(1, SeqCst);
            return Action::Replace(502, "Bad Gateway".to_owned());
        }
        Action::Forward
    });
    it.make_garbage();
    assert_eq!(uploads.load(SeqCst), 1);
    it.assert_no_outage();
}

#[test]
#[ignore = "stage stores: needs MinIO, and waits for several sweeps"]
fn only_repeated_failures_to_free_space_affect_readiness() {
    let ((left, denials), (counted, checkpoints)) = (counter(), counter());
    let it = Proxied::start(move |request| {
        counted.fetch_add(request.is("PUT", "/checkpoint/").into(), SeqCst);
        let deny = || left.fetch_update(SeqCst, SeqCst, |it| it.checked_sub(1));
        if request.is("GET", "/checkpoint/") && request.is("GET", "list-type") && deny().is_ok() {
            return Action::Respond(403, error("AccessDenied"));
        }
        Action::Forward
    });
    denials.store(1, SeqCst);
    it.make_garbage();
    it.await_free_space();
    assert_eq!(denials.load(SeqCst), 0);
    it.assert_no_outage();

    let before = checkpoints.load(SeqCst);
    denials.store(usize::MAX, SeqCst);
    it.make_garbage();
    let ready = || http::get(&it.broker.admin_address(), "/readyz").unwrap();
    it.eventually("/readyz does not name the cause", || {
        let response = ready();
        response.status == 503 && response.body.contains("AccessDenied")
    });
    denials.store(0, SeqCst);
    it.await_free_space();
    it.eventually("/readyz still fails", || ready().status == 200);
    assert_eq!(checkpoints.load(SeqCst), before + 1);
}
