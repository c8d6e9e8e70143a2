use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use coordinator::machine::txn::TxnError;
use serde_json::{Value, json};

use super::fake_broker::{FakeBroker, HOSTILE, Pause, TestClient, pid};
use super::reading::path_of;

async fn audit(client: &TestClient) -> Vec<Value> {
    let audit = client.get("/api/v1/audit").await.json();
    audit["entries"].as_array().unwrap().clone()
}

#[tokio::test]
async fn dry_run_and_abort_are_audited() {
    let client = TestClient::new(FakeBroker::new());
    let path = "/api/v1/transactions/open/abort";
    let dry = client
        .post(&format!("{path}?dry_run=true"), "")
        .await
        .json();
    assert_eq!(
        (&dry["outcome"], &dry["dryRun"]),
        (&json!("would-abort"), &json!(true))
    );
    let plan = &dry["plan"];
    assert_eq!(
        plan["partitions"],
        json!([{"topic": "orders", "partition": 0, "firstOffset": 0,
                "holdsLastStableOffset": true}])
    );
    assert_eq!(plan["fencedProducerId"], pid(1));
    let still = client.get("/api/v1/transactions/open").await.json();
    assert_eq!(still["state"], "Ongoing");
    let done = client.post(path, r#"{"reason":"left open"}"#).await.json();
    assert_eq!(done["outcome"], "aborted");
    assert_eq!(done["before"]["state"], "Ongoing");
    assert_eq!(done["after"]["state"], "CompleteAbort");
    let again = client.post(path, r#"{"reason":"left open"}"#).await;
    assert_eq!(again.status, 409);
    assert_eq!(again.json()["kafkaErrorCode"], 48);
    let entries = audit(&client).await;
    let shown = |entry: &Value| {
        let fields = ["action", "reason", "status", "before", "after"];
        fields.map(|field| entry.get(field).cloned().unwrap_or_default())
    };
    assert_eq!(
        entries.iter().map(shown).collect::<Vec<_>>(),
        [
            json!(["abort", "left open", 409, "CompleteAbort", "CompleteAbort"]),
            json!(["abort", "left open", 200, "Ongoing", "CompleteAbort"]),
            json!(["abort-dry-run", null, 200, "Ongoing", null]),
        ]
        .map(|entry| <[Value; 5]>::try_from(entry.as_array().unwrap().clone()).unwrap())
    );
}

#[tokio::test]
async fn abort_with_bad_body_or_failed_precondition_is_rejected() {
    let client = TestClient::new(FakeBroker::new());
    let path = format!("{}/abort", path_of(HOSTILE));
    for (body, status) in [
        ("", 400),
        ("{", 400),
        ("[]", 400),
        (r#"{"reason":"x","epoch":1}"#, 400),
        (r#"{"reason":"  "}"#, 400),
        (r#"{"reason":"x","producerId":7}"#, 412),
        (r#"{"reason":"x","producerEpoch":3}"#, 412),
        (r#"{"reason":"x","txnSeq":2}"#, 412),
        (r#"{"reason":"x","txnSeq":-1}"#, 400),
    ] {
        assert_eq!(
            client.post(&path, body).await.json()["status"],
            status,
            "{body}"
        );
    }
    let long = format!(r#"{{"reason":"{}"}}"#, "x".repeat(2000));
    assert_eq!(client.post(&path, &long).await.json()["status"], 400);
    let huge = format!(r#"{{"reason":"{}"}}"#, "x".repeat(1 << 17));
    assert_eq!(client.post(&path, &huge).await.json()["status"], 413);
    let request = |etag: &str| {
        let request = Request::post(&path).header("if-match", etag);
        let request = request.header("content-type", "application/json");
        request.body(Body::from(r#"{"reason":"x"}"#)).unwrap()
    };
    for other in ["\"old\"", "\"a\", \"b\"", "W/\"a\"", ""] {
        assert_eq!(client.send(request(other)).await.json()["status"], 412);
    }
    let one = client.get(&path_of(HOSTILE)).await.json();
    assert_eq!(one["state"], "Ongoing");
    let etag = format!("\"old\" , {}", one["etag"].as_str().unwrap());
    assert_eq!(
        client.send(request(&etag)).await.json()["outcome"],
        "aborted"
    );
    let target = audit(&client).await[0]["target"].clone();
    assert_eq!(target, HOSTILE);
    let none = client.post("/api/v1/transactions/none/abort", r#"{"reason":"x"}"#);
    assert_eq!(none.await.json()["status"], 404);
    let prepared = client
        .post("/api/v1/transactions/prepared/abort?dry_run", "")
        .await;
    assert_eq!(prepared.json()["kafkaErrorCode"], 51);
}

#[tokio::test]
async fn durable_abort_succeeds_and_fenced_abort_fails() {
    let abort = async |abort_error| {
        let client = TestClient::new(FakeBroker {
            abort_error: Some(abort_error),
            ..FakeBroker::new()
        });
        let path = "/api/v1/transactions/open/abort";
        client.post(path, r#"{"reason":"x"}"#).await.json()
    };
    let decided = abort(TxnError::CoordinatorNotAvailable).await;
    assert_eq!(decided["outcome"], "deciding");
    assert_eq!(decided["after"]["state"], "PrepareAbort");
    let fenced = abort(TxnError::ProducerFenced).await;
    assert_eq!(
        (&fenced["status"], &fenced["kafkaErrorCode"]),
        (&json!(412), &json!(90))
    );
}

#[tokio::test]
async fn reaper_and_reconcile_passes_report_their_results() {
    let client = TestClient::new(FakeBroker::new());
    let pass = client.post("/api/v1/reaper/run", "").await.json();
    assert_eq!(pass["done"], json!([HOSTILE]));
    assert_eq!(
        pass["unfinished"],
        json!([{"transactionalId": "x", "reason": "held"}])
    );
    assert_eq!(pass["remaining"], 3);
    let pass = client
        .post("/api/v1/reconcile/run", r#"{"reason":"why"}"#)
        .await;
    assert_eq!(pass.json()["done"], json!([]));
    let actions: Vec<_> = audit(&client)
        .await
        .iter()
        .map(|one| one["action"].clone())
        .collect();
    assert_eq!(actions, ["reconcile-run", "reaper-run"]);
}

#[tokio::test]
async fn faults_can_be_added_and_released_when_enabled() {
    let client = TestClient::new(FakeBroker::new());
    let path = "/api/v1/faults";
    let added = client
        .post(
            path,
            r#"{"kind":"hold-markers","transactionalId":"prepared"}"#,
        )
        .await;
    assert_eq!(added.status, 201);
    assert_eq!(added.json()["id"], 1);
    // The remedy for the blocked partition names the fault.
    let lso = client
        .get("/api/v1/topics/orders/partitions/1/lso")
        .await
        .json();
    assert_eq!(lso["remedies"][0]["request"], "DELETE /api/v1/faults/1");
    assert_eq!(
        client.post(path, r#"{"kind":"boom"}"#).await.json()["status"],
        400
    );
    assert_eq!(
        client.get(path).await.json()["faults"][0]["kind"],
        "hold-markers"
    );
    let release = async |number: u64| {
        let request = Request::delete(format!("{path}/{number}"));
        client
            .send(request.body(Body::empty()).unwrap())
            .await
            .status
    };
    assert_eq!(release(1).await, 204);
    assert_eq!(release(1).await, 404);
    assert_eq!(client.get(path).await.json()["faults"], json!([]));
}

#[tokio::test]
async fn an_abort_never_hits_the_next_transaction() {
    let client = TestClient::new(FakeBroker {
        begins_next_txn: true,
        ..FakeBroker::new()
    });
    let one = client.get("/api/v1/transactions/open").await.json();
    let request = Request::post("/api/v1/transactions/open/abort")
        .header("if-match", one["etag"].as_str().unwrap())
        .header("content-type", "application/json");
    let body = Body::from(r#"{"reason":"x"}"#);
    let response = client.send(request.body(body).unwrap()).await.json();
    assert_eq!(response["status"], 412, "{response:#}");
    let next = client.get("/api/v1/transactions/open").await.json();
    let actual = (&next["state"], &next["txnSeq"]);
    assert_eq!(actual, (&json!("Ongoing"), &json!(2)));
    let entry = &audit(&client).await[0];
    assert_eq!(entry["status"], 412);
}

/// Sends a request and cancels it once its action has begun. Returns the audit log.
#[allow(clippy::disallowed_methods, reason = "a caller")]
async fn cancel_in_flight(path: &'static str) -> Vec<Value> {
    let pause = Arc::new(Pause::default());
    let client = TestClient::new(FakeBroker {
        pause: Some(Arc::clone(&pause)),
        ..FakeBroker::new()
    });
    let caller = client.clone();
    let caller = tokio::spawn(async move { caller.post(path, r#"{"reason":"why"}"#).await });
    pause.begun.notified().await;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    assert!(audit(&client).await.is_empty());
    pause.resume.notify_one();
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(5));
    for _ in 0..12_000 {
        let entries = audit(&client).await;
        if !entries.is_empty() {
            return entries;
        }
        pace.tick().await;
    }
    panic!("nothing is audited");
}

#[tokio::test]
async fn action_completes_and_is_audited_after_client_disconnects() {
    let entries = cancel_in_flight("/api/v1/transactions/open/abort").await;
    let fields = ["action", "target", "reason", "outcome", "after"];
    let shown = fields.map(|field| entries[0][field].clone());
    let expected = ["abort", "open", "why", "aborted", "CompleteAbort"];
    assert_eq!(shown, expected.map(Value::from));
    let entries = cancel_in_flight("/api/v1/reaper/run").await;
    let shown = ["action", "reason", "outcome"].map(|field| entries[0][field].clone());
    let outcome = "1 completed, 1 unfinished, 3 left for the next pass";
    let expected = ["reaper-run", "why", outcome];
    assert_eq!(shown, expected.map(Value::from));
}

#[tokio::test]
async fn audit_log_is_paginated() {
    let client = TestClient::new(FakeBroker::new());
    for _ in 0..5 {
        client.post("/api/v1/reaper/run", "").await;
    }
    let mut path = "/api/v1/audit?page_size=2".to_owned();
    let mut seen = Vec::new();
    loop {
        let response = client.get(&path).await;
        let entries = response.json()["entries"].as_array().unwrap().clone();
        seen.extend(entries.iter().map(|entry| entry["seq"].as_u64().unwrap()));
        match response.next_page() {
            Some(next) => path = next,
            None => break,
        }
    }
    assert_eq!(seen, [5, 4, 3, 2, 1]);
}
