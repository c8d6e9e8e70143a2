//! Group configs, disabling the protocol, and the CLI's and admin API's view of a group.

use blackbox::wallclock::wait_until;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use serde_json::{Value, json};

use super::{Group, member, shared};
use crate::kit::{Target, skipped_on_kafka, text};

const SESSION: &str = "consumer.session.timeout.ms";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";

impl Group {
    pub(super) async fn configure(&mut self, name: &str, value: &str) -> i16 {
        let config = AlterableConfig::default()
            .with_name(text(name))
            .with_value(Some(text(value)));
        let resource = AlterConfigsResource::default().with_resource_type(32);
        let resource = resource
            .with_resource_name(text(self.name))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        self.client.call(&request, 1).await.unwrap().responses[0].error_code
    }

    /// The value and its source.
    pub(super) async fn config(&mut self, name: &str) -> (String, i8) {
        let resource = DescribeConfigsResource::default().with_resource_type(32);
        let resource = resource.with_resource_name(text(self.name));
        let resource = resource.with_configuration_keys(Some(vec![text(name)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let found = self.client.call(&request, 4).await.unwrap().results[0]
            .configs
            .remove(0);
        (found.value.unwrap().to_string(), found.config_source)
    }
}

#[tokio::test]
async fn group_configs_apply_before_the_group_exists() {
    let target = shared();
    let mut group = Group::new(&target, "configured").await;
    assert_eq!(group.config(SESSION).await, ("45000".to_owned(), 5));
    for (name, value) in [
        (SESSION, "60001"),
        (SESSION, "2000"),
        (HEARTBEAT, "x"),
        ("other", "1"),
    ] {
        assert_eq!(group.configure(name, value).await, 40, "{name}={value}");
    }
    for (name, value) in [(HEARTBEAT, "700"), (SESSION, "2000")] {
        assert_eq!(group.configure(name, value).await, 0);
        wait_until("the config", async || {
            group.config(name).await == (value.to_owned(), 8)
        })
        .await;
    }
    let joined = group.send(group.full_request(&member("a"))).await;
    assert_eq!((joined.error_code, joined.heartbeat_interval_ms), (0, 700));
    wait_until("the session timeout", async || {
        group.describe().await.members.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_setting_turns_the_protocol_off() {
    if skipped_on_kafka() {
        return;
    }
    for setting in [
        ("group.version", "0"),
        ("group.coordinator.rebalance.protocols", "classic"),
    ] {
        let target = Target::start(&[setting]);
        assert_eq!(
            Group::new(&target, "off")
                .await
                .heartbeat_code(&member("a"))
                .await,
            35
        );
    }
}

#[tokio::test]
async fn the_command_line_and_the_admin_api_show_the_members() {
    if skipped_on_kafka() {
        return;
    }
    let target = shared();
    let mut group = Group::new(&target, "shown").await;
    let (mut a, mut b) = (member("a"), member("b"));
    group.settle(&mut [&mut a]).await;
    group.heartbeat(&mut b).await;
    let run = |args: &str| {
        let mut command = std::process::Command::new(blackbox::gatewayproc::binary().unwrap());
        command
            .args(args.split(' '))
            .args(["--format", "json", "-b", target.address()]);
        command.output().unwrap()
    };
    let rows = |args| serde_json::from_slice::<Value>(&run(args).stdout).unwrap();
    let state = &rows("group describe shown --state")[0];
    assert_eq!(
        (&state["state"], &state["assignmentStrategy"]),
        (&json!("Reconciling"), &json!("uniform"))
    );
    assert_eq!(
        rows("group describe shown --members")[0]["assignment"],
        json!({"shown": [0, 1, 2, 3]})
    );
    let reset = run("group reset-offsets shown --topic shown --to-earliest");
    assert!(
        String::from_utf8_lossy(&reset.stderr).contains("stop its consumers first"),
        "{reset:?}"
    );

    assert_eq!(group.configure(HEARTBEAT, "700").await, 0);
    assert_eq!(group.commit(("a", a.epoch), &[0], 9).await, 0);
    let findings = [
        "the consumer protocol is supported",
        "interval.ms=700 is copied by mirror",
        "group.consumer.max.size is 3",
    ];
    blackbox::migration::expect_text(
        0,
        &format!("assess {} --topics shown", target.address()),
        &findings,
    );

    let shown: Value = serde_json::from_str(&target.admin("/api/v1/groups/shown").body).unwrap();
    assert_eq!(
        (&shown["type"], &shown["groupEpoch"]),
        (&json!("consumer"), &json!(b.epoch))
    );
    let moving = json!([{"topic": "shown", "partitions": [2, 3]}]);
    let waiting = &shown["members"][1];
    assert_eq!(
        (&waiting["assignment"], &waiting["targetAssignment"]),
        (&json!([]), &moving)
    );
}
