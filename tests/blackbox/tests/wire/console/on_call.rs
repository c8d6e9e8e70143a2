//! Blocked groups, offset resets, sizes and the records of a transaction. With the searches, they
//! run on one broker, on three, and through `fencepost console`.

use blackbox::migration::expect;
use blackbox::raw::group;
use blackbox::raw::route::Role;
use blackbox::secured::{PASSWORD, Secured};
use serde_json::{Value, json};

use super::pages::action;
use super::search::{self, EPOCH_MS, values};
use super::{Console, UNVERIFIED, pluck};
use crate::txn_apis;

const SETTINGS: [&str; 2] = [UNVERIFIED, "log.retention.bytes=123456789"];

#[tokio::test]
async fn on_one_broker() {
    check(&mut Console::start(&SETTINGS).await).await;
}

#[tokio::test]
async fn on_three_brokers() {
    let mut site = Console::start_cluster(&SETTINGS).await;
    check(&mut site).await;
    search::names_the_partitions_of_a_dead_broker(&mut site).await;
}

#[tokio::test]
async fn through_the_console_command() {
    let mut site = Console::start_cluster(&SETTINGS).await;
    site.inspect(&site.gateway.address(), "--allow-actions");
    check(&mut site).await;
    search::names_the_partitions_of_a_dead_broker(&mut site).await;
}

async fn check(site: &mut Console) {
    // The transaction ages during the other checks.
    transaction_lists_only_its_records(site).await;
    let size = search::fill(site).await;
    let topic = site.json("topics/s");
    assert_eq!(topic["sizeBytes"], size);
    let retention = json!({
        "cleanup.policy": "delete", "retention.ms": "9000000000000", "retention.bytes": "123456789"
    });
    assert_eq!(topic["retention"], retention);
    offsets_are_reset_after_a_dry_run(site).await;
    invalid_resets_change_nothing(site).await;
    search::cursor_returns_each_record_once(site);
    search::filters_select_records(site);
    search::cursor_follows_the_end(site).await;
    group_names_its_blocker(site).await;
    hanging_abort_counts_its_records(site).await;
}

async fn transaction_lists_only_its_records(site: &mut Console) {
    let first = site.open_txn("slow", "k=earlier").await;
    site.await_poll();
    let txn_seq = site.json("transactions/slow")["txnSeq"].take();
    let session = site.end("slow", first, true).await;
    site.write("slow", session, 0, "k=a k=b").await;
    let other = site.open_txn("other", "k=foreign").await;
    site.end("other", other, false).await;
    site.write("slow", session, 1, "k=c").await;
    site.await_poll();

    let open = site.json("transactions/slow/records");
    assert_eq!(values(&open), ["a", "b", "c"]);
    assert_eq!(pluck(&open["records"], "status"), json!(vec!["open"; 3]));
    assert_eq!(
        pluck(&open["records"], "transactionalId"),
        json!(vec!["slow"; 3])
    );
    // The Kafka protocol does not return the offsets of an ended transaction.
    if site.inspector.is_none() {
        let ended = site.json(&format!("transactions/slow/records?txn_seq={txn_seq}"));
        assert_eq!(values(&ended), ["earlier"]);
    }
    assert_eq!(site.get("/api/v1/transactions/unknown/records").status, 404);
    let dry_run = site.post("transactions/slow/abort?dry_run=true", json!({}), 200);
    assert_eq!(
        dry_run["plan"]["discards"],
        json!({"records": 3, "complete": true})
    );

    let find = |query: &str| values(&site.json(&format!("topics/t/records?{query}")));
    assert_eq!(find("isolation=read_committed"), ["earlier"]);
    assert_eq!(find(&format!("producer_id={}", other.0)), ["foreign"]);
    let producers = site.json("topics/t/partitions/1/producers");
    assert_eq!(
        pluck(&producers["producers"], "transactionalId"),
        json!(["slow"])
    );
}

async fn offsets_are_reset_after_a_dry_run(site: &Console) {
    let (path, mut before) = ("groups/idle/offsets/reset", [1, 2, -1]);
    let client = &mut site.connect(Role::Group("idle")).await;
    group::commit(client, "idle", ("", -1), "s", &[(0, 1), (1, 2)])
        .await
        .unwrap();
    site.await_poll();
    let plan = site.post(
        &format!("{path}?dry_run=true"),
        json!({"to": "latest"}),
        200,
    );
    assert_eq!(pluck(&plan["offsets"], "before"), json!([1, 2]));
    assert_eq!(pluck(&plan["offsets"], "after"), json!([12, 12]));
    for (body, after) in [
        (json!({"to": "latest"}), [12, 12, -1]),
        (json!({"to": "earliest", "topic": "s"}), [0, 0, 0]),
        (
            json!({"to": "offset", "value": 5, "topic": "s", "partition": 1}),
            [0, 5, 0],
        ),
        (
            json!({"to": "timestamp", "value": EPOCH_MS + 10_000}),
            [12, 9, 9],
        ),
    ] {
        for (query, outcome, offsets) in [
            ("?dry_run=true", "would-reset", before),
            ("", "reset", after),
        ] {
            let response = site.post(&format!("{path}{query}"), body.clone(), 200);
            assert_eq!(response["outcome"], outcome);
            let committed = group::committed(client, "idle", "s", 3).await.unwrap();
            assert_eq!(committed, offsets, "{body}{query}");
        }
        before = after;
    }
    assert_eq!(audited(site, "reset-offsets", "reason"), ["test"; 4]);
    assert_eq!(audited(site, "reset-offsets-dry-run", "reason").len(), 5);
}

async fn invalid_resets_change_nothing(site: &Console) {
    let client = &mut site.connect(Role::Group("idle")).await;
    let before = group::committed(client, "idle", "s", 3).await.unwrap();
    for (name, body, status) in [
        ("idle", json!({"to": "offset"}), 400),
        ("idle", json!({"to": "timestamp", "value": -2}), 400),
        ("idle", json!({"to": "earliest", "reason": " "}), 400),
        ("idle", json!({"to": "earliest", "partition": 0}), 400),
        ("idle", json!({"to": "earliest", "topic": "typo"}), 404),
        (
            "idle",
            json!({"to": "earliest", "topic": "s", "partition": 3}),
            404,
        ),
        ("typo", json!({"to": "earliest"}), 404),
    ] {
        site.post(&format!("groups/{name}/offsets/reset"), body, status);
    }
    group::join(client, "idle", "", "s", 120_000).await.unwrap();
    site.post("groups/idle/offsets/reset", json!({"to": "earliest"}), 409);
    assert_eq!(
        group::committed(client, "idle", "s", 3).await.unwrap(),
        before
    );
}

async fn group_names_its_blocker(site: &mut Console) {
    site.commit("reader", 2).await;
    for (name, partitions) in [("reader", &[0, 1][..]), ("new", &[1])] {
        let client = &mut site.connect(Role::Group(name)).await;
        let joined = group::join(client, name, "", "t", 120_000).await.unwrap();
        let assignment = [(
            joined.member_id.clone(),
            group::assignment("t", partitions).unwrap(),
        )];
        group::sync(client, name, &joined, &assignment)
            .await
            .unwrap();
        site.await_poll();
        let uncommitted = site.json(&format!("groups/{name}"))["uncommitted"].take();
        assert_eq!(uncommitted, json!([{"topic": "t", "partitions": [1]}]));
        let page = site.await_text(&format!("/ui/groups/{name}"), ">blocked<");
        assert!(page.body.contains("/ui/transactions/slow"), "{page:?}");
        site.await_text(&format!("/ui/groups?id_contains={name}"), ">blocked<");
        let stuck = site.json(&format!("stuck?group={name}&min_age_ms=0"));
        assert_eq!(
            pluck(&stuck["findings"], "transactionalId"),
            json!(["slow"])
        );
    }
    assert_eq!(
        site.json("stuck?group=idle&min_age_ms=0")["findings"],
        json!([])
    );
    assert!(!site.get("/ui/groups/idle").body.contains(">blocked<"));

    let abort = action(&site.get("/ui/transactions/slow").body, "abort");
    assert!(site.submit(&abort, "").body.contains("3 records"));
    assert_eq!(
        site.submit(&abort, "reason=why&accepted=unknown").status,
        303
    );
    site.await_text("/ui/stuck?min_age_ms=0", "No stuck consumers.");
    assert!(!site.get("/ui/groups").body.contains(">blocked<"));
}

async fn hanging_abort_counts_its_records(site: &mut Console) {
    let late = txn_apis::new_session(&mut site.connect(Role::Txn("late")).await, "late").await;
    site.write_with_version(11, "late", late, (1, "k=a k=b"))
        .await;
    site.await_text("/api/v1/hanging", "producerId");
    let path = format!("topics/t/partitions/1/producers/{}/abort", late.0);
    let dry_run = site.post(
        &format!("{path}?dry_run=true"),
        json!({"startOffset": 2}),
        200,
    );
    assert_eq!(dry_run["discards"], json!({"records": 2, "complete": true}));
    site.post(&path, json!({"startOffset": 2}), 200);
    site.await_text("/ui/stuck?min_age_ms=0", "No stuck consumers.");
}

/// One field of each audit entry with this action.
fn audited(site: &Console, action: &str, field: &str) -> Vec<Value> {
    let audit = site.json("audit");
    let entries = audit["entries"].as_array().unwrap().iter();
    entries
        .filter(|it| it["action"] == action)
        .map(|it| it[field].clone())
        .collect()
}

#[tokio::test]
async fn aborts_through_the_kafka_protocol_are_audited_with_their_principal() {
    let secured = Secured::new(&["SASL_PLAINTEXT"], &["alice"])
        .with("allow.everyone.if.no.acl.found", "true")
        .with("admin.anonymous.access.enable", "true");
    let settings = secured.overrides();
    let settings: Vec<_> = settings
        .iter()
        .map(String::as_str)
        .chain([UNVERIFIED])
        .collect();
    let mut site = Console::start(&settings).await;
    site.open_txn("slow", "a=b").await;
    let late = txn_apis::new_session(&mut site.client, "late").await;
    site.write_with_version(11, "late", late, (1, "a=b")).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let properties = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n\
         sasl.username=alice\nsasl.password={PASSWORD}",
        secured.address("SASL_PLAINTEXT")
    );
    std::fs::write(&file, properties).unwrap();
    // The second fence aborts nothing, so it is not audited.
    let fence = "force-terminate --transactional-id slow";
    for verb in [
        fence,
        fence,
        &format!(
            "abort --topic t --partition 1 --start-offset 0 --admin {}",
            site.admin
        ),
    ] {
        expect(
            0,
            &format!("txn {verb} --command-config {}", file.path().display()),
        );
    }
    for action in ["kafka-fence", "kafka-marker"] {
        assert_eq!(
            audited(&site, action, "principal"),
            ["User:alice"],
            "{action}"
        );
    }
}

#[tokio::test]
async fn staged_offsets_prevent_a_reset_and_are_not_counted_as_records() {
    let mut site = Console::start(&[]).await;
    site.commit("g", 0).await;
    let session = site.open_txn("x", "a=b").await;
    site.stage("x", session, "g").await;
    let check = |site: &Console| {
        site.post(
            "groups/g/offsets/reset",
            json!({"to": "latest", "topic": "t"}),
            409,
        );
        let plan = site.post("transactions/x/abort?dry_run=true", json!({}), 200)["plan"].take();
        assert_eq!(plan["discards"], json!({"records": 1, "complete": true}));
    };
    check(&site);
    site.inspect(&site.gateway.address(), "--allow-actions");
    site.await_poll();
    check(&site);
}
