//! Share groups in the admin API, the console and the metrics.

use blackbox::cluster::TOKEN;
use blackbox::console::Console;
use blackbox::gatewayproc::binary;
use blackbox::http::{self, Response};
use blackbox::raw::ops;
use blackbox::wallclock::wait_briefly;
use serde_json::{Value, json};

use super::{ACCEPT, Group, start};
use crate::console::pluck;
use crate::kit::{Target, now_ms, skipped_on_kafka};

/// The address of an admin port, or of `fencepost console`.
struct Site(String);

impl Site {
    fn call(&self, method: &str, path: &str, body: Option<&str>) -> Response {
        let headers = [("Authorization", &*format!("Bearer {TOKEN}"))];
        http::call(&self.0, method, path, body, &headers).unwrap()
    }

    /// A response that reflects all earlier changes.
    async fn api(&self, route: &str) -> Value {
        let since = Some(now_ms());
        let get = || self.call("GET", &format!("/api/v1/{route}"), None).json();
        wait_briefly(route, async || get()["asOfMs"].as_i64() > since).await;
        // That response may have begun with the previous poll's data.
        get()
    }

    async fn position(&self) -> Value {
        let it = &self.api("groups/g/offsets").await["offsets"][0];
        json!([it["offset"], it["lag"], it["lagToLastStable"]])
    }

    async fn blocked(&self) -> Value {
        let report = self.api("stuck?min_age_ms=0").await;
        pluck(&report["findings"][0]["groups"], "group")
    }

    fn reset(&self, offset: i64, dry_run: bool) -> Response {
        let body = json!({"to": "offset", "value": offset, "reason": "test"}).to_string();
        let path = format!("/api/v1/groups/g/offsets/reset?dry_run={dry_run}");
        self.call("POST", &path, Some(&body))
    }

    #[track_caller]
    fn assert_shows(&self, path: &str, parts: &[&str]) {
        let page = self.call("GET", path, None).body;
        assert!(parts.iter().all(|it| page.contains(it)), "{page}");
    }
}

/// Leaves four of ten records unfinished, from offset 2 on.
async fn consume(group: &Group) {
    group.produce(&[10]).await;
    let mut a = group.consumer("a").await;
    assert_eq!(a.take(10).await, [(0, 9, 1)]);
    assert_eq!(a.ack(0, 1, ACCEPT).await, 0);
    assert_eq!(a.ack(5, 8, ACCEPT).await, 0);
}

const LAG: &str = "kafka_consumergroup_lag_sum{consumergroup=\"g\",topic=\"g\"} 4\n";

async fn show_block_and_reset(target: &Target, site: &Site) -> Group {
    let mut group = Group::new(target, "g", &[]).await;
    consume(&group).await;
    assert_eq!(site.position().await, json!([2, 4, null]));
    let detail = site.api("groups/g").await;
    let fields = ["type", "state", "lag", "readCommitted"].map(|it| &detail[it]);
    assert_eq!(json!(fields), json!(["share", "Stable", 4, false]));
    let member = ["memberId", "type", "assignment"].map(|it| &detail["members"][0][it]);
    let assignment = json!([{"topic": "g", "partitions": [0]}]);
    assert_eq!(json!(member), json!(["a", "share", assignment]));
    site.assert_shows("/metrics", &[LAG, "_members{consumergroup=\"g\"} 1\n"]);
    site.assert_shows("/ui/groups/g", &["Start offsets", "read_uncommitted"]);
    for path in ["/ui/groups?id_contains=g", "/ui/topics/g"] {
        site.assert_shows(path, &["/ui/groups/g", "<td>share</td>"]);
    }

    group.begin(target, "open").await;
    assert_eq!(site.blocked().await, json!([]));
    group.set("share.isolation.level", "read_committed").await;
    assert_eq!(site.blocked().await, json!(["g"]));
    assert_eq!(site.position().await, json!([2, 6, 4]));
    site.assert_shows("/ui/stuck?min_age_ms=0", &["/ui/groups/g"]);

    assert_eq!(site.reset(11, false).status, 409);
    group.leave("a").await;
    assert_eq!(site.api("groups/g").await["state"], "Empty");
    let plan = site.reset(11, true).json();
    assert_eq!(plan["offsets"][0]["before"], 2, "{plan}");
    assert!(plan["warning"].is_string());
    assert_eq!(group.progress().await, (2, 6));
    assert_eq!(site.reset(11, false).status, 200);
    assert_eq!(group.progress().await, (11, 1));
    // It still waits, although it starts past the last stable offset.
    assert_eq!(site.position().await, json!([11, 1, 0]));
    assert_eq!(site.blocked().await, json!(["g"]));
    group
}

#[tokio::test]
async fn the_admin_port_shows_and_resets_a_share_group() {
    if skipped_on_kafka() {
        return;
    }
    let target = start(&[]);
    let site = Site(target.gateway(|it, _| it.admin_address()));
    let mut group = show_block_and_reset(&target, &site).await;
    ops::delete_topic(&mut group.client, "g").await.unwrap();
    assert_eq!(site.api("groups/g/offsets").await["matched"], 0);
    assert_eq!(site.reset(0, false).status, 404);
}

#[tokio::test]
async fn the_polling_console_shows_and_resets_a_share_group() {
    let target = start(&[]);
    let flags = format!(
        "-b {} --allow-actions --poll-interval-ms 100",
        target.address()
    );
    let console = Console::start(&binary().unwrap(), &flags).unwrap();
    show_block_and_reset(&target, &Site(console.address.clone())).await;
}

#[tokio::test]
async fn every_broker_shows_and_resets_a_share_group() {
    if skipped_on_kafka() {
        return;
    }
    let (_dir, cluster, mut group) = Group::on_cluster().await;
    consume(&group).await;
    let sites = [0, 1, 2].map(|id| Site(cluster.brokers[id].admin_address()));
    let mut metrics = String::new();
    for site in &sites {
        assert_eq!(site.position().await, json!([2, 4, null]));
        assert_eq!(
            pluck(&site.api("groups").await["groups"], "lag"),
            json!([4])
        );
        site.assert_shows("/ui/groups/g", &["Assigned, without a start offset"]);
        metrics += &site.call("GET", "/metrics", None).body;
    }
    assert_eq!(metrics.matches(LAG).count(), 1);
    group.leave("a").await;
    for (offset, site) in (2..).zip(&sites) {
        assert_eq!(site.reset(offset, false).status, 200);
        assert_eq!(group.progress().await, (offset, 10 - offset));
    }
}
