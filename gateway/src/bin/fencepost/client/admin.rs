//! A client of the admin API.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use gateway::config::read_text;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::topics::Cluster;
use super::{Client, Connect, http};
use crate::output::Failure;

/// The request timeout, slightly longer than the broker's own.
const TIMEOUT: Duration = Duration::from_secs(35);

/// Which admin port, and its token.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    /// Admin address of a broker, with https:// if it uses TLS [default: admin.listen from the
    /// environment, or 127.0.0.1:9644]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// File containing the admin API token
    // clap hands a global flag to the top-level flag of the same name, so their types must match.
    #[arg(long, global = true, value_name = "FILE")]
    admin_token_file: Option<String>,
}

impl AdminArgs {
    pub(crate) fn open(&self) -> Result<Admin, Failure> {
        let read = |path: &str| match read_text(Path::new(path), 1) {
            Ok(token) => Ok(token.trim().to_owned()),
            Err(error) => Err(Failure::Usage(format!("{path}: {error}"))),
        };
        Ok(Admin {
            token: self.admin_token_file.as_deref().map(read).transpose()?,
            ..Admin::new(&self.admin.clone().unwrap_or_else(default_address))
        })
    }

    /// Opens the admin client for a command that also accepts Kafka client flags. If they name a
    /// cluster, the admin port must belong to it.
    pub(crate) async fn open_for(&self, connect: &Connect) -> Result<Admin, Failure> {
        let mut admin = self.open()?;
        admin.timeout = connect.timeout().unwrap_or(admin.timeout);
        if connect.names_cluster() {
            let named = Cluster::load(&mut Client::new(connect), Some(&[]), false).await?;
            if let Some(why) = admin.cluster().await?.differs_from(&named) {
                return Err(Failure::Usage(format!(
                    "this command uses the admin port {}, which does not belong to the cluster of \
                     -b or --command-config: {why}. Pass that cluster's admin port with --admin",
                    admin.address
                )));
            }
        }
        Ok(admin)
    }
}

/// The admin address that a broker would take from this process's environment.
pub(crate) fn default_address() -> String {
    let settings = crate::arguments::environment_settings();
    let bound = settings.get("admin.listen").value;
    let is_https = (settings.get("admin.tls.enable").value).eq_ignore_ascii_case("true");
    let scheme = if is_https { "https://" } else { "" };
    // Replace a wildcard bind address with the loopback address.
    for (any, loopback) in [("0.0.0.0:", "127.0.0.1:"), ("[::]:", "[::1]:")] {
        if let Some(port) = bound.strip_prefix(any) {
            return format!("{scheme}{loopback}{port}");
        }
    }
    format!("{scheme}{bound}")
}

/// Percent-encodes a path segment or query parameter value.
pub(crate) fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).collect()
}

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) address: String,
    token: Option<String>,
    pub(crate) timeout: Duration,
}

/// The response of `/api/v1/cluster`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Membership {
    cluster_id: String,
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    listeners: BTreeMap<String, String>,
}

impl Membership {
    /// Why this is not the cluster that a Metadata response describes. Cluster IDs are often copied
    /// from an example, so the two must also have an advertised address in common.
    pub(crate) fn differs_from(&self, other: &Cluster) -> Option<String> {
        if self.cluster_id != other.id {
            let (own, other) = (&self.cluster_id, &other.id);
            return Some(format!("its cluster ID is {own}, not {other}"));
        }
        let advertised = self.members.iter().flat_map(|it| it.listeners.values());
        // Metadata has no brackets around an IPv6 address.
        let mut advertised = advertised.map(|it| it.replace(['[', ']'], ""));
        let is_same = advertised.any(|own| other.brokers.values().any(|it| *it == own));
        (!is_same).then(|| "it has the same cluster ID, but other brokers".to_owned())
    }
}

impl Admin {
    /// A client without a token.
    pub(crate) fn new(address: &str) -> Self {
        // People paste the address of the console.
        let address = address.trim_start_matches("http://").trim_end_matches('/');
        Self {
            address: address.to_owned(),
            token: None,
            timeout: TIMEOUT,
        }
    }

    pub(crate) async fn cluster(&self) -> Result<Membership, Failure> {
        self.parse(self.get("cluster").await?)
    }

    /// The head of a request for a path under `/api/v1/`.
    pub(crate) fn request_builder(&self, method: Method, path: &str) -> Builder {
        let head = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"));
        let head = head.header(CONTENT_TYPE, "application/json");
        match &self.token {
            Some(token) => head.header(AUTHORIZATION, format!("Bearer {token}")),
            None => head,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.call(Method::GET, path, String::new()).await
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Value, Failure> {
        let response = http::send(
            &self.address,
            self.request_builder(method, path),
            body,
            self.timeout,
        )
        .await?;
        match response.status {
            200..300 => Ok(serde_json::from_str(&response.body).unwrap_or_default()),
            status => Err(self.failure(status, response.body.as_bytes())),
        }
    }

    pub(crate) fn failure(&self, status: u16, body: &[u8]) -> Failure {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = match status {
            401 => "missing or invalid token; pass --admin-token-file",
            _ => body["detail"].as_str().unwrap_or("unexpected response"),
        };
        match status {
            400 => Failure::Usage(detail.to_owned()),
            _ => Failure::Rejected(format!("{}: {detail} ({status})", self.address)),
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, body: Value) -> Result<T, Failure> {
        serde_json::from_value(body).map_err(|error| {
            Failure::Rejected(format!(
                "unexpected response from {}: {error}",
                self.address
            ))
        })
    }
}
