use blackbox::migration::{Log, expect, expect_text, spawn, spec};
use blackbox::raw::batch::{BatchSpec, Codec};
use blackbox::raw::group;
use blackbox::wallclock::eventually;
use serde_json::Value;

use super::{Node, source_and_target};

fn transaction(records: &str, commit: bool) -> Log {
    Log::default()
        .records("a=1")
        .txn(7, records)
        .marker(7, commit)
}

#[tokio::test]
async fn every_kind_of_difference_is_named() {
    let (left, right, _, verify) = source_and_target();
    let later = BatchSpec {
        timestamp_ms: 5,
        ..spec("a=1")
    };
    let compressed = Codec::Zstd.compress(&spec("a=1").build()).unwrap();
    let tail = |log: Log| log.txn(9, "b=2").txn(9, "c=3").marker(9, true);
    for (topic, copy, found) in [
        (
            "key",
            transaction("b=2 x=3", true),
            "offset 2: the key differs",
        ),
        (
            "value",
            transaction("b=2 c=4", true),
            "offset 2: the value differs",
        ),
        (
            "null",
            transaction("b=2 c", true),
            "offset 2: the value differs",
        ),
        (
            "time",
            tail(Log::default().batch(&later.build())),
            "offset 0: the timestamp is",
        ),
        (
            "outcome",
            transaction("b=2 c=3", false),
            "committed on LEFT and aborted on RIGHT",
        ),
        (
            "hole",
            tail(Log::default().gap(1)),
            "offset 0 of LEFT is missing on RIGHT",
        ),
        (
            "short",
            Log::default().records("a=1"),
            "offset 1 is missing on RIGHT",
        ),
        (
            "long",
            transaction("b=2 c=3", true).records("d=4"),
            "RIGHT has extra offsets",
        ),
        ("same", tail(Log::default().batch(&compressed)), ""),
    ] {
        transaction("b=2 c=3", true)
            .create(&left.address, topic, "")
            .await;
        copy.create(&right.address, topic, "").await;
        let (code, found) = if found.is_empty() {
            (0, "3 committed records")
        } else {
            (1, found)
        };
        expect_text(code, &format!("{verify} --topics {topic}"), &[found]);
    }
    assert!(!expect(1, &format!("{verify} --topics value")).contains("\"4\""));
    expect_text(
        1,
        &format!("{verify} --topics value --show-records"),
        &["key \"c\", value \"4\""],
    );

    left.run("produce header -H h=1", "v\n");
    right.run("produce header -H h=2", "v\n");
    expect_text(
        1,
        &format!("{verify} --topics header"),
        &["the headers differ"],
    );
    left.run("topic create absent", "");
    expect_text(
        1,
        &format!("{verify} --topics absent"),
        &["RIGHT has no topic absent"],
    );
    left.run("topic create shape -p 2 -c retention.ms=5000", "");
    right.run("topic create shape -p 1", "");
    expect_text(
        1,
        &format!("{verify} --topics shape"),
        &["2 partitions", "retention.ms is 5000"],
    );
    assert!(!right.run("topic list", "").contains("absent"));
    expect(2, &format!("{verify} --topics nothing.*"));
}

#[tokio::test]
async fn groups_must_resume_at_the_same_record() {
    let (left, right, _, verify) = source_and_target();
    for node in [&left, &right] {
        transaction("b=2 c=3", true)
            .records("d=4")
            .create(&node.address, "t", "")
            .await;
    }
    left.commit("<g>", "t", 3).await;
    expect_text(1, &verify, &["offset 3 on LEFT, but none on RIGHT"]);
    // Offset 3 is a marker, so offsets 3 and 4 resume at the same record.
    for (offset, code, found) in [
        (4, 0, "the same record"),
        (1, 1, "replay 2 records"),
        (5, 1, "skip 1 record"),
    ] {
        right.commit("<g>", "t", offset).await;
        expect_text(code, &verify, &[found]);
    }
    let file = left.dir.path().join("report");
    let report = |format| {
        expect_text(
            1,
            &format!("{verify} --format {format} --output {}", file.display()),
            &["Result: different"],
        );
        std::fs::read_to_string(&file).unwrap()
    };
    let json: Value = serde_json::from_str(&report("json")).unwrap();
    assert_eq!(
        (&json["result"], &json["findings"][0]["subject"]),
        (&"different".into(), &"group <g>".into())
    );
    assert_ne!(json["leftClusterId"], json["rightClusterId"]);
    assert!(json["time"].as_str().unwrap() > "2026");
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
    for text in ["text", "junit", "html"].map(report) {
        for name in ["leftClusterId", "rightClusterId", "version"] {
            assert!(text.contains(json[name].as_str().unwrap()), "{text}");
        }
        assert!(
            text.contains(&format!("fencepost {verify} --format")),
            "{text}"
        );
    }
    assert!(report("junit").contains("classname=\"group &lt;g&gt;\" name=\"offsets\"><failure"));
    assert!(report("html").contains("<td>different</td><td>group &lt;g&gt;</td>"));
}

#[tokio::test]
async fn unreadable_data_is_never_reported_equal() {
    let (left, mut right, _, verify) = source_and_target();
    for node in [&left, &right] {
        Log::default()
            .records("a=1")
            .txn(7, "b=2")
            .create(&node.address, "open", "")
            .await;
        Log::default()
            .records("a=1")
            .create(&node.address, "t", "")
            .await;
    }
    expect_text(4, &verify, &["a transaction is open on LEFT from offset 1"]);
    let admin = right.gateway.admin_address();
    expect(
        0,
        &format!("fault add error --api Fetch --code TOPIC_AUTHORIZATION_FAILED --admin {admin}"),
    );
    expect_text(
        4,
        &format!("{verify} --topics t"),
        &["TOPIC_AUTHORIZATION_FAILED"],
    );
    // A difference takes precedence over an inconclusive result.
    left.run("topic create absent", "");
    expect(1, &verify);
    right.gateway.stop().unwrap();
    expect(3, &verify);
}

#[tokio::test]
async fn a_copy_with_other_offsets_is_compared_by_content() {
    let (left, right, _, verify) = source_and_target();
    let verify = format!("{verify} --match content --right-prefix src.");
    let original = transaction("x=0", false).txn(7, "b=2 c=3").marker(7, true);
    for (topic, copy) in [
        ("good", "a=1 b=2 c=3"),
        ("twice", "a=1 b=2 a=1 b=2 c=3 z=9"),
        ("short", "a=1"),
        ("order", "a=1 c=3 b=2"),
    ] {
        original.create(&left.address, topic, "").await;
        Log::default()
            .records(copy)
            .create(&right.address, &format!("src.{topic}"), "")
            .await;
    }
    expect_text(
        1,
        &format!("{verify} --topics twice"),
        &["0 missing, 1 extra, 2 duplicated"],
    );
    expect_text(
        1,
        &format!("{verify} --topics short"),
        &["2 missing, 0 extra, 0 duplicated"],
    );
    expect_text(
        1,
        &format!("{verify} --topics order"),
        &["in another order"],
    );

    left.commit("g", "good", 4).await;
    let plan = left.dir.path().join("plan.csv");
    expect(
        1,
        &format!("{verify} --topics good --offsets-out {}", plan.display()),
    );
    assert_eq!(std::fs::read_to_string(&plan).unwrap(), "g,src.good,0,2\n");
    right.run(
        &format!(
            "group reset-offsets g --from-file {} --execute",
            plan.display()
        ),
        "",
    );
    expect(0, &format!("{verify} --topics good"));
    original
        .rest()
        .import(&left.address, "good", 4)
        .await
        .unwrap();
    expect_text(
        0,
        &format!("{verify} --topics good"),
        &["2 records before LEFT's first"],
    );
}

#[tokio::test]
async fn compacted_topics_are_compared_by_the_last_value_of_each_key() {
    let (left, right, _, verify) = source_and_target();
    let whole = Log::default().records("a=1 b=1 c=1 a=2 b c=2");
    let cleaned = Log::default().gap(3).records("a=2").gap(1);
    for (topic, copy) in [
        ("same", cleaned.clone().records("c=2")),
        ("other", cleaned.gap(1)),
    ] {
        whole
            .create(&left.address, topic, "-c cleanup.policy=compact")
            .await;
        copy.create(&right.address, topic, "-c cleanup.policy=compact")
            .await;
    }
    for pairing in ["offset", "content"] {
        let verify = format!("{verify} --match {pairing}");
        expect_text(
            0,
            &format!("{verify} --topics same"),
            &["2 committed records"],
        );
        expect_text(
            1,
            &format!("{verify} --topics other"),
            &["differs for 1 key", "offset 5"],
        );
    }
}

#[test]
fn live_traffic_is_equal_once_the_copy_has_caught_up() {
    let (left, right, mirror, _) = source_and_target();
    left.run("topic create t -p 2", "");
    left.run("topic create keys -c cleanup.policy=compact", "");
    expect(0, &mirror);
    let verify = format!("verify {} {} --settle 1m", left.address, right.address);
    let _follower = spawn(&format!("{mirror} --follow"));
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| {
            for _ in 0..3 {
                expect(0, &verify);
            }
        });
        while !checks.is_finished() {
            left.run("produce t --txn a", "1\n2\n3\n");
            left.run("produce keys -K :", "a:1\nb:2\n");
        }
    });
}

#[tokio::test]
async fn busy_compacted_topic_is_not_equal_if_no_key_was_compared() {
    let (left, right, _, verify) = source_and_target();
    let first = Log::default().records("a=old a=good");
    first
        .create(&left.address, "t", "-c cleanup.policy=compact")
        .await;
    let copy = Log::default().gap(1).records("a=wrong");
    copy.create(&right.address, "t", "-c cleanup.policy=compact")
        .await;
    // RIGHT is read only after LEFT has rewritten its only key.
    let admin = right.gateway.admin_address();
    let fired = |id: usize| {
        expect(0, &format!("fault list --admin {admin} --format jsonl"))
            .matches("\"fired\":1")
            .count()
            == id
    };
    let mut log = first;
    for (id, pairing, code, found) in [
        (1, "offset", 1, "offset 1: the value differs"),
        (2, "content", 4, "none was compared"),
    ] {
        expect(
            0,
            &format!("fault add delay --ms 3000 --api Fetch --nth 1 --admin {admin}"),
        );
        let command = format!("{verify} --match {pairing}");
        let check = std::thread::spawn(move || expect_text(code, &command, &[found]));
        eventually("the comparison has begun", || fired(id));
        log = log.rest().records("a=new");
        log.import(&left.address, "t", 0).await.unwrap();
        check.join().unwrap();
    }
}

#[tokio::test]
async fn records_deleted_on_left_are_not_a_difference() {
    let (left, right, _, verify) = source_and_target();
    let log = Log::default().records("z=1 k=1");
    for node in [&left, &right] {
        log.create(&node.address, "t", "-c cleanup.policy=compact,delete")
            .await;
    }
    log.rest().import(&left.address, "t", 1).await.unwrap();
    left.commit("g", "t", 0).await;
    right.commit("g", "t", 1).await;
    for pairing in ["offset", "content"] {
        expect(0, &format!("{verify} --match {pairing}"));
    }
}

/// The subjects that a report calls equal.
fn equal_subjects(code: i32, verify: &str) -> Vec<String> {
    let text = expect(code, &format!("{verify} --format json"));
    let mut documents = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
    let report = documents.next().unwrap().unwrap();
    let findings = report["findings"].as_array().unwrap().iter();
    let equal = findings.filter(|it| it["verdict"] == "equal");
    equal
        .map(|it| it["subject"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_topic_or_group_is_equal_only_if_all_of_it_is() {
    let (left, right, mirror, verify) = source_and_target();
    left.run("topic create t config same -p 2", "");
    left.run("produce t -p 0", "1\n");
    let client = &mut left.connect().await;
    group::commit(client, "g", ("", -1), "t", &[(0, 1), (1, 0)])
        .await
        .unwrap();
    expect(0, &format!("{mirror} --detach"));
    assert_eq!(equal_subjects(0, &verify).len(), 4);
    right.run("produce t -p 1", "extra\n");
    right.run("topic alter config --set retention.ms=99999999", "");
    assert_eq!(equal_subjects(1, &verify), ["topic same"]);
}

#[tokio::test]
async fn records_at_the_end_and_last_values_are_shown_on_request() {
    let (left, right, _, verify) = source_and_target();
    let (short, compact) = (Log::default().records("a=1"), "-c cleanup.policy=compact");
    let (long, gap) = (short.clone().records("b=secret"), short.clone().gap(1));
    for (topic, [one, two], configs, side) in [
        ("extra", [&short, &long], "", "RIGHT"),
        ("missing", [&long, &short], "", "LEFT"),
        ("keys", [&long, &gap], compact, "LEFT"),
    ] {
        one.create(&left.address, topic, configs).await;
        two.create(&right.address, topic, configs).await;
        let shown = format!("({side}: key \"b\", value \"secret\")");
        let verify = format!("{verify} --topics {topic} --show-records");
        expect_text(1, &verify, &[&shown]);
    }
    assert!(!expect(1, &verify).contains("secret"));
}

#[tokio::test]
async fn an_offset_that_only_left_has_deleted_is_not_the_same_record() {
    let (left, right, _, verify) = source_and_target();
    let log = Log::default().records("a=1 b=2 c=3");
    for node in [&left, &right] {
        log.create(&node.address, "t", "").await;
        node.commit("g", "t", 0).await;
    }
    log.rest().import(&left.address, "t", 2).await.unwrap();
    expect_text(1, &verify, &["the group would replay 2 records"]);
    log.rest().import(&right.address, "t", 2).await.unwrap();
    right.commit("other", "t", 2).await;
    expect_text(0, &verify, &["the same record", "only RIGHT has offsets"]);
}

#[test]
fn a_cluster_is_not_its_own_copy_and_a_failed_run_leaves_no_plan() {
    let node = Node::start();
    node.run("produce t", "1\n");
    let verify = format!("verify {0} {0}", node.address);
    expect_text(4, &verify, &["a broker is compared with itself"]);
    let plan = node.dir.path().join("plan.csv");
    std::fs::write(&plan, "g,t,0,1\n").unwrap();
    expect(
        2,
        &format!("{verify} --topics other --offsets-out {}", plan.display()),
    );
    assert_eq!(std::fs::read_to_string(&plan).unwrap(), "");
}
