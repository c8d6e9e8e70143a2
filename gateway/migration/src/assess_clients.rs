//! `fencepost assess --clients`: whether Fencepost supports what each client has requested.

use std::path::Path;

use admin_api::client::{ClientIdentity, ClientList, KafkaClient, UsedApi};
use admin_api::views::OFFSETS_TOPIC;
use coordinator::volume::format::rfc3339;
use gateway_client::admin::Admin;
use gateway_client::topics::INTERNAL_TOPICS;
use gateway_commands::output::Failure;
use gateway_formats::text::read_text;

use super::pluralize;
use super::report::{Level, Report};
use crate::broker::Broker;

const FILE_MIB_MAX: u64 = 64;
const ANONYMOUS: &str = "User:ANONYMOUS";
const GET_TELEMETRY_SUBSCRIPTIONS: i16 = 71;
const TOPOLOGY_DESCRIPTION_UPDATE: i16 = 93;
const PUSH_TELEMETRY: i16 = 72;
const TIMEOUT_LIMIT: &str = "transaction.max.timeout.ms";

pub(super) async fn load(
    place: &str,
    admin_token_file: Option<&str>,
) -> Result<ClientList, Failure> {
    if let Some((scheme @ ("http" | "https"), rest)) = place.split_once("://") {
        let host = rest.split('/').next().unwrap_or_default();
        let admin = Admin::open(&format!("{scheme}://{host}"), admin_token_file)?;
        return Ok(admin.parse(admin.get("clients").await?)?);
    }
    let text = read_text(Path::new(place), FILE_MIB_MAX);
    let text =
        text.map_err(|it| Failure::Usage(format!("{place}: {it}; pass a file or an http:// URL")))?;
    serde_json::from_str(&text).map_err(|it| {
        Failure::Usage(format!(
            "{place} is not a response of /api/v1/clients: {it}"
        ))
    })
}

pub(super) fn assess(fencepost: &dyn Broker, list: &ClientList, report: &mut Report) {
    report.add_property("clientsClusterId", &list.cluster_id);
    report.add_property(
        "clientsPeriod",
        &format!("{}/{}", rfc3339(list.since_ms), rfc3339(list.as_of_ms)),
    );
    let gaps = [
        (list.clients.is_empty()).then(|| "no client has sent a request".to_owned()),
        (list.evicted > 0).then(|| {
            format!(
                "it was full, and evicted {}",
                pluralize(list.evicted, "client")
            )
        }),
    ];
    let brokers = list
        .missing_brokers
        .iter()
        .map(|it| format!("the clients of broker {it} are missing"));
    for reason in gaps.into_iter().flatten().chain(brokers) {
        report.add(Level::Unknown, "inventory", "clients", reason);
    }
    for client in &list.clients {
        let mut findings = setting_findings(fencepost, client);
        findings.extend(
            client
                .apis
                .iter()
                .filter_map(|it| api_finding(fencepost, it)),
        );
        findings.sort();
        let (levels, reasons): (Vec<_>, Vec<_>) = findings.into_iter().unzip();
        let (level, detail) = if let Some(level) = levels.first() {
            (*level, reasons.join("; "))
        } else {
            let supported = client
                .apis
                .iter()
                .filter(|it| it.key != GET_TELEMETRY_SUBSCRIPTIONS);
            let names: Vec<_> = supported.map(|it| it.name.as_str()).collect();
            (
                Level::Pass,
                format!("its requests so far are supported: {}", names.join(", ")),
            )
        };
        report.add(level, subject(&client.identity), "requests", detail);
    }
}

fn subject(it: &ClientIdentity) -> String {
    let mut about = match it.software.as_str() {
        "" => "unknown software".to_owned(),
        name => format!("{name} {}", it.software_version),
    };
    if !["", ANONYMOUS].contains(&&*it.principal) {
        about = format!("{about}, {}", it.principal);
    }
    format!("client {} ({about})", it.client_id)
}

/// A version above the supported ones is no finding, because clients negotiate downwards.
fn api_finding(fencepost: &dyn Broker, used: &UsedApi) -> Option<(Level, String)> {
    let (name, version) = (&used.name, used.min_version);
    match fencepost.min_version(used.key) {
        Some(min) if version >= min => None,
        Some(min) => Some((
            Level::Fail,
            format!("{name} v{version} is too old, so upgrade the client to send v{min} or later"),
        )),
        // Clients send these two only if the broker advertises them.
        None if used.key == GET_TELEMETRY_SUBSCRIPTIONS => None,
        // And this one only if the broker asks for it.
        None if used.key == TOPOLOGY_DESCRIPTION_UPDATE => Some((
            Level::Note,
            "its topology description (KIP-1331) is not stored".to_owned(),
        )),
        None if used.key == PUSH_TELEMETRY => Some((
            Level::Note,
            "its metrics (KIP-714) are not collected".to_owned(),
        )),
        None => Some((Level::Fail, format!("{name} is not supported"))),
    }
}

fn setting_findings(fencepost: &dyn Broker, client: &KafkaClient) -> Vec<(Level, String)> {
    let mut findings = Vec::new();
    match client.identity.sasl_mechanism.as_str() {
        "" => {}
        "OAUTHBEARER" => {
            let reason = "set up OAUTHBEARER on Fencepost, which accepts only signed JWTs";
            findings.push((Level::Note, reason.to_owned()));
        }
        other if other != "PLAIN" && !other.starts_with("SCRAM-") => {
            findings.push((Level::Fail, format!("{other} is not supported")));
        }
        mechanism => {
            let principal = &client.identity.principal;
            findings.push((
                Level::Note,
                format!("create {principal} for {mechanism} on Fencepost"),
            ));
        }
    }
    let read = INTERNAL_TOPICS
        .iter()
        .filter(|it| client.consumed_topics.contains(**it));
    findings.extend(read.map(|it| match *it {
        OFFSETS_TOPIC => (
            Level::Note,
            format!("it reads {it}; set offsets.topic.enable=true on Fencepost"),
        ),
        _ => (
            Level::Fail,
            format!("it reads {it}, which Fencepost does not have"),
        ),
    }));
    let known = fencepost.default_config("group.consumer.assignors");
    let custom = client
        .assignors
        .iter()
        .filter(|it| !known.split(',').any(|name| name == *it));
    findings.extend(custom.map(|it| (Level::Fail, format!("the assignor {it} is not supported"))));
    let limit = fencepost
        .default_config(TIMEOUT_LIMIT)
        .parse()
        .unwrap_or(i32::MAX);
    if let Some(timeout) = client.transaction_timeout_ms.filter(|it| *it > limit) {
        findings.push((Level::Note, format!("raise {TIMEOUT_LIMIT} to {timeout}")));
    }
    if client.acks.contains(&1) {
        findings.push((
            Level::Note,
            "acks=1 waits until records are durable, as acks=all does".to_owned(),
        ));
    }
    findings
}
