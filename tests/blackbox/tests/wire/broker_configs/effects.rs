//! A setting either takes effect, or every report says that it does not.

use std::collections::BTreeMap;
use std::process::Command;

use blackbox::gatewayproc::binary;
use blackbox::process::{output, repository};
use blackbox::raw::{RawClient, ops};
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use serde_json::Value;

use super::set;
use crate::configs::{BROKER, SET, TOPIC, alter};
use crate::kit::{P, Target, codes, produce_request, skipped_on_kafka, text};

const OAUTH: &str = "listeners=SASL_PLAINTEXT://127.0.0.1:0 sasl.enabled.mechanisms=OAUTHBEARER \
    sasl.oauthbearer.jwks.endpoint.url=file:keys sasl.oauthbearer.expected.issuer=i \
    sasl.oauthbearer.expected.audience=a";

/// The result of `check-config`.
#[derive(Debug)]
struct Checked {
    is_valid: bool,
    effects: BTreeMap<String, String>,
    messages: String,
}

/// `words` are flags and `KEY=VALUE` pairs.
fn check(words: &str) -> Checked {
    let mut command = Command::new(binary().unwrap());
    command.env_clear().args(["check-config", "--format=json"]);
    for word in words.split_whitespace() {
        command
            .args(word.contains('=').then_some("--override"))
            .arg(word);
    }
    let output = command.output().unwrap();
    let rows: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let field = |row: &Value, name: &str| row[name].as_str().unwrap().to_owned();
    Checked {
        is_valid: output.status.success(),
        effects: rows
            .iter()
            .map(|it| (field(it, "key"), field(it, "effect")))
            .collect(),
        messages: String::from_utf8(output.stderr).unwrap(),
    }
}

async fn describe(
    client: &mut RawClient,
    kind: i8,
    name: &str,
) -> Vec<DescribeConfigsResourceResult> {
    let request = request!(DescribeConfigsRequest: include_documentation = true,
        resources[resource_type = kind, resource_name = text(name), configuration_keys = None]);
    client
        .call(&request, 4)
        .await
        .unwrap()
        .results
        .remove(0)
        .configs
}

#[tokio::test]
async fn every_kafka_key_is_read_or_reported_as_ignored() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::shared();
    let configs = describe(&mut target.connect().await, BROKER, "0").await;
    // The string literals of a broker, without its tables of keys.
    let mut grep = Command::new("grep");
    grep.args([
        "-rhoE",
        "--exclude-dir=keys",
        "--exclude-dir=opened",
        "--exclude=keys.rs",
        "--exclude=*tests.rs",
    ]);
    grep.args([
        r#""[a-z.]+""#,
        "gateway/src",
        "gateway/formats",
        "coordinator/src",
    ]);
    let literals = output(grep.current_dir(repository())).unwrap();
    let is_read = |name: &str| {
        // The code composes these names.
        let bare = name.replace("r.min.", "r.").replace("r.max.", "r.");
        let bare = bare
            .replace("share.min.", "share.")
            .replace("share.max.", "share.")
            .replace("streams.max.standby.", "streams.num.standby.")
            .replace("streams.max.warmup.", "streams.num.warmup.")
            .replace("streams.min.", "streams.")
            .replace("streams.max.", "streams.");
        let bare = bare
            .trim_start_matches("group.")
            .trim_start_matches("sasl.oauthbearer.");
        let has = |it| literals.contains(&format!("\"{it}\""));
        has(name)
            || has(bare)
            || bare.starts_with("allow.unverified.")
            // The code has constants for these.
            || bare.starts_with("errors.deadletterqueue.")
            || name.rsplit('.').next() == Some("level")
    };
    let (ignored, used): (Vec<_>, Vec<_>) = configs.iter().partition(|it| {
        it.documentation
            .as_ref()
            .unwrap()
            .starts_with("Has no effect")
    });
    let used = used.iter().map(|it| it.name.as_str());
    // The admin port is not part of Kafka.
    let unread: Vec<_> = used
        .filter(|it| !it.starts_with("admin.") && !is_read(it))
        .collect();
    // A key with a single valid value, and an alias.
    assert_eq!(
        unread,
        ["transaction.state.log.num.partitions", "broker.id"]
    );

    let words: Vec<_> = ignored.iter().map(|it| format!("{}=", it.name)).collect();
    let words = words.join(" ");
    let (lenient, strict) = (check(&words), check(&format!("--strict-config {words}")));
    assert!(lenient.is_valid && !strict.is_valid && ignored.len() > 100);
    for name in ignored.iter().map(|it| it.name.as_str()) {
        assert!(
            lenient.effects[name].starts_with("is ignored because"),
            "{name}"
        );
        assert!(strict.messages.contains(&format!(" {name} (")), "{name}");
    }
}

#[tokio::test]
async fn altered_config_is_logged_exactly_if_it_is_described_as_without_effect() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[]);
    let client = &mut target.with_topic("t", 1).await;
    for (kind, resource, noun) in [(TOPIC, "t", "topic"), (BROKER, "0", "broker")] {
        let mut altered = 0;
        for config in describe(client, kind, resource).await {
            let name = config.name.as_str();
            let value = if config.config_type == 1 {
                "true"
            } else {
                "2000000"
            };
            let entry = [(name, SET, Some(value))];
            if config.read_only || alter(client, kind, resource, &entry, false).await != 0 {
                continue;
            }
            let log = target.gateway(|it, _| it.log().unwrap());
            let parts = [
                format!("{noun} config is stored but has no effect"),
                format!("\"{name}\""),
            ];
            let is_logged = log
                .lines()
                .any(|line| parts.iter().all(|it| line.contains(it)));
            let is_described = config.documentation.unwrap().contains("no effect");
            assert_eq!(is_logged, is_described, "{name}");
            altered += 1;
        }
        assert!(altered > 20, "{altered}");
    }
}

#[test]
fn supported_key_that_does_not_apply_is_not_called_used() {
    for setting in [
        "super.users=User:ann",
        "ssl.client.auth=required",
        "listener.name.plaintext.ssl.client.auth=required",
        "listener.name.other.sasl.enabled.mechanisms=PLAIN",
        "group.share.assignment.interval.ms=5000",
    ] {
        let checked = check(&format!("--strict-config {setting}"));
        let (key, effect) = checked.effects.first_key_value().unwrap();
        assert!(
            checked.is_valid && effect.starts_with("is ignored"),
            "{checked:?}"
        );
        assert!(
            checked.messages.contains(&format!("{key} {effect}")),
            "{checked:?}"
        );
    }
}

#[test]
fn unusable_client_limit_is_reported_but_does_not_prevent_startup() {
    for setting in [
        "socket.receive.buffer.bytes=",
        "socket.receive.buffer.bytes=-2",
        "quota.window.num=0",
        "quota.window.size.seconds=-1",
        "max.request.partition.size.limit=0",
        "max.connections.per.ip.overrides=name:3,127.0.0.1",
    ] {
        let checked = check(setting);
        assert!(
            checked.is_valid && format!("{checked:?}").contains("is ignored"),
            "{checked:?}"
        );
    }
}

#[test]
fn classes_of_kafka_are_accepted_and_others_are_not() {
    let (handler, package) = (
        "sasl.server.callback.handler.class",
        "org.apache.kafka.common.security",
    );
    let validator = "oauthbearer.OAuthBearerValidatorCallbackHandler";
    let listener = "listener.name.sasl_plaintext";
    for (key, class) in [
        (handler, validator),
        (&format!("{listener}.{handler}"), validator),
        (&format!("{listener}.oauthbearer.{handler}"), validator),
        (
            &format!("{listener}.plain.{handler}"),
            "plain.internals.PlainServerCallbackHandler",
        ),
        (
            "sasl.oauthbearer.jwt.validator.class",
            "oauthbearer.BrokerJwtValidator",
        ),
        (
            "principal.builder.class",
            "authenticator.DefaultKafkaPrincipalBuilder",
        ),
    ] {
        let checked = check(&format!("--strict-config {OAUTH} {key}={package}.{class}"));
        assert!(
            checked.is_valid && checked.effects[key] == "used",
            "{checked:?}"
        );
        assert!(
            !check(&format!("{OAUTH} {key}=com.example.{class}")).is_valid,
            "{key}"
        );
    }
    assert!(
        !check(&format!(
            "{OAUTH} {listener}.plain.{handler}={package}.{validator}"
        ))
        .is_valid
    );
}

#[tokio::test]
async fn connection_limits_follow_overrides_and_dynamic_configs() {
    if skipped_on_kafka() {
        return;
    }
    let (per_ip, overrides) = ("max.connections.per.ip", "max.connections.per.ip.overrides");
    let target = Target::start(&[(per_ip, "0"), (overrides, "[::1]:1, 127.0.0.1:100")]);
    let admin = &mut target.connect().await;
    for (key, value, is_admitted) in [
        (overrides, "127.0.0.1:1", false),
        (per_ip, "100", false),
        (overrides, "127.0.0.2:1", true),
        ("max.connections", "1", false),
        ("max.connections", "0", true),
    ] {
        set(admin, "", key, value).await;
        let client = &mut target.connect().await;
        assert_eq!(
            ops::api_versions(client).await.is_ok(),
            is_admitted,
            "{key}={value}"
        );
    }
}

#[tokio::test]
async fn page_limit_and_dynamic_verification_apply() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::start(&[("max.request.partition.size.limit", "2")]);
    let client = &mut target.with_topic("t", 3).await;
    let request = request!(DescribeTopicPartitionsRequest: response_partition_limit = 9);
    let page = client.call(&request, 0).await.unwrap();
    assert_eq!(page.topics[0].partitions.len(), 2);

    let mut transactional = P(7, 0, 0, 1).spec();
    transactional.attributes = 0x10;
    let mut unknown = produce_request("t", &[(0, Some(transactional.build()))]);
    unknown.transactional_id = Some(text("unknown").into());
    assert_ne!(codes(&client.call(&unknown, 9).await.unwrap()), [0]);
    set(
        client,
        "",
        "transaction.partition.verification.enable",
        "false",
    )
    .await;
    assert_eq!(codes(&client.call(&unknown, 9).await.unwrap()), [0]);
}
