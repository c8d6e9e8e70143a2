//! `fencepost health`: queries `/livez` or `/readyz`, for hosts without an HTTP client.

use std::time::Duration;

use clap::Args;
use serde::Serialize;

use crate::client::admin::own_address;
use crate::client::http::{self, Answer};
use crate::output::{Failure, Format, Row, help, or_dash, render};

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
    pub(crate) fn word(self) -> &'static str {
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
pub(crate) struct Checked {
    pub(crate) check: String,
    pub(crate) state: State,
    pub(crate) reason: Option<String>,
}

impl Row for Checked {
    const HEADINGS: &'static [&'static str] = &["CHECK", "STATE", "REASON"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.check.clone(),
            self.state.word().to_owned(),
            or_dash(self.reason.as_ref()),
        ]
    }
}

impl Health {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Checked>();
        }
        let address = self.admin.clone().unwrap_or_else(own_address);
        let patience = Duration::from_millis(self.timeout);
        let checks = if self.ready {
            ready(&address, patience).await?
        } else {
            live(&address, patience).await?
        };
        let shown = render(&checks, self.format)?;
        if checks.iter().any(|check| check.state == State::Failed) {
            let what = if self.ready { "ready" } else { "live" };
            return Err(Failure::Refused(format!("{address} is not {what}")).after(shown));
        }
        Ok(shown)
    }
}

async fn live(address: &str, patience: Duration) -> Result<Vec<Checked>, Failure> {
    let answer = http::get(address, "/livez", patience).await?;
    let (state, reason) = match answer.status {
        200 => (State::Ok, None),
        503 => (State::Failed, Some(detail(&answer))),
        _ => return Err(foreign(address, &answer)),
    };
    Ok(vec![Checked {
        check: "live".to_owned(),
        state,
        reason,
    }])
}

/// Queries `/readyz` and returns its checks.
pub(crate) async fn ready(address: &str, patience: Duration) -> Result<Vec<Checked>, Failure> {
    let answer = http::get(address, "/readyz?verbose", patience).await?;
    let checks: Vec<Checked> = answer.body.lines().filter_map(line).collect();
    if !matches!(answer.status, 200 | 503) || checks.is_empty() {
        return Err(foreign(address, &answer));
    }
    Ok(checks)
}

/// Parses a line such as `[-]store failed: disk full`.
fn line(line: &str) -> Option<Checked> {
    let (state, rest) = match line.split_at_checked(3)? {
        ("[+]", rest) => (State::Ok, rest),
        ("[~]", rest) => (State::Degraded, rest),
        ("[-]", rest) => (State::Failed, rest),
        _ => return None,
    };
    let (check, rest) = rest.split_once(' ')?;
    let reason = rest.split_once(": ").map(|(_, reason)| reason.to_owned());
    Some(Checked {
        check: check.to_owned(),
        state,
        reason,
    })
}

/// Returns the `detail` field of a JSON error response, or else the whole body.
fn detail(answer: &Answer) -> String {
    let problem: Option<serde_json::Value> = serde_json::from_str(&answer.body).ok();
    let detail = problem
        .as_ref()
        .and_then(|problem| problem["detail"].as_str());
    detail.map_or_else(|| answer.body.trim().to_owned(), str::to_owned)
}

fn foreign(address: &str, answer: &Answer) -> Failure {
    let status = answer.status;
    Failure::Refused(format!(
        "{address} returned HTTP status {status}; check that it is a Fencepost admin port"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_readyz_are_read() {
        let check = |name: &str, state, reason: Option<&str>| {
            Some(Checked {
                check: name.to_owned(),
                state,
                reason: reason.map(str::to_owned),
            })
        };
        assert_eq!(line("[+]store ok"), check("store", State::Ok, None));
        let degraded = check("partitions", State::Degraded, Some("1 of 3: is offline"));
        assert_eq!(line("[~]partitions degraded: 1 of 3: is offline"), degraded);
        let failed = check("store", State::Failed, Some("disk full"));
        assert_eq!(line("[-]store failed: disk full"), failed);
        for none in ["ready", "not ready", "", "[+]", "[+]x"] {
            assert_eq!(line(none), None, "{none}");
        }
    }
}
