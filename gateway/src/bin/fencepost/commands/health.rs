//! `fencepost health`: queries `/livez` or `/readyz`, for hosts without an HTTP client.

use std::time::Duration;

use clap::Args;
use gateway_client::admin::Admin;
use gateway_client::http::{self, HttpResponse};
use gateway_commands::output::{Columns, Failure, Format, Row, help, or_dash, render};
use serde::Serialize;

use crate::commands::connect::default_address;

/// Arguments of `fencepost health`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Health {
    /// Check readiness (the broker can serve clients) and list each check. The default is liveness
    /// (the broker is making progress)
    #[arg(long)]
    ready: bool,
    /// Admin API address [default: FENCEPOST_ADMIN_LISTEN, otherwise 127.0.0.1:9644]
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// Time to wait for a response, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 10_000)]
    timeout: u64,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The status of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    #[default]
    Ok,
    Degraded,
    Failed,
}

impl State {
    /// Returns the label to print.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Failed => "failed",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CheckResult {
    pub(crate) check: String,
    pub(crate) state: State,
    pub(crate) reason: Option<String>,
}

impl Row for CheckResult {
    const COLUMNS: Columns<Self> = &[
        ("CHECK", |it| it.check.clone()),
        ("STATE", |it| it.state.as_str().to_owned()),
        ("REASON", |it| or_dash(it.reason.as_ref())),
    ];
}

impl Health {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<CheckResult>();
        }
        let address = Admin::new(&self.admin.clone().unwrap_or_else(default_address)).address;
        let timeout = Duration::from_millis(self.timeout);
        let checks = if self.ready {
            ready(&address, timeout).await?
        } else {
            live(&address, timeout).await?
        };
        let output = render(&checks, self.format)?;
        if checks.iter().any(|check| check.state == State::Failed) {
            let probe = if self.ready { "ready" } else { "live" };
            return Err(Failure::Rejected(format!("{address} is not {probe}")).with_output(output));
        }
        Ok(output)
    }
}

async fn live(address: &str, timeout: Duration) -> Result<Vec<CheckResult>, Failure> {
    let response = http::get(address, "/livez", timeout).await?;
    let (state, reason) = match response.status {
        200 => (State::Ok, None),
        503 => (State::Failed, Some(detail(&response))),
        _ => return Err(unexpected_status(address, &response)),
    };
    Ok(vec![CheckResult {
        check: "live".to_owned(),
        state,
        reason,
    }])
}

/// Queries `/readyz` and returns its checks.
pub(crate) async fn ready(address: &str, timeout: Duration) -> Result<Vec<CheckResult>, Failure> {
    let response = http::get(address, "/readyz?verbose", timeout).await?;
    let checks: Vec<CheckResult> = response.body.lines().filter_map(parse_line).collect();
    if !matches!(response.status, 200 | 503) || checks.is_empty() {
        return Err(unexpected_status(address, &response));
    }
    Ok(checks)
}

/// Parses a line such as `[-]store failed: disk full`.
fn parse_line(line: &str) -> Option<CheckResult> {
    let (state, rest) = match line.split_at_checked(3)? {
        ("[+]", rest) => (State::Ok, rest),
        ("[~]", rest) => (State::Degraded, rest),
        ("[-]", rest) => (State::Failed, rest),
        _ => return None,
    };
    let (check, rest) = rest.split_once(' ')?;
    let reason = rest.split_once(": ").map(|(_, reason)| reason.to_owned());
    Some(CheckResult {
        check: check.to_owned(),
        state,
        reason,
    })
}

/// Returns the `detail` field of a JSON error response, or else the whole body.
fn detail(response: &HttpResponse) -> String {
    let problem: Option<serde_json::Value> = serde_json::from_str(&response.body).ok();
    let detail = problem
        .as_ref()
        .and_then(|problem| problem["detail"].as_str());
    detail.map_or_else(|| response.body.trim().to_owned(), str::to_owned)
}

fn unexpected_status(address: &str, response: &HttpResponse) -> Failure {
    let status = response.status;
    Failure::Rejected(format!(
        "{address} returned HTTP status {status}; check that it is a Fencepost admin port"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readyz_lines_are_parsed() {
        let check = |name: &str, state, reason: Option<&str>| {
            Some(CheckResult {
                check: name.to_owned(),
                state,
                reason: reason.map(str::to_owned),
            })
        };
        assert_eq!(parse_line("[+]store ok"), check("store", State::Ok, None));
        let degraded = check("partitions", State::Degraded, Some("1 of 3: is offline"));
        assert_eq!(
            parse_line("[~]partitions degraded: 1 of 3: is offline"),
            degraded
        );
        let failed = check("store", State::Failed, Some("disk full"));
        assert_eq!(parse_line("[-]store failed: disk full"), failed);
        for none in ["ready", "not ready", "", "[+]", "[+]x"] {
            assert_eq!(parse_line(none), None, "{none}");
        }
    }
}
