//! Restarts, releases, permissions, and what operators see.

use blackbox::cluster::TOKEN;
use blackbox::console::Console;
use blackbox::gatewayproc::{Gateway, binary};
use blackbox::http;
use blackbox::raw::route::{self, Role};
use blackbox::raw::{RawClient, ops, txn};
use blackbox::wallclock::{eventually, wait_briefly};

use super::{Group, Member, SETTINGS, member, shared, statuses};
use crate::groups::connect;
use crate::kit::{P, Target, skipped_on_kafka};
use crate::security::{CREATE, DESCRIBE, GROUP, READ, TOPIC, allow, start};
use crate::share::releases::{old_and_new, open_fixture};
use crate::txn_apis;

#[tokio::test]
async fn a_restart_moves_no_task_and_keeps_the_shutdown_request() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&SETTINGS);
    let mut group = Group::new(&target, "kept").await;
    let mut a = member("a");
    let mut b = member("b");
    group.settle(&mut [&mut a, &mut b]).await;
    let mut request = a.request(group.name);
    request.shutdown_application = true;
    assert_eq!(statuses(&group.send(&request).await), [4]);
    let before = group.describe().await;
    target.kill_and_restart();
    group.client = connect(&target, group.name).await;
    let file = target.gateway(|_, data| data.join("__cluster/__consumer_offsets/kept.json"));
    let written = || std::fs::metadata(&file).unwrap().modified().unwrap();
    let first = written();
    for member in [&mut a, &mut b] {
        let response = group.heartbeat(member).await;
        assert_eq!(
            (statuses(&response), response.active_tasks),
            (vec![4], None)
        );
    }
    assert_eq!((group.describe().await, written()), (before, first));
    // The application starts again, while its dead members are still in the group.
    assert_eq!(statuses(&group.heartbeat(&mut member("c")).await), [0; 0]);
}

#[tokio::test]
async fn internal_topics_need_the_clients_permission() {
    let (target, secured) = start(&["app".to_owned()], &[]);
    let name = "acl";
    let topics = ["acl", "acl-repartition", "acl-changelog"];
    let mut admin = target.with_topic(name, 2).await;
    connect(&target, name).await;
    let granted = topics.map(|it| (TOPIC, it, DESCRIBE)).into_iter();
    let granted = granted.chain([(GROUP, name, READ), (GROUP, name, DESCRIBE)]);
    allow(
        &mut admin,
        &granted.map(|it| ("app", it)).collect::<Vec<_>>(),
    )
    .await;
    let client = secured.connect("app").await;
    let mut group = Group { client, name };
    let mut a = member("a");
    let all = group.heartbeat(&mut a).await.status.unwrap();
    let status = all.iter().find(|it| it.status_code == 3).unwrap();
    assert!(status.status_detail.contains("authorized to"), "{status:?}");
    let listed = request!(MetadataRequest: topics = None);
    let listed = admin.call(&listed, 12).await.unwrap().topics;
    assert!(
        listed
            .iter()
            .all(|it| !it.name.as_ref().unwrap().starts_with("acl-"))
    );
    allow(&mut admin, &topics.map(|it| ("app", (TOPIC, it, CREATE)))).await;
    group.settle(&mut [&mut a]).await;
}

#[tokio::test]
async fn commands_and_the_console_show_members_and_tasks() {
    if skipped_on_kafka() {
        return;
    }
    let target = shared();
    let mut group = Group::new(&target, "st-shown").await;
    let mut a = member("a");
    group.settle(&mut [&mut a]).await;
    let run = |line: &str| target.gateway(|it, _| it.command(line, "")).unwrap();
    assert!(run("group list --type streams").contains("st-shown"));
    let members = run("group describe st-shown --members");
    assert!(
        members.contains("st-shown(0,1) st-shown-repartition(0,1)"),
        "{members}"
    );
    assert!(run("group describe st-shown --state").contains("sticky"));
    let detail = target.admin("/api/v1/groups/st-shown").json();
    assert_eq!(detail["type"], "streams");
    let tasks = serde_json::json!({
        "subtopology": "1", "active": [0, 1], "standby": [],
        "topics": ["st-shown-repartition", "st-shown-changelog"],
    });
    assert_eq!(detail["members"][0]["tasks"][1], tasks);

    let id = "st-open";
    let changelog = "st-shown-changelog";
    let client = &mut txn_apis::connect(&target, id).await;
    let session = txn_apis::new_session(client, id).await;
    let mut spec = P(session.0, session.1, 0, 1).spec();
    spec.attributes = txn::TRANSACTIONAL;
    spec.records[0].key = Some("key".into());
    let request = txn::produce_request(id, changelog, 1, spec.build());
    txn::produce(client, &request).await.unwrap();
    let flags = format!("-b {} --poll-interval-ms 100", target.address());
    let console = Console::start(&binary().unwrap(), &flags).unwrap();
    for site in [
        target.gateway(|it, _| it.admin_address()),
        console.address.clone(),
    ] {
        eventually("the blocked task", || {
            let token = [("Authorization", &*format!("Bearer {TOKEN}"))];
            let page = http::call(
                &site,
                "GET",
                "/ui/groups/st-shown?min_age_ms=0",
                None,
                &token,
            );
            let page = page.unwrap().body;
            page.contains("task 1_1: ") && !page.contains("task 1_0: ")
        });
    }
}

async fn group_on(gateway: &Gateway) -> Group {
    let name = "counter";
    let address = gateway.address();
    let client = route::connect(&address, Role::Group(name)).await.unwrap();
    Group { client, name }
}

/// Leaves `a` revoking, and `b` waiting for it.
async fn begin_a_rebalance(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    let mut a = member("a");
    ops::create_topic(&mut group.client, group.name, 2, &[])
        .await
        .unwrap();
    for (key, value) in [
        ("initial.rebalance.delay.ms", "0"),
        ("assignment.interval.ms", "0"),
    ] {
        let key = format!("streams.{key}");
        ops::set_group_config(&mut group.client, group.name, &key, value)
            .await
            .unwrap();
    }
    group.settle(&mut [&mut a]).await;
    group.heartbeat(&mut member("b")).await;
    group.heartbeat(&mut a).await;
}

async fn finish_the_rebalance(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    wait_briefly("the group", async || group.describe().await.error_code == 0).await;
    let members = group.describe().await.members;
    let [mut a, mut b] = [("a", 0), ("b", 1)].map(|(id, at)| Member {
        epoch: members[at].member_epoch,
        ..member(id)
    });
    group.heartbeat(&mut b).await;
    assert!(b.active.is_empty(), "a has not revoked them");
    group.settle(&mut [&mut a, &mut b]).await;
    assert_eq!([a.active, b.active], [["0_0", "1_0"], ["0_1", "1_1"]]);
}

#[tokio::test]
async fn streams_format_1_opens() {
    let (gateway, _dir) = open_fixture("streams-1", begin_a_rebalance).await;
    finish_the_rebalance(&gateway).await;
}

#[tokio::test]
#[ignore = "stage upgrade: needs the released binary"]
async fn streams_groups_wait_for_the_upgrade_and_survive_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let [mut old, mut new] = old_and_new(&data, "95c3fd0c", &[]);
    let mut group = group_on(&new).await;
    group.client = RawClient::connect(new.address()).await.unwrap();
    assert_eq!(
        group
            .send(&member("a").request(group.name))
            .await
            .error_code,
        35
    );
    old.stop().unwrap();
    wait_briefly("the upgrade", async || {
        group.describe().await.error_code == 69
    })
    .await;
    begin_a_rebalance(&new).await;
    let registration = data.join("__cluster/brokers/kaas-1.json");
    eventually("a heartbeat", || {
        let text = std::fs::read_to_string(&registration).unwrap();
        text.contains("\"peerVersions\":[9")
    });
    assert!(old.restart().is_err());
    new.stop().unwrap();

    old.restart().unwrap();
    assert!(old.command("group list", "").unwrap().contains("counter"));
    old.stop().unwrap();
    new.restart().unwrap();
    finish_the_rebalance(&new).await;
}
