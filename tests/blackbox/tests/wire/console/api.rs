//! Records, findings, topics, groups, configuration and metrics.

use blackbox::http;
use blackbox::migration::{Log, expect, expect_text, spec};
use blackbox::raw::batch::{BatchSpec, Codec, Record};
use blackbox::raw::ops;
use serde_json::json;

use super::{Console, UNVERIFIED, pluck};
use crate::txn_apis;

const RECORDS: &str = "topics/t/partitions/0/records";

#[tokio::test]
async fn records_are_labelled_also_beyond_the_last_stable_offset() {
    let mut site = Console::start(&[]).await;
    let first = site.open_txn("first", "a=0").await;
    let next = site.end("first", first, false).await;
    site.write("first", next, 0, "a=2").await;
    site.end("first", next, true).await;
    site.open_txn("open", "b=4 b=5").await;
    for (id, commit) in [("late-commit", true), ("late-abort", false)] {
        let session = site.open_txn(id, "c=late").await;
        site.end(id, session, commit).await;
    }
    site.gateway.command("produce t -p 0", "plain\n").unwrap();
    let labels = "aborted marker committed marker open open committed marker aborted marker \
                  committed";
    let labels = json!(labels.split(' ').collect::<Vec<_>>());
    let all = site.json(RECORDS);
    assert_eq!(pluck(&all["records"], "status"), labels);
    assert_eq!(
        [1, 3].map(|n| &all["records"][n]["marker"]),
        ["abort", "commit"]
    );
    assert_eq!(all["records"][10]["transactional"], false);

    let page = site.json(&format!("{RECORDS}?offset=5&limit=2"));
    assert_eq!(pluck(&page["records"], "offset"), json!([5, 6]));
    assert_eq!(page["records"][0]["contents"]["value"]["text"], "5");
    assert_eq!(
        (&page["records"][0]["sequence"], &page["nextOffset"]),
        (&json!(1), &json!(7))
    );
    let committed = site.json(&format!("{RECORDS}?isolation=read_committed&limit=1"));
    assert_eq!(pluck(&committed["records"], "offset"), json!([2]));
    assert!(committed["nextOffset"].is_null());
    assert_eq!(
        site.json(&format!("{RECORDS}?offset=99"))["records"],
        json!([])
    );
    let aborted = site.json("topics/t/partitions/0/aborted");
    assert_eq!(pluck(&aborted["aborted"], "firstOffset"), json!([0, 8]));
    assert_eq!(
        site.json("topics/t/partitions/0/aborted?from=2&to=9")["matched"],
        1
    );
    for wrong in ["limit=0", "limit=501", "offset=-1", "isolation=x"] {
        assert_eq!(
            site.get(&format!("/api/v1/{RECORDS}?{wrong}")).status,
            400,
            "{wrong}"
        );
    }

    site.gateway.process().kill().unwrap();
    site.gateway.restart().unwrap();
    site.admin = site.gateway.admin_address();
    assert_eq!(pluck(&site.json(RECORDS)["records"], "status"), labels);
}

#[tokio::test]
async fn large_and_binary_records_are_truncated_and_can_be_hidden() {
    let secrets = [
        "ssl.key.password=hunter2",
        "hunter3=",
        "admin.record.contents.enable=false",
    ];
    for settings in [&secrets[..2], &secrets] {
        let mut site = Console::start(settings).await;
        let batch = BatchSpec {
            records: vec![
                Record::value(vec![b'x'; 5_000_000]),
                Record::value(&b"\xff\0"[..]),
            ],
            ..spec("a=b")
        };
        let batch = Codec::Zstd.compress(&batch.build()).unwrap();
        assert_eq!(
            ops::produce(&mut site.client, "t", 0, batch)
                .await
                .unwrap()
                .error_code,
            0
        );
        let (list, page) = (
            site.json(RECORDS),
            site.get("/ui/topics/t/partitions/0").body,
        );
        let is_hidden = settings.len() == 3;
        assert_eq!(list["contentsHidden"], is_hidden);
        assert_eq!(page.contains("xxx"), !is_hidden);
        let [large, binary] = [0, 1].map(|n| &list["records"][n]["contents"]["value"]);
        if is_hidden {
            assert_eq!(pluck(&list["records"], "contents"), json!([null, null]));
        } else {
            let text = "x".repeat(1024);
            assert_eq!(
                *large,
                json!({"size": 5_000_000, "truncated": true, "text": text})
            );
            assert_eq!(binary["base64"], "/wA=");
        }
        for path in ["/api/v1/config", "/ui/config"] {
            let text = site.get(path).body;
            assert!(
                text.contains("ssl.key.password") && !text.contains("hunter"),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn finding_names_the_blocked_groups_and_offsets() {
    let mut site = Console::start(&[]).await;
    site.gateway.command("produce t -p 0", "0\n1\n").unwrap();
    let session = site.open_txn("stuck", "a=2").await;
    site.write("stuck", session, 1, "a=0 a=1").await;
    site.stage("stuck", session, "source").await;
    site.gateway.command("produce t -p 0", "3\n4\n").unwrap();
    for (group, offset) in [("waiting", 2), ("uncommitted", 5)] {
        site.commit(group, offset).await;
    }
    let only_offsets = txn_apis::new_session(&mut site.client, "offsets").await;
    site.stage("offsets", only_offsets, "other").await;

    assert_eq!(site.json("stuck?min_age_ms=600000")["findings"], json!([]));
    assert_eq!(site.json("hanging")["findings"], json!([]));
    let found = site.json("stuck?min_age_ms=0")["findings"].take();
    assert_eq!(
        pluck(&found, "transactionalId"),
        json!(["stuck", "offsets"])
    );
    assert_eq!(pluck(&found, "heldBack"), json!([5, 0]));
    assert_eq!(pluck(&found[0]["partitions"], "firstOffset"), json!([2, 0]));
    assert_eq!(
        pluck(&found[0]["groups"], "group"),
        json!(["source", "waiting", "uncommitted"])
    );
    assert_eq!(pluck(&found[0]["groups"], "heldBack"), json!([0, 3, 0]));
    assert_eq!(pluck(&found[1]["groups"], "staged"), json!([true]));

    let topic = site.json("topics/t");
    assert_eq!(
        (&topic["offsets"], &topic["heldBack"]),
        (&json!(7), &json!(5))
    );
    assert_eq!(
        pluck(&topic["partitions"], "lastStableOffset"),
        json!([2, 0])
    );
    assert_eq!(pluck(&site.json("topics")["topics"], "name"), json!(["t"]));
    let groups = site.json("groups?topic=t")["groups"].take();
    assert_eq!(pluck(&groups, "group"), json!(["uncommitted", "waiting"]));
    assert_eq!(pluck(&groups, "lag"), json!([0, 3]));
    assert_eq!(pluck(&groups, "lagToLastStable"), json!([0, 0]));

    let explain = format!("txn explain --admin {}", site.admin);
    let parts = [
        "5 offsets on 2 partitions",
        "group waiting: 3 held back",
        "abort --topic t --partition 0 --start-offset 2",
    ];
    expect_text(1, &format!("{explain} --transactional-id stuck"), &parts);
    expect_text(
        1,
        &format!("{explain} --topic t --partition 1"),
        &["2 offsets on 1 partition"],
    );
    let staged = site.json("stuck?min_age_ms=0&topic=t&partition=1")["findings"].take();
    assert_eq!(
        pluck(&staged, "transactionalId"),
        json!(["stuck", "offsets"])
    );
    let others = site.json("stuck?min_age_ms=0&topic=t&partition=0")["findings"].take();
    assert_eq!(pluck(&others, "transactionalId"), json!(["stuck"]));
    expect_text(1, &format!("{explain} --topic typo"), &["does not exist"]);
    site.end("stuck", session, true).await;
    expect_text(
        0,
        &format!("{explain} --transactional-id stuck"),
        &["blocks no consumer"],
    );
    let history = format!(
        "txn history --transactional-id stuck --admin {}",
        site.admin
    );
    assert!(expect(0, &history).contains("The producer asked to commit."));
}

#[tokio::test]
async fn a_remedy_aborts_only_the_transaction_of_its_finding() {
    let mut site = Console::start(&[]).await;
    let session = site.open_txn("x", "a=0 a=1 a=2").await;
    let trim = "topic delete-records t -p 0 --before 2 --allow-unstable";
    site.gateway.command(trim, "").unwrap();
    let find = |site: &Console| site.json("stuck?min_age_ms=0")["findings"][0].take();
    let stale = find(&site);
    assert_eq!(stale["heldBack"], 1);
    let states = site.json("transactions/x")["partitionStates"].take();
    assert_eq!(pluck(&states, "holdsLastStableOffset"), json!([true]));
    let next = site.end("x", session, true).await;
    site.write("x", next, 0, "a=4").await;
    let abort = |finding: &serde_json::Value, code| {
        let command = finding["remedies"][1]["command"].as_str().unwrap();
        let command = command.trim_start_matches("fencepost ");
        expect(code, &format!("{command} --admin {}", site.admin));
    };
    abort(&stale, 1);
    let (path, body) = (
        "/api/v1/transactions/x/abort",
        &stale["remedies"][1]["body"],
    );
    let response = http::call(&site.admin, "POST", path, body.as_str(), &[]);
    assert_eq!(response.unwrap().status, 412);
    assert_eq!(site.json("transactions/x")["state"], "Ongoing");
    abort(&find(&site), 0);
    assert_eq!(site.json(RECORDS)["records"][2]["status"], "aborted");
}

#[tokio::test]
async fn the_timeline_has_the_first_write_and_marker_of_each_lane() {
    let mut site = Console::start(&[]).await;
    let session = site.open_txn("x", "a=0 a=1").await;
    site.stage("x", session, "g").await;
    let open = site.json("transactions/x/timeline");
    assert_eq!(pluck(&open["lanes"], "name"), json!(["t", "g"]));
    assert_eq!(pluck(&open["lanes"], "markerMs"), json!([null, null]));
    assert_eq!(
        site.json("transactions/x")["staged"][0]["pending"][0]["offset"],
        1
    );
    let next = site.end("x", session, true).await;
    site.write("x", next, 0, "a=3").await;

    let done = site.json("transactions/x/timeline?txn_seq=1");
    assert_eq!(
        (&done["active"], &done["commit"]),
        (&json!(false), &json!(true))
    );
    assert_eq!(pluck(&done["lanes"], "firstOffset"), json!([0, null]));
    assert_eq!(pluck(&done["lanes"], "markerOffset"), json!([2, null]));
    for lane in done["lanes"].as_array().unwrap() {
        let times = [&done["startMs"], &lane["firstWriteMs"], &done["decisionMs"]];
        let times = times
            .into_iter()
            .chain([&lane["markerMs"], &done["completeMs"]]);
        assert!(times.map(|it| it.as_i64().unwrap()).is_sorted(), "{done}");
    }
    assert_eq!(
        pluck(
            &site.json("transactions/x/timeline")["lanes"],
            "firstOffset"
        ),
        json!([3])
    );
    assert_eq!(
        site.get("/api/v1/transactions/x/timeline?txn_seq=9").status,
        404
    );
}

#[tokio::test]
async fn only_a_hanging_transaction_can_be_aborted_on_its_partition() {
    let mut site = Console::start(&[UNVERIFIED]).await;
    let live = site.open_txn("live", "a=0").await;
    let late = txn_apis::new_session(&mut site.client, "late").await;
    site.write_with_version(11, "late", late, (0, "a=1")).await;
    Log::default()
        .txn(7, "a=0")
        .create(&site.gateway.address(), "mirror", "")
        .await;
    assert_eq!(
        pluck(&site.json("topics")["topics"], "mirror"),
        json!([true, false])
    );
    assert!(
        site.get("/ui/topics/mirror/partitions/0")
            .body
            .contains("This is a mirror topic.")
    );

    let found = site.json("stuck?min_age_ms=0&topic=mirror")["findings"].take();
    assert_eq!(pluck(&found, "cause"), json!(["mirrored"]));
    let found = site.json("hanging")["findings"].take();
    assert_eq!(pluck(&found, "producerId"), json!([late.0]));
    assert!(
        site.get("/metrics")
            .body
            .contains("\nfencepost_transactions_hanging 1\n")
    );
    let abort = |topic: &str, pid: i64, offset: i64| {
        let path = format!("/api/v1/topics/{topic}/partitions/0/producers/{pid}/abort");
        let body = json!({"startOffset": offset, "reason": "test"}).to_string();
        http::call(&site.admin, "POST", &path, Some(&body), &[])
            .unwrap()
            .status
    };
    let mirrored = site.json("topics/mirror/partitions/0/lso")["holder"]["producerId"].as_i64();
    assert_eq!(abort("mirror", mirrored.unwrap(), 0), 409);
    assert_eq!([abort("t", live.0, 0), abort("t", late.0, 0)], [409, 412]);

    let action = super::pages::action(&site.get("/ui/stuck?min_age_ms=0").body, "abort-hanging");
    assert!(site.submit(&action, "").body.contains("This was a dry run"));
    assert_eq!(site.json("hanging")["findings"][0]["heldBack"], 1);
    let page = site.submit(&action, "reason=orphan").body;
    assert!(
        page.contains("Continue although a check is unknown"),
        "{page}"
    );
    let confirmed = "reason=orphan&accepted=unknown";
    assert_eq!(site.submit(&action, confirmed).status, 303);
    assert_eq!(abort("t", late.0, 1), 412);
    let labels = pluck(&site.json(RECORDS)["records"], "status");
    assert_eq!(labels, json!(["open", "aborted", "marker"]));
    assert_eq!(site.json("audit")["entries"][1]["reason"], "orphan");
}

#[tokio::test]
async fn all_advice_to_abort_a_hanging_transaction_warns_of_a_commit() {
    let mut site = Console::start(&[UNVERIFIED]).await;
    let late = txn_apis::new_session(&mut site.client, "late").await;
    site.write_with_version(11, "late", late, (0, "a=1")).await;
    let page = site.get("/ui/stuck?min_age_ms=0").body;
    let path = format!(
        "/api/v1/topics/t/partitions/0/producers/{}/abort?dry_run=true",
        late.0
    );
    let dry_run = http::call(
        &site.admin,
        "POST",
        &path,
        Some(r#"{"startOffset":0}"#),
        &[],
    );
    let (admin, txn) = (&site.admin, format!("txn -b {}", site.gateway.address()));
    for text in [
        site.json("hanging")["findings"][0]["remedies"][0]["text"].to_string(),
        site.json("topics/t/partitions/0/lso")["remedies"][0]["text"].to_string(),
        dry_run.unwrap().json()["warning"].to_string(),
        site.submit(&super::pages::action(&page, "abort-hanging"), "")
            .body,
        page,
        expect(1, &format!("txn explain --min-age-ms 0 --admin {admin}")),
        expect(1, &format!("{txn} explain --min-age-ms 0")),
        expect(
            1,
            &format!("{txn} find-hanging --topic t --max-transaction-timeout 0"),
        ),
        expect(0, "txn abort --help"),
    ] {
        assert!(text.contains("may have committed"), "{text}");
        assert!(text.contains("discards committed records"), "{text}");
    }
}

#[tokio::test]
async fn metrics_have_exporter_names_and_no_transactional_id() {
    let mut site = Console::start(&[]).await;
    for (id, commit) in [("secret-1", true), ("secret-2", true), ("secret-3", false)] {
        let session = site.open_txn(id, "a=b").await;
        site.end(id, session, commit).await;
    }
    site.open_txn("secret-4", "a=b").await;
    site.commit("a\"b\\c\nd", 2).await;
    let text = site.get("/metrics").body;
    for line in [
        r#"fencepost_transactions{state="CompleteCommit"} 2"#,
        r#"fencepost_transactions{state="Ongoing"} 1"#,
        r#"fencepost_transaction_duration_seconds_count{outcome="commit"} 2"#,
        r#"fencepost_transaction_duration_seconds_count{outcome="abort"} 1"#,
        r#"fencepost_partition_lso_lag{partition="0",topic="t"} 1"#,
        r#"fencepost_group_lag_to_lso{consumergroup="a\"b\\c\nd",topic="t"} 4"#,
        r#"kafka_consumergroup_lag{consumergroup="a\"b\\c\nd",partition="0",topic="t"} 5"#,
        r#"kafka_topic_partition_current_offset{partition="0",topic="t"} 7"#,
        r#"kafka_topic_partitions{topic="t"} 2"#,
        "kafka_brokers 1",
    ] {
        assert!(
            text.lines().any(|it| it == line),
            "{line} is not in\n{text}"
        );
    }
    assert!(!text.contains("secret") && text.ends_with("# EOF\n"));
    let summary = site.json("summary/transactions");
    let sum = |name| -> u64 {
        let counts = pluck(&summary["outcomes"], name);
        counts
            .as_array()
            .unwrap()
            .iter()
            .filter_map(serde_json::Value::as_u64)
            .sum()
    };
    assert_eq!((sum("commits"), sum("aborts")), (2, 1));
    assert_eq!(summary["oldest"]["transactionalId"], "secret-4");

    let small = Console::start(&["admin.partition.metrics.enable=false"]).await;
    assert!(!small.get("/metrics").body.contains("topic=\""));
}
