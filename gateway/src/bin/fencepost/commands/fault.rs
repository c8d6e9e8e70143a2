//! `fencepost fault`: injects faults through the admin API.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use gateway::config::read_text;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::health;
use crate::client::http;
use crate::output::{Failure, Format, Row, help, render};

/// Arguments of `fencepost fault`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Fault {
    #[command(subcommand)]
    verb: Verb,
    /// Admin address of a broker started with --enable-faults [default: admin.listen from the
    /// environment, or 127.0.0.1:9644]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// File containing the admin API token
    #[arg(long, global = true, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: Format,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// Inject a fault into the requests that match every given filter
    Add(Box<Rule>),
    /// List the active faults
    List,
    /// Remove a fault
    Remove {
        /// Fault ID
        id: u64,
    },
}

/// The broker checks the values.
#[derive(Debug, Clone, Args, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    /// error, disconnect, lose-response, delay, fence, timeout, coordinator-move or hold-markers
    kind: String,
    /// For error: the Kafka error, such as NOT_COORDINATOR
    #[arg(long, value_name = "NAME", allow_negative_numbers = true)]
    code: Option<String>,
    /// For delay and coordinator-move: the duration in milliseconds, at most 60000
    #[arg(long, value_name = "MS")]
    ms: Option<u64>,
    /// Filter by API, such as EndTxn
    #[arg(long, value_name = "NAME")]
    api: Option<String>,
    /// Filter by client ID
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Spare the client with this ID
    #[arg(long, value_name = "ID")]
    except_client_id: Option<String>,
    /// Filter by transactional ID
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// Filter by group ID
    #[arg(long, value_name = "ID")]
    group: Option<String>,
    /// Filter by topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Fire first at the Nth match; without another trigger, only then
    #[arg(long, value_name = "N")]
    nth: Option<u64>,
    /// Fire at most N times
    #[arg(long, value_name = "N")]
    times: Option<u64>,
    /// Fire at every Nth match
    #[arg(long, value_name = "N")]
    every: Option<u64>,
    /// Fire with this probability, from 0 to 1
    #[arg(long, value_name = "P", value_parser = probability)]
    probability: Option<f64>,
    /// Seed for --probability [default: 0]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

/// JSON would turn NaN into an absent field.
fn probability(text: &str) -> Result<f64, &'static str> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (0.0..=1.0).contains(number));
    number.ok_or("must be from 0 to 1")
}

/// An active fault.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Active {
    pub(super) id: u64,
    kind: String,
    pub(super) fired: u64,
    since_ms: i64,
    #[serde(flatten)]
    rule: Map<String, Value>,
}

impl Row for Active {
    const HEADINGS: &'static [&'static str] = &["ID", "KIND", "FIRED", "RULE"];

    fn cells(&self) -> Vec<String> {
        let rule: Vec<_> = self
            .rule
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        vec![
            self.id.to_string(),
            self.kind.clone(),
            self.fired.to_string(),
            rule.join(" "),
        ]
    }
}

/// The faults of one broker.
#[derive(Debug)]
pub(super) struct Admin {
    pub(super) address: String,
    pub(super) token: Option<String>,
}

impl Admin {
    pub(super) async fn add(&self, rule: &impl Serialize) -> Result<Active, Failure> {
        let body = serde_json::to_string(rule).unwrap_or_default();
        self.parse(self.call(Method::POST, "", body).await?)
    }

    pub(super) async fn list(&self) -> Result<Vec<Active>, Failure> {
        let list = self.call(Method::GET, "", String::new()).await?;
        self.parse(list["faults"].clone())
    }

    pub(super) async fn remove(&self, id: u64) -> Result<(), Failure> {
        self.call(Method::DELETE, &format!("/{id}"), String::new())
            .await
            .map(drop)
    }

    fn parse<T: serde::de::DeserializeOwned>(&self, body: Value) -> Result<T, Failure> {
        serde_json::from_value(body).map_err(|error| {
            Failure::Refused(format!(
                "unexpected response from {}: {error}",
                self.address
            ))
        })
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<Value, Failure> {
        let mut head = Request::builder()
            .method(method)
            .uri(format!("/api/v1/faults{path}"))
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            head = head.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = http::send(&self.address, head, body, Duration::from_secs(10)).await?;
        let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
        let detail = body["detail"].as_str().unwrap_or("unexpected response");
        match response.status {
            200..300 => Ok(body),
            400 => Err(Failure::Usage(detail.to_owned())),
            status => Err(Failure::Refused(format!(
                "{}: {detail} ({status})",
                self.address
            ))),
        }
    }
}

impl Fault {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Active>();
        }
        let token = self.admin_token_file.map(|path| match read_text(&path, 1) {
            Ok(token) => Ok(token.trim().to_owned()),
            Err(error) => Err(Failure::Usage(format!("{}: {error}", path.display()))),
        });
        let admin = Admin {
            address: self.admin.unwrap_or_else(health::own),
            token: token.transpose()?,
        };
        match self.verb {
            Verb::Add(rule) => render(&[admin.add(&rule).await?], self.format),
            Verb::List => render(&admin.list().await?, self.format),
            Verb::Remove { id } => admin.remove(id).await.map(|()| String::new()),
        }
    }
}
