//! `fencepost txn history` and `watch`: print the recorded state transitions of transactions, or
//! follow them live. Both use the admin API.

use std::io::Write as _;
use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use gateway::inspector::HistoryScope;
use gateway_client::admin::{Admin, url_encode};
use gateway_client::http;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{
    Columns, Failure, Format, Row, print_diagnostic, printable, render, terminal,
};
use gateway_commands::signals::Signals;
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store_adapter::runtime::Env;

use crate::commands::connect::AdminArgs;

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// A transaction's change of state, as the admin API reports it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Transition {
    at: String,
    at_ms: i64,
    transactional_id: String,
    /// The transaction's number, counted per transactional ID.
    txn_seq: u64,
    from: String,
    to: String,
    cause: String,
    text: String,
    producer_id: i64,
    producer_epoch: i16,
    partitions: Vec<Value>,
    groups: Vec<String>,
    gap_before: bool,
}

impl Row for Transition {
    const COLUMNS: Columns<Self> = &[
        ("TIME", |it| it.at.clone()),
        ("TXN", |it| it.txn_seq.to_string()),
        ("STATE", |it| it.to.clone()),
        ("CAUSE", |it| it.cause.clone()),
        ("EXPLANATION", |it| {
            let gap = (it.gap_before).then_some(" Transitions before this one are missing.");
            format!("{}{}", it.text, gap.unwrap_or_default())
        }),
    ];
    const WIDE: Columns<Self> = &[
        ("PRODUCER-ID", |it| it.producer_id.to_string()),
        ("EPOCH", |it| it.producer_epoch.to_string()),
    ];
}

#[derive(Debug, Clone, Args)]
pub(super) struct History {
    #[command(flatten)]
    admin: AdminArgs,
    /// Transactional ID
    #[arg(long, value_name = "ID")]
    transactional_id: String,
    /// Show the last N transitions, at most 1000
    #[arg(long, value_name = "N", default_value_t = 200)]
    limit: u32,
}

impl History {
    pub(super) async fn run(self, connect: &ConnectArgs) -> Result<Vec<Transition>, Failure> {
        let scope = HistoryScope::Of(self.transactional_id.clone());
        let admin = self.admin.open_or_inspect(connect, Some(scope)).await?;
        let id = url_encode(&self.transactional_id);
        let path = format!("transactions/{id}/history?limit={}", self.limit);
        let history = admin.get(&path).await?;
        if let Some(reason) = history["polledBecause"].as_str() {
            print_diagnostic(&format!("warning: only polled states are listed: {reason}"));
        }
        let mut rows: Vec<Transition> = admin.parse(history["transitions"].clone())?;
        for row in &mut rows {
            row.transactional_id.clone_from(&self.transactional_id);
        }
        Ok(rows)
    }
}

#[derive(Debug, Clone, Args)]
pub(super) struct Watch {
    #[command(flatten)]
    admin: AdminArgs,
    /// Show only this transactional ID
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// Show only IDs that match this regular expression in full
    #[arg(long, value_name = "REGEX")]
    transactional_id_pattern: Option<String>,
    /// Show only transitions into this state, such as CompleteAbort; can be repeated
    #[arg(long, value_name = "STATE")]
    state: Vec<String>,
    /// Show only transactions that include this topic
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// Exit after N transitions
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// Prints server-sent events as their bytes arrive. A blank line ends each event.
#[derive(Default)]
struct Printer {
    format: Format,
    /// The bytes after the last complete event.
    rest: Vec<u8>,
    last_id: Option<String>,
    /// Transitions to print before exiting.
    remaining: u64,
}

impl Printer {
    fn push(&mut self, chunk: &[u8]) -> ControlFlow<()> {
        self.rest.extend_from_slice(chunk);
        let complete = self.rest.windows(2).rposition(|it| it == b"\n\n");
        let complete: Vec<_> = self
            .rest
            .drain(..complete.map_or(0, |end| end + 2))
            .collect();
        for event in String::from_utf8_lossy(&complete).split("\n\n") {
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            match (field("event: "), field("data: ").map(serde_json::from_str)) {
                (Some("transition"), Some(Ok(transition))) => self.print(transition)?,
                (Some("reset"), _) => print_diagnostic(&"some transitions were missed"),
                (Some("ready"), _) => print_diagnostic(&"watching for transitions"),
                _ => {}
            }
            self.last_id = field("id: ").map(str::to_owned).or(self.last_id.take());
        }
        ControlFlow::Continue(())
    }

    fn print(&mut self, event: Transition) -> ControlFlow<()> {
        let text = match self.format {
            Format::Table | Format::Wide => {
                let id = printable(&event.transactional_id);
                format!(
                    "{}  {:<14}  {id}  {}\n",
                    event.at,
                    event.to,
                    printable(&event.text)
                )
            }
            // A JSON list would never be closed.
            Format::Json => render(&[event], Format::Jsonl).unwrap_or_default(),
            format => render(&[event], format).unwrap_or_default(),
        };
        let is_written = terminal::stdout().write_all(text.as_bytes()).is_ok();
        self.remaining = if is_written { self.remaining - 1 } else { 0 };
        if self.remaining == 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Warns whenever part of a polled cluster becomes unavailable, which its stream does not show.
async fn warn_of_gaps(admin: &Admin) {
    let mut known = Vec::new();
    loop {
        let summary = admin.get("summary/transactions").await;
        let reasons: Vec<Value> = match summary {
            Ok(summary) => {
                let polled = "the transaction log cannot be read, so short transactions are missed";
                let polled = summary["polledBecause"]
                    .as_str()
                    .map(|it| format!("{polled}: {it}").into());
                summary["unavailable"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .cloned()
                    .chain(polled)
                    .collect()
            }
            Err(error) => vec![error.to_string().into()],
        };
        for reason in reasons.iter().filter(|it| !known.contains(*it)) {
            print_diagnostic(&format!("warning: {}", reason.as_str().unwrap_or_default()));
        }
        known = reasons;
        Env::real().clock.sleep(RECONNECT_PAUSE).await;
    }
}

impl Watch {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        format: Format,
    ) -> Result<String, Failure> {
        let mut signals = Signals::new()
            .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
        tokio::select! {
            _ = signals.next() => Ok(String::new()),
            result = self.follow(connect, format) => result.map(|()| String::new()),
        }
    }

    fn path(&self) -> String {
        let filters = [
            ("transactional_id", self.transactional_id.as_ref()),
            ("id_pattern", self.transactional_id_pattern.as_ref()),
            ("topic", self.topic.as_ref()),
        ];
        let all = filters
            .into_iter()
            .chain(self.state.iter().map(|it| ("state", Some(it))));
        let all = all.filter_map(|(name, value)| Some(format!("{name}={}", url_encode(value?))));
        format!("events/transactions?{}", all.collect::<Vec<_>>().join("&"))
    }

    /// Prints the event stream. Once an event has arrived, it reconnects and resumes after outages.
    async fn follow(&self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        let admin = self
            .admin
            .open_or_inspect(connect, Some(HistoryScope::New))
            .await?;
        // The stream has no timeout, so first check that the port responds at all.
        if admin.cluster().await?.is_console() {
            tokio::select! {
                result = self.stream(&admin, format) => return result,
                () = warn_of_gaps(&admin) => {}
            }
        }
        self.stream(&admin, format).await
    }

    async fn stream(&self, admin: &Admin, format: Format) -> Result<(), Failure> {
        let mut is_down = false;
        let mut printer = Printer {
            format,
            remaining: self.count.unwrap_or(u64::MAX),
            ..Printer::default()
        };
        loop {
            let mut request = admin.request_builder(Method::GET, &self.path());
            if let Some(id) = &printer.last_id {
                request = request.header("last-event-id", id);
            }
            printer.rest.clear();
            let on_chunk = |chunk: &[u8]| printer.push(chunk);
            let result =
                http::stream(&admin.address, (request, String::new()), u64::MAX, on_chunk).await;
            match (result, printer.last_id.is_some()) {
                _ if printer.remaining == 0 => return Ok(()),
                (Ok((200, _)), true) => {
                    is_down = false;
                    print_diagnostic(&"the stream ended; reconnecting");
                }
                // A proxy in front of a restarting broker responds with 502 or 504. A token that
                // was valid gets 401 while its file is rotated.
                (result @ (Ok((401 | 500.., _)) | Err(_)), true) => {
                    let reason =
                        result.map_or_else(|it| it, |it| admin.status_error(it.0, &printer.rest));
                    if !std::mem::replace(&mut is_down, true) {
                        print_diagnostic(&format!("warning: {reason}; retrying"));
                    }
                }
                (Ok((status, _)), _) => {
                    return Err(admin.status_error(status, &printer.rest).into());
                }
                (Err(failure), false) => return Err(failure.into()),
            }
            Env::real().clock.sleep(RECONNECT_PAUSE).await;
        }
    }
}
