use std::sync::Arc;
use std::sync::atomic::Ordering;

use coordinator::machine::txn::{PendingWork, TxnState};
use coordinator::service::txns::{SlotGap, SlotState};
use coordinator::volume::format::HistoryLine;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::fake_broker::{FakeBroker, HOSTILE, NOW, TestClient, entry, ongoing, pid};

fn ids(list: &Value) -> Vec<&str> {
    let list = list["transactions"].as_array().unwrap().iter();
    list.map(|one| one["transactionalId"].as_str().unwrap())
        .collect()
}

pub(super) fn path_of(id: &str) -> String {
    let id = utf8_percent_encode(id, NON_ALPHANUMERIC);
    format!("/api/v1/transactions/{id}")
}

#[tokio::test]
async fn filters_are_combined_and_invalid_ones_are_rejected() {
    let client = TestClient::new(FakeBroker::new());
    let everything = [HOSTILE, "done", "open", "prepared"];
    for (query, expected) in [
        ("", &everything[..]),
        ("sort=-age", &[HOSTILE, "open", "prepared", "done"]),
        ("state=Ongoing", &[HOSTILE, "open"]),
        (
            "state=Ongoing&state=PrepareCommit",
            &[HOSTILE, "open", "prepared"],
        ),
        ("state=Ongoing&id_prefix=o", &["open"]),
        ("id_contains=%3Cscript%3E", &[HOSTILE]),
        ("producer_id=1099511627777", &["open"]),
        ("topic=orders&partition=2", &[HOSTILE]),
        ("topic=orders", &[HOSTILE, "open", "prepared"]),
        ("topic=none", &[]),
        ("id_pattern=open&state=Ongoing", &["open"]),
        ("id_pattern=", &everything),
        ("coordinator=0&state=Empty", &[]),
        ("coordinator=1", &[]),
        // The bound is exclusive, ids without a start time match, and a negative value disables it.
        ("min_age_ms=50000", &[HOSTILE, "done"]),
        ("min_age_ms=49999", &[HOSTILE, "done", "open"]),
        ("min_age_ms=-1", &everything),
        ("overdue=true", &[HOSTILE]),
    ] {
        let response = client.get(&format!("/api/v1/transactions?{query}")).await;
        assert_eq!(response.status, 200, "{query}: {}", response.text);
        let list = response.json();
        assert_eq!(ids(&list), expected, "{query}");
        assert_eq!(list["matched"], expected.len(), "{query}");
        assert_eq!(list["source"], "owner");
        assert_eq!(list["asOf"], "2026-09-21T14:14:20.000Z");
        assert_eq!(response.headers["cache-control"], "no-store");
    }
    for (query, name) in [
        ("state=ongoing", "state"),
        ("states=Ongoing", "states"),
        ("partition=1", "partition"),
        ("sort=state", "sort"),
        ("id_pattern=(", "id_pattern"),
        ("page_size=0", "page_size"),
        ("min_age_ms=1s", "min_age_ms"),
        ("producer_id=x", "producer_id"),
        ("producer_id=-1", "producer_id"),
        ("topic=orders&partition=-1", "partition"),
        ("coordinator=-1", "coordinator"),
        ("id_prefix=%ff", "id_prefix"),
    ] {
        let response = client.get(&format!("/api/v1/transactions?{query}")).await;
        assert_eq!(response.status, 400, "{query}");
        assert_eq!(response.json()["invalidParams"][0]["name"], name, "{query}");
    }
}

/// A broker with 10,000 transactional ids, half of which have an open transaction.
fn broker_with_many_ids() -> FakeBroker {
    let broker = FakeBroker::default();
    for n in 0..10_000 {
        let state = if n % 2 == 0 {
            TxnState::Ongoing
        } else {
            TxnState::Empty
        };
        let mut entry = entry(n, state);
        entry.start_ms = (n % 2 == 0).then_some(NOW - n % 100);
        let id = format!("tx {n}/\u{1f980}").into();
        broker.ids.lock().insert(id, entry);
    }
    broker
}

#[tokio::test]
async fn following_next_links_returns_every_id_once() {
    let client = TestClient::new(broker_with_many_ids());
    for (query, count, pages) in [
        ("page_size=1000&sort=id", 10_000, 10),
        ("page_size=999&sort=-age", 10_000, 11),
        ("page_size=1000&state=Ongoing&sort=-age", 5_000, 5),
        ("page_size=1000&id_prefix=tx%201", 1_111, 2),
    ] {
        let mut next = Some(format!("/api/v1/transactions?{query}"));
        let (mut seen, mut requests) = (Vec::new(), 0);
        while let Some(path) = next {
            let response = client.get(&path).await;
            let list = response.json();
            assert_eq!(list["matched"], count, "{path}");
            seen.extend(ids(&list).into_iter().map(str::to_owned));
            next = response.next_page();
            assert_eq!(next.is_some(), list.get("nextPageToken").is_some());
            requests += 1;
        }
        let (first, last) = (seen[0].clone(), seen[count - 1].clone());
        if query.contains("sort=-age") {
            // The oldest transaction comes first, and ties are ordered by id.
            assert_eq!(first, "tx 1098/\u{1f980}");
        } else {
            assert!(seen.is_sorted(), "{first} {last}");
        }
        seen.sort();
        seen.dedup();
        assert_eq!((seen.len(), requests), (count, pages), "{query}");
    }
    let list = client.get("/api/v1/transactions?page_size=1").await.json();
    assert_eq!(list["byState"], json!({"Empty": 5_000, "Ongoing": 5_000}));
    // A page token from another sort order is rejected.
    let token = list["nextPageToken"].as_str().unwrap();
    let other = format!("/api/v1/transactions?sort=-age&page_token={token}");
    assert_eq!(client.get(&other).await.status, 400);
}

#[tokio::test]
async fn transaction_detail_shows_state_and_next_step() {
    let client = TestClient::new(FakeBroker::new());
    let response = client.get("/api/v1/transactions/open").await;
    let one = response.json();
    assert_eq!(response.headers["etag"].to_str().unwrap(), one["etag"]);
    assert_eq!(one["state"], "Ongoing");
    assert_eq!(one["producerId"], pid(1));
    assert_eq!(one["ageMs"], 50_000);
    assert_eq!(one["deadlineMs"], NOW + 10_000);
    assert_eq!(one["next"]["action"], "abort-by-timeout");
    assert_eq!(one["next"]["atMs"], NOW + 10_000);
    assert_eq!(one["client"]["software"], "librdkafka 2");
    let partition_state = &one["partitionStates"][0];
    assert_eq!(partition_state["holdsLastStableOffset"], true);
    assert_eq!(
        (
            &partition_state["firstOffset"],
            &partition_state["highWatermark"]
        ),
        (&json!(0), &json!(6))
    );
    let prepared = client.get("/api/v1/transactions/prepared").await.json();
    assert_eq!(prepared["next"]["action"], "write-markers");
    // An id with special characters is returned unchanged.
    let hostile = client.get(&path_of(HOSTILE)).await.json();
    assert_eq!(hostile["transactionalId"], HOSTILE);
    for unknown in [path_of("nobody"), path_of("open/abort"), path_of("..%2f")] {
        assert_eq!(client.get(&unknown).await.status, 404, "{unknown}");
    }
    assert_eq!(
        client.get("/api/v1/transactions/%ff").await.json()["status"],
        400
    );
    assert_eq!(
        client.get("/api/v1/transactions/open?x=1").await.json()["status"],
        400
    );
}

#[tokio::test]
async fn corrupt_slot_is_reported_as_missing() {
    let gap = SlotGap {
        slot: 7,
        state: SlotState::Damaged,
    };
    let client = TestClient::new(FakeBroker {
        gaps: vec![gap],
        ..FakeBroker::new()
    });
    let list = client.get("/api/v1/transactions").await.json();
    assert_eq!(
        list["missingSlots"],
        json!([{"slot": 7, "state": "damaged"}])
    );
    let response = client.get("/api/v1/transactions/damaged").await;
    let problem = response.json();
    assert_eq!(response.status, 503);
    assert_eq!(response.headers["retry-after"], "1");
    assert_eq!(problem["kafkaErrorCode"], 15);
    assert_eq!(problem["kafkaErrorName"], "COORDINATOR_NOT_AVAILABLE");
    assert!(problem["detail"].as_str().unwrap().contains("slot 7"));
    // An open transaction that no coordinator knows may belong to the corrupt slot.
    let lso = client
        .get("/api/v1/topics/orders/partitions/3/lso")
        .await
        .json();
    assert_eq!(lso["holder"]["standing"], "unknown");
    assert_eq!(lso["missingSlots"][0]["slot"], 7);
}

#[tokio::test]
async fn the_last_stable_offset_is_explained() {
    let client = TestClient::new(FakeBroker::new());
    let get_lso = async |partition: i32| {
        let path = format!("/api/v1/topics/orders/partitions/{partition}/lso");
        client.get(&path).await.json()
    };
    let open = get_lso(0).await;
    assert_eq!(
        (&open["lastStableOffset"], &open["heldBack"]),
        (&json!(0), &json!(6))
    );
    assert_eq!(open["holder"]["transactionalId"], "open");
    assert_eq!(open["holder"]["standing"], "ongoing");
    assert_eq!(open["holder"]["startMs"], NOW - 50_000);
    assert_eq!(open["holder"]["client"]["address"], "10.0.0.7:52114");
    assert_eq!(open["openTransactions"][1]["standing"], "hanging");
    assert_eq!(
        open["summary"],
        "6 offsets are held back by an open transaction of \"open\" (producer 1099511627777). It \
         started 50 s ago at offset 0. The transaction times out in 10 s unless its producer ends \
         it."
    );
    assert_eq!(
        open["remedies"][1]["request"],
        "POST /api/v1/transactions/open/abort?strict=true"
    );
    let deciding = get_lso(1).await;
    assert_eq!(deciding["holder"]["standing"], "deciding");
    assert_eq!(
        deciding["remedies"][0]["request"],
        "POST /api/v1/reconcile/run"
    );
    let hostile = get_lso(2).await;
    let remedy = &hostile["remedies"][1];
    assert_eq!(
        remedy["request"],
        format!("POST {}/abort?strict=true", path_of_segment(HOSTILE))
    );
    assert!(!remedy["command"].as_str().unwrap().contains(HOSTILE));
    let hanging = get_lso(3).await;
    assert_eq!(hanging["holder"]["standing"], "hanging");
    assert_eq!(hanging["holder"]["next"]["action"], "nothing");
    assert_eq!(
        hanging["remedies"][0]["command"],
        "fencepost txn -b 127.0.0.1:9092 abort --topic orders --partition 3 --start-offset 0 \
         --strict"
    );
    let quiet = get_lso(4).await;
    assert_eq!((&quiet["heldBack"], quiet.get("holder")), (&json!(0), None));
    for (path, status) in [
        ("/api/v1/topics/orders/partitions/9/lso", 404),
        ("/api/v1/topics/orders/partitions/-1/lso", 404),
        ("/api/v1/topics/orders/partitions/x/lso", 400),
        ("/api/v1/topics/..%2F..%2Fetc/partitions/0/lso", 404),
        ("/api/v1/topics/damaged/partitions/0/lso", 503),
        ("/api/v1/topics/offline/partitions/0/producers", 503),
    ] {
        assert_eq!(client.get(path).await.json()["status"], status, "{path}");
    }
}

#[tokio::test]
async fn completion_failure_is_shown_in_detail_list_and_lso() {
    let client = TestClient::new(FakeBroker {
        why_stuck: Some("the offsets of group \"g\": it is damaged".into()),
        ..FakeBroker::new()
    });
    let text = "Failed to complete the transaction: the offsets of group \"g\": it is damaged. \
                Every reconcile pass retries failed writes.";
    let one = client.get("/api/v1/transactions/prepared").await.json();
    let list = "/api/v1/transactions?id_prefix=prepared";
    let list = client.get(list).await.json();
    let lso = "/api/v1/topics/orders/partitions/1/lso";
    let lso = client.get(lso).await.json();
    for shown in [&one, &list["transactions"][0], &lso["holder"]] {
        assert_eq!(shown["next"]["action"], "write-markers", "{shown}");
        assert_eq!(shown["next"]["text"], text);
    }
    // The failure is not reported for an ongoing transaction.
    let open = client.get("/api/v1/transactions/open").await.json();
    assert_eq!(open["next"]["action"], "abort-by-timeout");
}

#[tokio::test]
async fn age_is_zero_after_the_clock_steps_back() {
    let broker = FakeBroker::new();
    let later = ongoing(1, "orders", 0, -5_000);
    broker.ids.lock().insert("open".into(), later);
    let client = TestClient::new(broker);
    let one = client.get("/api/v1/transactions/open").await.json();
    assert_eq!(
        (&one["startMs"], &one["ageMs"]),
        (&json!(NOW + 5_000), &json!(0))
    );
    let lso = "/api/v1/topics/orders/partitions/0/lso";
    let lso = client.get(lso).await.json();
    assert_eq!(lso["holder"]["ageMs"], 0);
}

/// The characters that the API percent-encodes: all but the unreserved ones.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

fn path_of_segment(id: &str) -> String {
    format!("/api/v1/transactions/{}", utf8_percent_encode(id, RESERVED))
}

#[tokio::test]
async fn producers_show_their_windows() {
    let client = TestClient::new(FakeBroker::new());
    let path = "/api/v1/topics/orders/partitions/0/producers";
    let all = client.get(path).await.json();
    assert_eq!(all["matched"], 2);
    let one = client
        .get(&format!("{path}?producer_id={}", pid(9)))
        .await
        .json();
    let producer = &one["producers"][0];
    assert_eq!(
        producer["window"],
        json!([{"firstSequence": 0, "lastSequence": 2, "baseOffset": 3, "lastOffset": 5,
                "timestampMs": NOW - 50_000}])
    );
    assert_eq!(producer["currentTxnStartOffset"], 3);
    assert!(producer.get("expiresMs").is_none());
    let first = client
        .get(&format!("{path}?page_size=1&open=true"))
        .await
        .json();
    let token = first["nextPageToken"].as_str().unwrap();
    let second = client
        .get(&format!("{path}?page_size=1&open=true&page_token={token}"))
        .await;
    assert_eq!(second.json()["producers"][0]["producerId"], pid(9));
}

#[tokio::test]
async fn shared_files_and_their_read_errors_are_listed() {
    let client = TestClient::new(FakeBroker::new());
    let fences = client.get("/api/v1/fences?producer_id=7").await.json();
    assert_eq!(fences["source"], "file");
    assert_eq!(
        fences["brokers"][0]["fences"],
        json!([{"producerId": 7, "producerEpoch": 3, "seenMs": 5}])
    );
    assert_eq!(fences["brokers"][0]["count"], 2);
    assert_eq!(fences["brokers"][1]["error"], "torn");
    let queue = client.get("/api/v1/marker-queue?broker=1").await.json();
    let counts = (&queue["waiting"], &queue["confirmed"], &queue["notShown"]);
    assert_eq!(counts, (&json!(1), &json!(1), &json!(5)));
    assert_eq!(queue["entries"][0]["ageMs"], 3_000);
    assert_eq!(queue["entries"][1]["txnSeq"], 3);
    let none = client.get("/api/v1/marker-queue?broker=2").await.json();
    assert_eq!(none["entries"], json!([]));
    let blocks = client.get("/api/v1/producer-ids").await.json();
    assert_eq!(blocks["brokers"][0]["nextProducerId"], pid(3_000));
}

#[tokio::test]
async fn group_offsets_include_staged_offsets() {
    let client = TestClient::new(FakeBroker::new());
    let group = client.get("/api/v1/groups/g%2F1/offsets").await.json();
    assert_eq!(group["group"], "g/1");
    let offset = &group["offsets"][0];
    assert_eq!(
        (&offset["offset"], &offset["pending"]),
        (&json!(1), &json!(true))
    );
    assert_eq!(
        (&offset["lag"], &offset["lagToLastStable"]),
        (&json!(5), &json!(0))
    );
    let pending = &group["pending"][0];
    assert_eq!(pending["transactionalId"], "open");
    assert_eq!(pending["offsets"][0]["offset"], 3);
    assert_eq!(
        client.get("/api/v1/groups/none/offsets").await.json()["status"],
        404
    );
    assert_eq!(
        client.get("/api/v1/groups/loading/offsets").await.json()["status"],
        503
    );
}

#[tokio::test]
async fn history_shows_its_gaps() {
    let line = |ts: i64, seq: u64, from, to, cause: &str| {
        let text = json!({"ts": ts, "transactionalId": HOSTILE, "pid": 7, "epoch": 1,
            "txnSeq": seq, "from": from, "to": to, "cause": cause});
        serde_json::from_value::<HistoryLine>(text).unwrap()
    };
    let lines = vec![
        line(1, 0, "Empty", "Empty", "client"),
        line(2, 1, "Empty", "Ongoing", "client"),
        line(3, 1, "Ongoing", "PrepareAbort", "reaper"),
        line(4, 1, "PrepareAbort", "CompleteAbort", "finished"),
        // A restart repeated the transition, so this line is dropped.
        line(5, 1, "PrepareAbort", "CompleteAbort", "finished"),
        line(6, 3, "Ongoing", "PrepareCommit", "client"),
        line(7, 3, "PrepareCommit", "CompleteCommit", "finished"),
        // Each line is a separate producer session, so the identical ones are kept.
        line(8, 3, "CompleteCommit", "Empty", "client"),
        line(9, 3, "Empty", "Empty", "client"),
        line(10, 3, "Empty", "Empty", "client"),
    ];
    let client = TestClient::new(FakeBroker {
        lines,
        ..FakeBroker::new()
    });
    let path = format!("{}/history", path_of(HOSTILE));
    let history = client.get(&path).await.json();
    let shown = history["transitions"].as_array().unwrap();
    let gaps: Vec<_> = shown.iter().map(|one| one["gapBefore"] == true).collect();
    assert_eq!(gaps, [1, 2, 3, 4, 6, 7, 8, 9, 10].map(|at| at == 6));
    let times: Vec<_> = shown.iter().map(|one| &one["atMs"]).collect();
    assert_eq!(times, [1_i64, 2, 3, 4, 6, 7, 8, 9, 10]);
    assert_eq!(shown[2]["cause"], "reaper");
    assert_eq!(
        (&history["unreadable"], &history["lost"]),
        (&json!(1), &json!(2))
    );
    // Page backwards until `since`.
    let mut next = Some(format!("{path}?since=2&limit=2"));
    let mut pages: Vec<Vec<i64>> = Vec::new();
    while let Some(path) = next {
        let response = client.get(&path).await;
        let page = response.json();
        let shown = page["transitions"].as_array().unwrap().iter();
        pages.push(shown.map(|one| one["atMs"].as_i64().unwrap()).collect());
        next = response.next_page();
        assert_eq!(page["truncated"], next.is_some());
    }
    assert_eq!(pages, [vec![9, 10], vec![7, 8], vec![4, 6], vec![2, 3]]);
    // An existing id without history has an empty list; an unknown id gets 404.
    let open = client.get("/api/v1/transactions/open/history").await.json();
    assert_eq!(open["transitions"], json!([]));
    let none = client.get("/api/v1/transactions/none/history").await;
    assert_eq!(none.json()["status"], 404);
}

#[tokio::test]
async fn transaction_that_ends_during_the_check_is_not_hanging() {
    let client = TestClient::new(FakeBroker {
        commits_on_visit: Some("open".into()),
        ..FakeBroker::new()
    });
    let lso = client
        .get("/api/v1/topics/orders/partitions/0/lso")
        .await
        .json();
    // Only producer 9, whose records follow the committed transaction, is hanging.
    let open = lso["openTransactions"].as_array().unwrap();
    let standing = open
        .iter()
        .map(|one| (one["producerId"].as_i64().unwrap(), one["standing"].clone()));
    assert_eq!(
        standing.collect::<Vec<_>>(),
        [(pid(9), json!("hanging"))],
        "{lso:#}"
    );
    assert_eq!(lso["lastStableOffset"], 3);
    assert_eq!(lso["openCount"], 1);
}

#[tokio::test]
async fn pending_markers_are_shown_with_their_partitions_and_groups() {
    let mut complete = entry(3, TxnState::CompleteCommit);
    let pending = coordinator::machine::txn::PendingDecision {
        txn_seq: 1,
        producer_id: complete.pid,
        record_epoch: complete.epoch,
        marker_epoch: complete.epoch,
        commit: true,
        entries: [(
            store_adapter::ids::BrokerId(1),
            PendingWork {
                partitions: [(Arc::from("orders"), [1, 7].into())].into(),
                groups: [Arc::from("g/1"), Arc::from("loading")].into(),
                ..PendingWork::default()
            },
        )]
        .into(),
    };
    // The slot has already moved on to a new producer id.
    complete.pid = entry(8, TxnState::Empty).pid;
    complete.owed = vec![pending];
    let broker = FakeBroker::new();
    broker.ids.lock().insert("owed".into(), complete);
    let client = TestClient::new(broker);
    let one = client.get("/api/v1/transactions/owed").await.json();
    assert_eq!(
        (&one["state"], &one["slotState"], &one["producerId"]),
        (
            &json!("PrepareCommit"),
            &json!("CompleteCommit"),
            &json!(pid(3))
        )
    );
    let partition_state = &one["partitionStates"][0];
    assert_eq!(
        (
            &partition_state["partition"],
            &partition_state["open"],
            &partition_state["holdsLastStableOffset"]
        ),
        (&json!(1), &json!(true), &json!(true))
    );
    assert_eq!(one["partitionsMissing"][0]["partition"], 7);
    assert_eq!(one["staged"][0], json!({"group": "g/1", "offsets": 0}));
    let staged = &one["staged"][1];
    assert_eq!(staged["group"], "loading");
    assert!(staged.get("offsets").is_none() && staged["reason"].is_string());
    // The filter matches the reported producer id, not the slot's.
    let path = format!("/api/v1/transactions?producer_id={}", pid(3));
    let list = client.get(&path).await.json();
    assert_eq!(ids(&list), ["owed", "prepared"]);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "a caller")]
async fn slow_query_does_not_block_probes() {
    for path in [
        "/",
        "/api/v1/transactions",
        "/api/v1/topics/orders/partitions/0/lso",
    ] {
        let broker = Arc::new(FakeBroker::new());
        let (gate, client) = (Arc::clone(&broker.gate), TestClient::shared(&broker));
        gate.close();
        let caller = client.clone();
        let caller = tokio::spawn(async move { caller.get(path).await.status });
        gate.waiting.notified().await;
        assert_eq!(client.get("/livez").await.status, 200);
        assert!(!gate.timed_out.load(Ordering::SeqCst), "{path} was first");
        gate.open();
        assert_eq!(caller.await.unwrap(), 200);
    }
}

#[tokio::test]
async fn marker_queue_and_fences_are_paginated() {
    let client = TestClient::new(FakeBroker::new());
    for (path, lists, count) in [
        ("/api/v1/marker-queue", "/entries", 2),
        ("/api/v1/fences", "/brokers/0/fences", 2),
    ] {
        let mut next = Some(format!("{path}?page_size=1"));
        let mut seen = Vec::new();
        while let Some(path) = next {
            let response = client.get(&path).await;
            let page = response.json();
            let list = page.pointer(lists).unwrap().as_array().unwrap();
            assert_eq!(list.len(), 1, "{page:#}");
            seen.extend(list.iter().cloned());
            next = response.next_page();
        }
        seen.dedup();
        assert_eq!(seen.len(), count, "{path}");
    }
}
