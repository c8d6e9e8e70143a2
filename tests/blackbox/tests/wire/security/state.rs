//! The files of ACLs and credentials, the commands that change them, and secrets.

use std::fs;
use std::path::Path;

use blackbox::cluster::Cluster;
use blackbox::gatewayproc::GatewayOptions;
use blackbox::http;
use blackbox::migration::{MIRROR, expect, expect_text};
use blackbox::process::repository;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{fetch, ops};
use blackbox::secured::{PASSWORD, Secured};
use blackbox::wallclock::eventually;

use super::{READ, TOPIC, allow, codes, n, start};
use crate::kit::skipped_on_kafka;

const MECHANISMS: (&str, &str) = (
    "sasl.enabled.mechanisms",
    "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
);

fn file(dir: &Path, name: &str, text: &str) -> String {
    fs::write(dir.join(name), text).unwrap();
    dir.join(name).display().to_string()
}

/// The options of a command that signs in as `user` with SCRAM.
fn signed_in(dir: &Path, secured: &Secured, bits: u16, (user, password): (&str, &str)) -> String {
    let text = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanisms=SCRAM-SHA-{bits}\n\
         sasl.username={user}\nsasl.password={password}"
    );
    let path = file(dir, &format!("{user}-{bits}-{password}.properties"), &text);
    format!(
        "-b {} --command-config {path}",
        secured.address("SASL_PLAINTEXT")
    )
}

#[test]
fn the_first_user_manages_the_others_and_stays_deleted() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let first = file(
        dir.path(),
        "users",
        "SCRAM-SHA-512=[name=root,password=first-s3cret]\n",
    );
    let settings = [
        MECHANISMS,
        ("add.scram.file", &first),
        ("super.users", "User:root"),
    ];
    let (target, secured) = start(&["ann"], &settings);
    let root = signed_in(dir.path(), &secured, 512, ("root", "first-s3cret"));
    let password = file(dir.path(), "password", "app-s3cret\r\n");
    expect(
        0,
        &format!("user set app --password-file {password} {root}"),
    );
    expect(0, &format!("topic create orders {root}"));
    let app = signed_in(dir.path(), &secured, 256, ("app", "app-s3cret"));
    expect_text(
        1,
        &format!("topic partitions orders {app}"),
        &["TOPIC_AUTHORIZATION_FAILED"],
    );
    let grant =
        "--allow-principal User:app --producer --topic ord --resource-pattern-type prefixed";
    expect(0, &format!("acl add {grant} {root}"));
    expect_text(
        0,
        &format!("acl list --topic orders --resource-pattern-type match {root}"),
        &["Write"],
    );
    expect_text(
        1,
        &format!("topic create order2 -c {MIRROR} {app}"),
        &["CLUSTER_AUTHORIZATION_FAILED"],
    );
    expect_text(
        1,
        &format!("user list {app}"),
        &["CLUSTER_AUTHORIZATION_FAILED"],
    );
    expect(0, &format!("topic partitions orders {app}"));
    let shown = [
        expect(0, &format!("doctor {}", root.trim_start_matches("-b "))),
        target.admin("/api/v1/config").body,
        target.admin("/ui/config").body,
        target.gateway(|it, _| it.log().unwrap()),
        target.gateway(|_, data| {
            fs::read_to_string(data.join("__cluster/security/credentials.json")).unwrap()
        }),
    ];
    assert!(!shown.concat().contains("s3cret"), "{shown:?}");
    assert!(
        shown[3]
            .lines()
            .any(|it| it.contains("access denied") && it.contains("User:app"))
    );
    expect(0, &format!("user delete root {root}"));
    target.kill_and_restart();
    let log = target.gateway(|it, _| it.log().unwrap());
    assert_eq!(log.matches("add.scram.file is ignored").count(), 1);
    expect_text(
        3,
        &format!("user list {root}"),
        &["SASL_AUTHENTICATION_FAILED"],
    );
    expect(0, &format!("topic partitions orders {app}"));
}

#[tokio::test]
async fn no_config_response_has_a_secret() {
    let (target, _secured) = start(&["ann"], &[("ssl.keystore.password", PASSWORD)]);
    let mut admin = target.connect().await;
    let id = ops::metadata(&mut admin, "t").await.unwrap().brokers[0]
        .node_id
        .0;
    let describe = request!(DescribeConfigsRequest: include_synonyms = true,
        resources[resource_type = 4, resource_name = n(&id.to_string()),
            configuration_keys = None]);
    let configs = format!("{:?}", admin.call(&describe, 4).await.unwrap());
    assert!(configs.contains("ssl.keystore.password") && !configs.contains(PASSWORD));
}

#[test]
fn the_fixture_opens_and_a_corrupt_or_lost_file_never_counts_as_empty() {
    if skipped_on_kafka() {
        return;
    }
    let (target, secured) = start(&["ann"], &[MECHANISMS]);
    let (dir, data) = (tempfile::tempdir().unwrap(), target.gateway(|_, data| data));
    let (files, fixture) = (
        data.join("__cluster/security"),
        repository().join("tests/fixtures/security-1"),
    );
    let admin = format!("-b {}", target.address());
    expect(
        0,
        &format!("acl add --allow-principal User:other --cluster {admin}"),
    );
    expect(
        0,
        &format!(
            "user set other --password-file {} {admin}",
            file(dir.path(), "p", "p")
        ),
    );
    let restore = |name: &str| fs::copy(fixture.join(name), files.join(name)).unwrap();
    let names = ["acls.json", "credentials.json"];
    target.gateway(|it, _| it.stop().unwrap());
    assert!(names.iter().all(|name| restore(name) > 0));
    target.gateway(|it, _| it.restart().unwrap());
    let listing = |bits| {
        format!(
            "user list {}",
            signed_in(dir.path(), &secured, bits, ("alice", "pencil"))
        )
    };
    for name in names {
        let text = fs::read_to_string(files.join(name)).unwrap();
        fs::write(files.join(name), text.replace("alice", "alic")).unwrap();
        let is_degraded = || target.admin("/readyz?verbose").body.contains(name);
        eventually("the file is reported", is_degraded);
        expect_text(0, &listing(256), &["alice"]);
        target.gateway(|it, _| {
            it.stop().unwrap();
            assert!(it.restart().is_err());
            fs::remove_file(files.join(name)).unwrap();
            assert!(it.restart().is_err());
            assert!(it.log().unwrap().lines().last().unwrap().contains(name));
            restore(name);
            it.restart().unwrap();
        });
        expect_text(0, &listing(512), &["alice"]);
    }
}

#[tokio::test]
async fn changes_reach_every_broker_and_outlive_the_controller() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let all = [0; 3]
        .map(|_| Secured::new(&["SASL_PLAINTEXT"], &["ann"]).with(MECHANISMS.0, MECHANISMS.1));
    let options = |id: usize| GatewayOptions {
        overrides: all[id].overrides(),
        ..GatewayOptions::default()
    };
    let mut cluster = Cluster::start(&dir.path().join("data"), options).unwrap();
    let controller = cluster.controller().unwrap();
    let other = cluster.brokers[(controller + 1) % 3].address();
    expect(0, &format!("topic create t -p 1 -b {other}"));
    expect(
        0,
        &format!(
            "user set bob --password-file {} -b {other}",
            file(dir.path(), "p", "pw")
        ),
    );
    let mut admin = route::connect(&other, Role::Partition("t", 0))
        .await
        .unwrap();
    allow(
        &mut admin,
        &[("ann", (TOPIC, "t", READ)), ("bob", (TOPIC, "*", READ))],
    )
    .await;
    let leader = ops::metadata(&mut admin, "t").await.unwrap().topics[0].partitions[0]
        .leader_id
        .0;
    let mut ann = all[usize::try_from(leader).unwrap()].connect("ann").await;
    let first = fetch::request("t", &[(0, 0)], 0, 1000).with_session_epoch(0);
    let first = ann.call(&first, 12).await.unwrap();
    assert_eq!(codes(&first), [0; 0]);
    expect(0, &format!("acl delete --topic t --force -b {other}"));
    let next = request!(FetchRequest: session_id = first.session_id, session_epoch = 1);
    assert_eq!(codes(&ann.call(&next, 12).await.unwrap()), [29]);
    cluster.kill(controller).unwrap();
    cluster.await_takeover().unwrap();
    expect(
        0,
        &format!("acl add --allow-principal User:bob --cluster -b {other}"),
    );
    for id in (0..3).filter(|id| *id != controller) {
        let bob = signed_in(dir.path(), &all[id], 512, ("bob", "pw"));
        expect_text(0, &format!("acl list {bob}"), &["Read", "kafka-cluster"]);
    }
}

#[test]
fn mirror_copies_acls() {
    if skipped_on_kafka() {
        return;
    }
    let [(from, _), (to, _)] = &[0; 2].map(|_| start(&["ann"], &[]));
    let (from, to) = (from.address(), to.address());
    expect(0, &format!("topic create t -b {from}"));
    let denial = "--deny-principal User:a --deny-host ::1 --group g --operation read";
    let added = expect(0, &format!("acl add {denial} -b {from}"));
    expect_text(0, &format!("assess {from}"), &["--acls"]);
    expect_text(
        0,
        &format!("mirror --from {from} --to {to} --acls"),
        &["1 ACL"],
    );
    assert_eq!(expect(0, &format!("acl list -b {to}")), added);
}

#[test]
fn a_read_only_token_changes_nothing() {
    if skipped_on_kafka() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (full, reader) = ("f".repeat(16), "r".repeat(16));
    let (target, _secured) = start(
        &["ann"],
        &[
            ("admin.token.file", &file(dir.path(), "full", &full)),
            (
                "admin.read.token.file",
                &file(
                    dir.path(),
                    "read",
                    &format!("{}\n{reader}\n", "o".repeat(16)),
                ),
            ),
        ],
    );
    let address = target.gateway(|it, _| it.admin_address());
    let status = |method, path, token: &str| {
        let headers = [("Authorization", &*format!("Bearer {token}"))];
        let body = (method == "POST").then_some("{}");
        http::call(&address, method, path, body, &headers)
            .unwrap()
            .status
    };
    assert_eq!(status("GET", "/metrics", &reader), 200);
    assert_eq!(status("GET", "/api/v1/transactions", &reader), 200);
    assert_eq!(status("GET", "/api/v1/transactions", &"x".repeat(16)), 401);
    for (token, expected) in [(&reader, 403), (&full, 404)] {
        assert_eq!(status("POST", "/api/v1/no-such-action", token), expected);
        let signed_in =
            http::submit(&address, "/ui/sign-in", &format!("token={token}"), "").unwrap();
        let cookie = signed_in.headers["set-cookie"]
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap();
        let action = http::submit(&address, "/ui/reconcile", "", cookie).unwrap();
        assert_eq!(action.status == 403, expected == 403);
    }
}
