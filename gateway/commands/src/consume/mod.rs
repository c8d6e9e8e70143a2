//! `fencepost consume`: prints the records of a topic, with the options of kcat.
//!
//! Fetched records are printed in full and flushed before exit, even on a signal. Memory use is
//! bounded by the size of one Fetch response.

mod decoded;
mod fetch;
mod format;
mod ranges;

use std::io::{self, IsTerminal, Write};

use clap::{Args, ValueEnum};
use fetch::{Reader, StopReason};
use format::{Layout, Printer, Template};
use gateway_client::Client;
use gateway_client::list_offsets::Isolation;
use gateway_client::topics::{Cluster, PartitionId};
use ranges::{Bound, Span};

use crate::connect::ConnectArgs;
use crate::output::bytes::Delimiter;
use crate::output::{Failure, Running};
use crate::schemas::DecodeArgs;
use crate::signals::Signals;

/// How a record of a transaction is printed with `--txn`.
const TXN_FORMAT: &str = "%t-%p@%o producer %P epoch %E sequence %q %x: %s\\n";

/// The values of `--isolation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum IsolationArg {
    /// All records, including those of open and aborted transactions.
    #[value(name = "read_uncommitted", alias = "uncommitted")]
    ReadUncommitted,
    /// Committed and non-transactional records, up to the last stable offset.
    #[value(name = "read_committed", alias = "committed")]
    ReadCommitted,
}

impl From<IsolationArg> for Isolation {
    fn from(level: IsolationArg) -> Self {
        match level {
            IsolationArg::ReadUncommitted => Self::ReadUncommitted,
            IsolationArg::ReadCommitted => Self::ReadCommitted,
        }
    }
}

/// Arguments of `fencepost consume`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags of a command")]
pub struct Consume {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Topic name
    topic: String,
    /// Read only this partition; can be repeated [default: all]
    #[arg(short, long = "partition", value_name = "N")]
    partitions: Vec<i32>,
    /// Start position: beginning, end, an offset, -N (N before the end) or s@MS (a timestamp in
    /// milliseconds). Add -o e@MS to stop at a timestamp [default: beginning]
    #[arg(
        short,
        long = "offset",
        value_name = "OFFSET",
        allow_hyphen_values = true
    )]
    offsets: Vec<Bound>,
    /// Exit after reaching the end offsets seen at startup. Without an end, a count or --timeout,
    /// the command waits through broker outages
    #[arg(short, long)]
    exit: bool,
    /// Exit after printing N records
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// Output format: json, or a format string with %s value, %k key, %h headers, %t topic, %p
    /// partition, %o offset, %T timestamp, %S value length, %R value length as 4 big-endian bytes,
    /// %K key length, %P producer ID, %E producer epoch, %q sequence, %x transaction status. On a
    /// terminal, a record's control characters and invalid UTF-8 are escaped [default: %s\n]
    #[arg(short, long, value_name = "FORMAT", conflicts_with_all = ["key_delimiter", "delimiter"])]
    format: Option<Layout>,
    /// Same as --format json
    #[arg(short = 'J', long, conflicts_with = "format")]
    json: bool,
    /// Print each record's key before its value, separated by this delimiter
    #[arg(short = 'K', long, value_name = "DELIM")]
    key_delimiter: Option<Delimiter>,
    /// Delimiter printed after each record [default: \n]
    #[arg(short = 'D', long, value_name = "DELIM")]
    delimiter: Option<Delimiter>,
    /// Print NULL for null keys and values
    #[arg(short = 'Z', long)]
    null: bool,
    /// Isolation level [default: read_committed, or read_uncommitted with --txn]
    #[arg(long, value_enum, value_name = "LEVEL")]
    isolation: Option<IsolationArg>,
    /// Also print transaction markers and aborted records, and show the transaction status of each
    /// record
    #[arg(long)]
    txn: bool,
    #[command(flatten)]
    schemas: DecodeArgs,
}

impl Consume {
    /// Runs the command.
    pub fn run(self) -> Running<'static> {
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        let mut signals = Signals::new()
            .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
        let span = Span::new(&self.offsets, self.exit)?;
        let printer = self.printer()?;
        let mut client = self.connect.client();
        let mut out = io::BufWriter::with_capacity(OUTPUT_BUFFER_LEN, io::stdout().lock());
        let stop_reason = tokio::select! {
            biased;
            _ = signals.next() => Ok(StopReason::Done),
            stop_reason = self.read(&mut client, span, &printer, &mut out) => stop_reason,
        };
        let flushed = out.flush();
        match stop_reason? {
            StopReason::Done => check_write(flushed).map(|()| String::new()),
            // The reader closed the pipe, as `head` does.
            StopReason::OutputClosed => Ok(String::new()),
        }
    }

    async fn read(
        &self,
        client: &mut Client,
        span: Span,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<StopReason, Failure> {
        let isolation = self.isolation.map_or(
            if self.txn {
                Isolation::ReadUncommitted
            } else {
                Isolation::ReadCommitted
            },
            Isolation::from,
        );
        let selected = self.selected_partitions(client).await?;
        let ranges = ranges::resolve(client, &self.topic, &selected, span, isolation).await?;
        let mut reader = Reader::new(&self.topic, &ranges, isolation, self.txn, self.count);
        let is_endless = span.until.is_none() && self.count.is_none();
        let retry_forever = is_endless && self.connect.timeout().is_none();
        reader.run(client, printer, out, retry_forever).await
    }

    /// The partitions that are read.
    async fn selected_partitions(&self, client: &mut Client) -> Result<Vec<PartitionId>, Failure> {
        let cluster =
            Cluster::load_checked(client, Some(std::slice::from_ref(&self.topic))).await?;
        let all = cluster.partitions_of(&self.topic).map(|(tp, _)| tp.clone());
        let mut selected: Vec<PartitionId> = all.collect();
        if !self.partitions.is_empty() {
            for partition in &self.partitions {
                let tp = PartitionId::new(&self.topic, *partition);
                if !cluster.partitions.contains_key(&tp) {
                    // Fails with an error that lists the valid partitions.
                    cluster.leader(&tp)?;
                }
            }
            selected.retain(|tp| self.partitions.contains(&tp.partition));
        }
        Ok(selected)
    }

    fn printer(&self) -> Result<Printer, Failure> {
        let layout = match &self.format {
            _ if self.json => Layout::Json,
            Some(layout) => layout.clone(),
            None if self.txn && self.key_delimiter.is_none() && self.delimiter.is_none() => {
                TXN_FORMAT.parse().map_err(Failure::Usage)?
            }
            None => {
                let key = self.key_delimiter.as_ref().map(|d| d.0.as_slice());
                let end = self.delimiter.as_ref().map_or(&b"\n"[..], |d| &d.0);
                Layout::Template(Template::plain(key, end))
            }
        };
        Ok(Printer {
            layout,
            decoder: self.schemas.decoder(&self.connect.options())?,
            null: if self.null { b"NULL" } else { b"" },
            with_txn_status: self.txn,
            is_terminal: io::stdout().is_terminal(),
        })
    }
}

/// Size of the output buffer, in bytes.
const OUTPUT_BUFFER_LEN: usize = 64 << 10;

/// Converts a write error to a failure. A broken pipe is not a failure.
fn check_write(outcome: io::Result<()>) -> Result<(), Failure> {
    match outcome {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let reason = format!("failed to write to standard output: {error}");
            Err(Failure::Rejected(reason))
        }
        _ => Ok(()),
    }
}
