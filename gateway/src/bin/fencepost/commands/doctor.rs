//! `fencepost doctor`: diagnoses why clients cannot use a cluster, above all advertised listeners
//! that are unreachable from this host. Read-only.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use gateway_client::admin::Admin;
use gateway_client::security::Security;
use gateway_client::topics::Cluster;
use gateway_client::{Client, ConnectOptions, http};
use gateway_commands::output::{Columns, Failure, Format, Row, help, or_dash, render};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use serde::Serialize;
use store_adapter::runtime::Env;
use tokio::net::{TcpStream, lookup_host};

use super::health::{self, State};

/// The APIs that clients require, by key and name.
const REQUIRED_APIS: [(i16, &str); 5] = [
    (0, "Produce"),
    (1, "Fetch"),
    (2, "ListOffsets"),
    (3, "Metadata"),
    (10, "FindCoordinator"),
];
/// Maximum tolerated clock skew.
const SKEW_MAX_MS: i64 = 2_000;

/// Arguments of `fencepost doctor`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Doctor {
    /// Bootstrap address that the clients use [default: bootstrap.servers of --command-config, or
    /// 127.0.0.1:9092]
    #[arg(value_name = "HOST:PORT")]
    address: Option<String>,
    /// Fencepost admin address; also run the broker's readiness checks and compare its clock with
    /// this host's
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// Java or librdkafka properties file with TLS and SASL settings
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    command_config: Option<Security>,
    /// Time to wait for each response, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 5_000)]
    timeout: u64,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Finding {
    check: String,
    state: State,
    found: String,
    /// The suggested fix.
    advice: Option<String>,
}

impl Row for Finding {
    const COLUMNS: Columns<Self> = &[
        ("CHECK", |it| it.check.clone()),
        ("STATE", |it| it.state.as_str().to_owned()),
        ("FOUND", |it| it.found.clone()),
        ("ADVICE", |it| or_dash(it.advice.as_ref())),
    ];
}

#[derive(Debug, Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, check: &str, state: State, found: impl Into<String>, advice: Option<&str>) {
        self.0.push(Finding {
            check: check.to_owned(),
            state,
            found: found.into(),
            advice: advice.map(str::to_owned),
        });
    }

    fn ok(&mut self, check: &str, found: impl Into<String>) {
        self.add(check, State::Ok, found, None);
    }
}

impl Doctor {
    fn address(&self) -> &str {
        let configured = self
            .command_config
            .as_ref()
            .and_then(Security::first_address);
        self.address
            .as_deref()
            .or(configured)
            .unwrap_or("127.0.0.1:9092")
    }

    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Finding>();
        }
        let mut findings = Findings::default();
        let cluster_result = self.check_cluster(&mut findings).await;
        if let Some(admin) = &self.admin {
            let mut admin = Admin::new(admin);
            admin.timeout = self.timeout();
            let responds = self.check_admin(&admin.address, &mut findings).await;
            if let (true, Ok(cluster)) = (responds, &cluster_result) {
                compare_admin(&admin, cluster, &mut findings).await;
            }
        }
        let output = render(&findings.0, self.format)?;
        if let Err(failure) = cluster_result {
            return Err(failure.with_output(output));
        }
        let failed = findings.0.iter().filter(|f| f.state == State::Failed);
        match failed.count() {
            0 => Ok(output),
            1 => Err(Failure::Rejected("1 check failed".to_owned()).with_output(output)),
            n => Err(Failure::Rejected(format!("{n} checks failed")).with_output(output)),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout)
    }

    /// Runs the cluster checks, from resolving the bootstrap address to the topics.
    ///
    /// # Errors
    /// If no broker is reachable at the address.
    async fn check_cluster(&self, findings: &mut Findings) -> Result<Cluster, Failure> {
        let address = self.address();
        check_connectivity(address, self.timeout(), findings).await?;
        let mut client = Client::new(&ConnectOptions::to(
            address,
            self.command_config.as_ref(),
            self.timeout,
        ));
        let versions = match client.versions(address).await {
            Ok(versions) => versions,
            Err(failure) => {
                let advice =
                    "check that this is a Kafka listener; for TLS or SASL, use --command-config";
                findings.add(
                    "api versions",
                    State::Failed,
                    failure.to_string(),
                    Some(advice),
                );
                return Err(failure.into());
            }
        };
        let missing = REQUIRED_APIS
            .iter()
            .filter(|(key, _)| !versions.contains_key(key));
        let missing: Vec<&str> = missing.map(|(_, name)| *name).collect();
        let found = format!("{} APIs supported", versions.len());
        if missing.is_empty() {
            findings.ok("api versions", found);
        } else {
            let found = format!("{found}; missing {}", missing.join(", "));
            let advice = "check that this is a client listener, not a controller listener";
            findings.add("api versions", State::Failed, found, Some(advice));
        }
        let metadata = match metadata(&mut client).await {
            Ok(metadata) => metadata,
            Err(failure) => {
                findings.add("metadata", State::Failed, failure.to_string(), None);
                return Err(failure);
            }
        };
        check_metadata(&metadata, findings);
        self.check_brokers(&metadata, findings).await;
        check_topics(&metadata, findings);
        // Load only the cluster ID and brokers: no topics, and no auto-creation.
        let cluster = Cluster::load(&mut client, Some(&[]), false).await?;
        self.check_bootstrap_list(&cluster, findings).await;
        Ok(cluster)
    }

    /// Clients use any address of `bootstrap.servers`, not only the first.
    async fn check_bootstrap_list(&self, cluster: &Cluster, findings: &mut Findings) {
        let security = self.command_config.as_ref();
        let Some(config) = security.filter(|_| self.address.is_none()) else {
            return;
        };
        for address in Client::addresses(config).iter().skip(1) {
            let client = &mut Client::new(&ConnectOptions::to(address, security, self.timeout));
            let (state, found) = match Cluster::load(client, Some(&[]), false).await {
                Ok(remote) if remote.id == cluster.id => (State::Ok, format!("{address} responds")),
                Ok(remote) => (
                    State::Failed,
                    format!("{address} belongs to another cluster, {}", remote.id),
                ),
                Err(failure) => (State::Degraded, failure.to_string()),
            };
            let advice = (state != State::Ok).then_some("correct bootstrap.servers");
            findings.add("bootstrap", state, found, advice);
        }
    }

    /// Checks that each advertised address is reachable and belongs to the expected broker.
    async fn check_brokers(&self, metadata: &MetadataResponse, findings: &mut Findings) {
        let is_local_bootstrap = is_loopback(self.address()).await;
        let mut advertised: BTreeMap<String, i32> = BTreeMap::new();
        for broker in &metadata.brokers {
            let id = broker.node_id.0;
            let check = format!("broker {id}");
            let address = format!("{}:{}", broker.host.as_str(), broker.port);
            if let Some(other) = advertised.insert(address.clone(), id) {
                let found = format!("{address} is also advertised by broker {other}");
                findings.add(&check, State::Failed, found, Some(ADVERTISED_HINT));
                continue;
            }
            let mut client = Client::new(&ConnectOptions::to(
                &address,
                self.command_config.as_ref(),
                self.timeout,
            ));
            let (state, found, advice) = match self::metadata(&mut client).await {
                Err(failure) => (
                    State::Failed,
                    format!("advertised address {address} is unusable: {failure}"),
                    Some(ADVERTISED_HINT),
                ),
                Ok(remote) if remote.cluster_id != metadata.cluster_id => {
                    let other = remote.cluster_id.as_ref().map(ToString::to_string);
                    let found = format!("{address} belongs to another cluster, {}", or_dash(other));
                    (State::Failed, found, Some(ADVERTISED_HINT))
                }
                Ok(_) if !is_local_bootstrap && is_loopback(&address).await => (
                    State::Failed,
                    format!("advertises {address}, which only local clients can reach"),
                    Some(ADVERTISED_HINT),
                ),
                Ok(_) => (State::Ok, format!("responds at {address}"), None),
            };
            findings.add(&check, state, found, advice);
        }
    }

    /// Returns whether the admin port responds.
    async fn check_admin(&self, admin: &str, findings: &mut Findings) -> bool {
        match health::ready(admin, self.timeout()).await {
            Ok(checks) => {
                for result in checks {
                    let found = result.reason.unwrap_or_else(|| "ok".to_owned());
                    findings.add(
                        &format!("ready: {}", result.check),
                        result.state,
                        found,
                        None,
                    );
                }
            }
            Err(failure) => {
                let advice = "check that the admin.listen address is reachable from this host";
                findings.add("admin", State::Failed, failure.to_string(), Some(advice));
                return false;
            }
        }
        // Repeat the request, only to read the `Date` header.
        let clock = Env::real().clock;
        let sent_ms = clock.wall_ms();
        let response = http::get(admin, "/livez", self.timeout()).await;
        let date = response.ok().and_then(|response| {
            let parsed = jiff::fmt::rfc2822::parse(response.header("date")?).ok()?;
            Some(parsed.timestamp().as_millisecond())
        });
        let Some(date_ms) = date else {
            findings.add(
                "clock",
                State::Degraded,
                "failed to read the broker's time",
                None,
            );
            return true;
        };
        let skew_ms = skew(sent_ms, date_ms, clock.wall_ms());
        let found = format!("differs from this host's by about {} s", skew_ms / 1_000);
        if skew_ms.abs() > SKEW_MAX_MS {
            let advice = "synchronize the clocks; timestamps and retention depend on them";
            findings.add("clock", State::Degraded, found, Some(advice));
        } else {
            findings.ok("clock", found);
        }
        true
    }
}

/// Checks that the admin address belongs to the cluster that was examined.
async fn compare_admin(admin: &Admin, cluster: &Cluster, findings: &mut Findings) {
    let address = &admin.address;
    match admin.cluster().await.map(|it| it.differs_from(cluster)) {
        Ok(None) => findings.ok("admin", format!("{address} belongs to this cluster")),
        Ok(Some(reason)) => {
            let found = format!("{address} belongs to another cluster: {reason}");
            findings.add("admin", State::Failed, found, Some("correct --admin"));
        }
        Err(_) => {
            let found = format!("failed to read the cluster ID of {address}; it may need a token");
            findings.add("admin", State::Degraded, found, None);
        }
    }
    let health = admin.get("health").await;
    let health: Option<serde_json::Value> = health.and_then(|it| admin.parse(it)).ok();
    if let Some(found) = health
        .as_ref()
        .and_then(|it| it["brokers"][0]["durability"].as_str())
    {
        findings.ok("durability", found);
    }
}

/// Returns the smallest clock skew consistent with a response's `Date` header, which is rounded
/// down to seconds. Response latency does not count as skew.
fn skew(sent_ms: i64, date_ms: i64, received_ms: i64) -> i64 {
    let behind = (date_ms + 999 - sent_ms).min(0);
    let ahead = (date_ms - received_ms).max(0);
    behind + ahead
}

const ADVERTISED_HINT: &str = "set advertised.listeners to an address that clients can reach";

/// Resolves and connects.
async fn check_connectivity(
    address: &str,
    timeout: Duration,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let clock = Env::real().clock;
    let resolved = tokio::select! {
        biased;
        found = lookup_host(address) => found.map_err(|error| error.to_string()),
        () = clock.sleep(timeout) => Err("name resolution timed out".to_owned()),
    };
    let resolved: BTreeSet<SocketAddr> = match resolved {
        Ok(found) => found.collect(),
        Err(error) => {
            let found = format!("failed to resolve {address}: {error}");
            let advice = "use HOST:PORT, with a host name that resolves on this host";
            findings.add("resolve", State::Failed, &found, Some(advice));
            return Err(Failure::Unreachable(found));
        }
    };
    let addresses: Vec<String> = resolved.iter().map(ToString::to_string).collect();
    let addresses = addresses.join(", ");
    findings.ok("resolve", format!("{address} resolves to {addresses}"));
    let mut last_error = format!("{address} resolves to no IP address");
    for addr in &resolved {
        let connected = tokio::select! {
            biased;
            stream = TcpStream::connect(addr) => stream.map_err(|error| error.to_string()),
            () = clock.sleep(timeout) => Err(format!("no response within {timeout:?}")),
        };
        match connected {
            Ok(_) => {
                findings.ok("connect", format!("connected to {addr}"));
                return Ok(());
            }
            Err(error) => last_error = format!("cannot connect to {addr}: {error}"),
        }
    }
    let advice = "check that the broker is running and that no firewall blocks the port";
    findings.add("connect", State::Failed, &last_error, Some(advice));
    Err(Failure::Unreachable(last_error))
}

async fn metadata(client: &mut Client) -> Result<MetadataResponse, Failure> {
    let build = |version: i16| {
        // Before version 4 the field does not exist, and only its default, `true`, can be encoded.
        let request = MetadataRequest::default().with_topics(None);
        request.with_allow_auto_topic_creation(version < 4)
    };
    Ok(client.metadata(build).await?)
}

fn check_metadata(metadata: &MetadataResponse, findings: &mut Findings) {
    let cluster = metadata.cluster_id.as_ref().map(ToString::to_string);
    let found = format!(
        "cluster {}, {} brokers, controller {}",
        or_dash(cluster),
        metadata.brokers.len(),
        metadata.controller_id.0
    );
    if metadata.brokers.is_empty() {
        let advice = "the metadata lists no brokers; the broker may still be starting";
        findings.add("metadata", State::Failed, found, Some(advice));
    } else {
        findings.ok("metadata", found);
    }
}

fn check_topics(metadata: &MetadataResponse, findings: &mut Findings) {
    let unhealthy = metadata.topics.iter().filter(|topic| {
        let mut partitions = topic.partitions.iter();
        topic.error_code != 0 || partitions.any(|p| p.error_code != 0 || p.leader_id.0 < 0)
    });
    let unhealthy = unhealthy.filter_map(|topic| topic.name.as_ref().map(|name| name.to_string()));
    let unhealthy: Vec<String> = unhealthy.collect();
    if unhealthy.is_empty() {
        findings.ok(
            "topics",
            format!(
                "{} found; every partition has a leader",
                metadata.topics.len()
            ),
        );
    } else {
        let found = format!(
            "topics with an error or without a leader: {}",
            unhealthy.join(", ")
        );
        let advice = "run `fencepost topic partitions` and `fencepost health --ready`";
        findings.add("topics", State::Degraded, found, Some(advice));
    }
}

async fn is_loopback(address: &str) -> bool {
    match lookup_host(address).await {
        Ok(mut found) => found.all(|addr| addr.ip().to_canonical().is_loopback()),
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_is_not_clock_skew() {
        for (sent, date, received, expected) in [
            (10_300, 10_000, 10_310, 0),
            (10_900, 10_000, 11_010, 0),
            (10_900, 14_000, 19_000, 0),
            (10_000, 7_000, 10_010, -2_001),
            (10_000, 13_000, 10_010, 2_990),
        ] {
            assert_eq!(skew(sent, date, received), expected, "{sent} {date}");
        }
    }
}
