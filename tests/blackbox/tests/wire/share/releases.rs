//! The stored format, and clusters with a release that lacks share groups.

use std::path::Path;

use blackbox::fixture;
use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::process::cache_dir;
use blackbox::raw::route::{self, Role};
use blackbox::wallclock::wait_briefly;
use tempfile::TempDir;
use uuid::Uuid;

use super::{ACCEPT, Group, REJECT, RELEASE, RESET, create};

pub(super) async fn group_on(gateway: &Gateway) -> Group {
    let (name, bootstrap) = ("jobs", gateway.address());
    let client = route::connect(&bootstrap, Role::Group(name)).await.unwrap();
    Group {
        client,
        bootstrap,
        name,
        topic: Uuid::nil(),
        partition: 0,
    }
}

/// Leaves the member `a` with records in every state.
async fn consume_partly(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    group.topic = create(&mut group.client, group.name, 1).await;
    group.set(RESET, "earliest").await;
    group.join("a").await;
    group.produce(&[20]).await;
    let mut a = group.consumer("a").await.limited(15);
    assert_eq!(a.take(15).await, [(0, 14, 1)]);
    assert_eq!(
        a.acks(&[(0, 4, &[ACCEPT]), (5, 9, &[RELEASE]), (10, 14, &[REJECT])])
            .await,
        0
    );
}

async fn consume_the_rest(gateway: &Gateway) {
    let mut group = group_on(gateway).await;
    wait_briefly("the group", async || group.describe().await.error_code == 0).await;
    let member = group.describe().await.members.remove(0);
    group.topic = member.assignment.topic_partitions[0].topic_id;
    assert_eq!(
        group.heartbeat("a", member.member_epoch).await.error_code,
        0
    );
    assert_eq!(
        group.consumer("a").await.take(10).await,
        [(5, 9, 2), (15, 19, 1)]
    );
    assert_eq!(group.progress().await, (5, 10));
}

/// Starts a broker on a fixture. With `UPDATE_FIXTURE`, `write` creates that first.
pub(crate) async fn open_fixture(name: &str, write: impl AsyncFn(&Gateway)) -> (Gateway, TempDir) {
    let (dir, options) = (tempfile::tempdir().unwrap(), GatewayOptions::default());
    let data = dir.path().join("data");
    let archive = format!("{name}/journal.tar.gz");
    if fixture::is_updating() {
        let mut gateway = Gateway::start(&data, &options).unwrap();
        write(&gateway).await;
        gateway.stop().unwrap();
        fixture::pack(&archive, dir.path(), &["data"]).unwrap();
    }
    fixture::unpack(&archive, dir.path()).unwrap();
    (Gateway::start(&data, &options).unwrap(), dir)
}

/// Broker 0 of a release, and broker 1 of this build.
pub(crate) fn old_and_new(data: &Path, release: &str, overrides: &[&str]) -> [Gateway; 2] {
    let released = GatewayOptions {
        binary: Some(cache_dir().join(format!("released/fencepost-{release}"))),
        overrides: overrides.iter().map(|it| (*it).to_owned()).collect(),
        ..GatewayOptions::default()
    };
    let current = GatewayOptions {
        args: ["--broker-id", "1"].map(str::to_owned).into(),
        ..GatewayOptions::default()
    };
    [released, current].map(|it| Gateway::start(data, &it).unwrap())
}

#[tokio::test]
async fn share_format_1_opens() {
    let (gateway, _dir) = open_fixture("share-1", consume_partly).await;
    consume_the_rest(&gateway).await;
}

#[tokio::test]
#[ignore = "stage upgrade: needs the released binary"]
async fn groups_wait_for_the_upgrade_and_survive_a_rollback() {
    let dir = tempfile::tempdir().unwrap();
    let overrides = ["offsets.retention.check.interval.ms=10"];
    let [mut old, mut new] = old_and_new(&dir.path().join("data"), "48de67d", &overrides);
    let mut group = group_on(&new).await;
    group.client = blackbox::raw::RawClient::connect(new.address())
        .await
        .unwrap();
    assert_eq!(group.heartbeat("a", 0).await.error_code, 35);
    old.stop().unwrap();
    wait_briefly("the upgrade", async || {
        group.describe().await.error_code == 69
    })
    .await;
    consume_partly(&new).await;
    new.stop().unwrap();

    old.restart().unwrap();
    old.command("group list", "").unwrap();
    old.stop().unwrap();
    new.restart().unwrap();
    consume_the_rest(&new).await;
}
