//! A client of a broker's HTTP admin API, for commands that the Kafka protocol cannot express.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use gateway_formats::text::read_text;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use store_adapter::runtime::reload::Reloading;

use super::error::ClientError;
use super::http;
use super::topics::Cluster;

/// The request timeout, slightly longer than the broker's own.
const TIMEOUT: Duration = Duration::from_secs(35);

/// Percent-encodes a path segment or query parameter value.
pub fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).collect()
}

#[derive(Debug)]
pub struct Admin {
    pub address: String,
    /// What errors call it.
    pub name: String,
    token: Option<String>,
    token_file: Option<Reloading<String>>,
    pub timeout: Duration,
}

/// The response of `/api/v1/cluster`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    #[serde(default)]
    source: String,
    cluster_id: String,
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    listeners: BTreeMap<String, String>,
}

impl Membership {
    /// Whether the port is that of `fencepost console`, not of a broker.
    pub fn is_console(&self) -> bool {
        self.source == "poll"
    }

    /// Why this is not the cluster that a Metadata response describes. Cluster IDs are often copied
    /// from an example, so the two must also have an advertised address in common.
    pub fn differs_from(&self, other: &Cluster) -> Option<String> {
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
    pub fn new(address: &str) -> Self {
        // Accept the URL of any page too, because users paste it.
        let address = address.trim_start_matches("http://");
        let host_start = address.find("://").map_or(0, |at| at + "://".len());
        let path = address.match_indices('/').find(|it| it.0 >= host_start);
        let address = path.map_or(address, |it| &address[..it.0]);
        Self {
            address: address.to_owned(),
            name: address.to_owned(),
            token: None,
            token_file: None,
            timeout: TIMEOUT,
        }
    }

    /// Sets the bearer token of its requests.
    pub fn with_token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    /// A client that takes the bearer token of each request from a file of at most 1 MiB.
    pub fn open(address: &str, token_file: Option<&str>) -> Result<Self, ClientError> {
        let mut admin = Self::new(address);
        if let Some(name) = token_file {
            let path = PathBuf::from(name);
            let token = Reloading::new("the admin token", move |_| {
                read_text(&path, 1).map(|it| it.trim().to_owned())
            });
            admin.token_file =
                Some(token.map_err(|it| ClientError::Usage(format!("{name}: {it}")))?);
        }
        Ok(admin)
    }

    pub async fn cluster(&self) -> Result<Membership, ClientError> {
        self.parse(self.get("cluster").await?)
    }

    /// The head of a request for a path under `/api/v1/`.
    pub fn request_builder(&self, method: Method, path: &str) -> Builder {
        let head = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"));
        let head = head.header(CONTENT_TYPE, "application/json");
        let from_file = self.token_file.as_ref().map(Reloading::reload);
        match from_file.as_deref().or(self.token.as_ref()) {
            Some(token) => head.header(AUTHORIZATION, format!("Bearer {token}")),
            None => head,
        }
    }

    pub async fn get(&self, path: &str) -> Result<Value, ClientError> {
        self.call(Method::GET, path, String::new()).await
    }

    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Value, ClientError> {
        let response = http::send(
            &self.address,
            self.request_builder(method, path),
            body,
            self.timeout,
        )
        .await?;
        match response.status {
            200..300 => Ok(serde_json::from_str(&response.body).unwrap_or_default()),
            status => Err(self.status_error(status, response.body.as_bytes())),
        }
    }

    pub fn status_error(&self, status: u16, body: &[u8]) -> ClientError {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = match status {
            401 => "missing or invalid token; pass --admin-token-file",
            _ => body["detail"].as_str().unwrap_or("unexpected response"),
        };
        let text = format!("{}: {detail} ({status})", self.name);
        match status {
            400 => ClientError::Usage(detail.to_owned()),
            404 => ClientError::NotFound(text),
            _ => ClientError::Rejected(text),
        }
    }

    pub fn parse<T: DeserializeOwned>(&self, body: Value) -> Result<T, ClientError> {
        serde_json::from_value(body).map_err(|error| {
            ClientError::Rejected(format!(
                "unexpected response from {}: {error}",
                self.address
            ))
        })
    }
}
