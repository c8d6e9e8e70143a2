//! `fencepost consume`: prints the records of a topic, with the options of kcat.
//!
//! Fetched records are printed in full and flushed before exit, even on a signal. Memory use is
//! bounded by the size of one Fetch response.

mod assignor;
mod decoded;
mod fetch;
mod format;
mod member;
mod pipe;
mod ranges;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use clap::{Args, ValueEnum};
use fetch::{PIPE_INTERVAL, PIPE_PATIENCE, Reader, StopReason};
use format::{Layout, Printer, Template};
use gateway_client::Client;
use gateway_client::list_offsets::Isolation;
use gateway_client::retry::RETRY_BACKOFF;
use gateway_client::topics::{Cluster, PartitionId};
use member::Member;
use pipe::Pipe;
use ranges::{BOUNDS, Bound, Range, Span};

use crate::connect::ConnectArgs;
use crate::output::bytes::Delimiter;
use crate::output::{Failure, Running, print_diagnostic};
use crate::schemas::DecodeArgs;
use crate::signals::Signals;

/// How a record of a transaction is printed with `--txn`.
const TXN_FORMAT: &str = "%t-%p@%o producer %P epoch %E sequence %q %x: %s\\n";

/// kcat would rewind the group instead, but rpk and Kafka's console consumer would not.
const START_IGNORED: &str = "warning: the group's committed offsets take precedence over --offset; \
    to move them, use `fencepost group reset-offsets`";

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
    #[arg(
        short,
        long = "partition",
        value_name = "N",
        value_delimiter = ',',
        allow_negative_numbers = true
    )]
    partitions: Vec<i32>,
    /// Join this consumer group, resume at its committed offsets, and commit the printed records.
    /// --offset then applies only to partitions without a committed offset. Limit the output with
    /// --count, because `head` reads more than it shows
    #[arg(short = 'G', long, value_name = "ID", conflicts_with = "partitions")]
    group: Option<String>,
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
    #[arg(short, long, value_name = "N", allow_negative_numbers = true, value_parser = count)]
    count: Option<u64>,
    /// rpk's --count, for which 0 means no limit
    #[arg(short, long, hide = true, conflicts_with = "count")]
    num: Option<u64>,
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

/// For kcat and Kafka's consumer, -1 means no limit.
fn count(text: &str) -> Result<u64, std::num::ParseIntError> {
    if text == "-1" {
        Ok(u64::MAX)
    } else {
        text.parse()
    }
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
        if span.from == Bound::Stored && self.group.is_none() {
            let reason = format!("--offset stored needs --group; without one, it must be {BOUNDS}");
            return Err(Failure::Usage(reason));
        }
        self.connect.warn_of_ignored_keys(&[
            ("group.id", "--group"),
            ("auto.offset.reset", "--offset"),
            ("isolation.level", "--isolation"),
        ]);
        let printer = self.printer()?;
        let client = &mut self.connect.client();
        let mut reader = Reader::new(&self.topic, self.isolation(), self.txn, self.count());
        let mut member = (self.group.as_ref()).map(|group| Member::new(client, group, &self.topic));
        let mut out = io::BufWriter::with_capacity(OUTPUT_BUFFER_LEN, io::stdout().lock());
        let reading = self.read(
            client,
            span,
            &mut reader,
            member.as_mut(),
            &printer,
            &mut out,
        );
        let stop_reason = tokio::select! {
            biased;
            _ = signals.next() => Ok(StopReason::Done),
            stop_reason = reading => stop_reason,
        };
        let flushed = out.flush();
        let mut committed = Ok(());
        if let Some(member) = &mut member {
            if flushed.is_ok() && stop_reason == Ok(StopReason::Done) && is_drained(client).await {
                member.printed = reader.positions();
            }
            committed = member.leave(client).await;
        }
        // The reader may have closed the pipe, as `head` does.
        if stop_reason? != StopReason::OutputClosed {
            check_write(flushed)?;
        }
        committed.map(|()| String::new())
    }

    async fn read(
        &self,
        client: &mut Client,
        span: Span,
        reader: &mut Reader,
        member: Option<&mut Member>,
        printer: &Printer,
        out: &mut impl Write,
    ) -> Result<StopReason, Failure> {
        let selected = self.selected_partitions(client).await?;
        let is_endless = span.until.is_none() && self.count().is_none();
        let retry_forever = is_endless && self.connect.timeout().is_none();
        // Resolved once, so that a rebalance moves neither the start nor the end.
        let mut ranges = self.resolve(client, &selected, span).await?;
        let Some(member) = member else {
            reader.assign(&ranges);
            return reader.run(client, printer, out, None, retry_forever).await;
        };
        let mut is_start_requested =
            self.offsets.contains(&span.from) && span.from != Bound::Stored;
        loop {
            reader.assign(&BTreeMap::new());
            let assigned = member.join(client, retry_forever).await?;
            // Partitions may have been added or trimmed since the start.
            let partitions: Vec<PartitionId> = assigned.keys().cloned().collect();
            let from = Bound::Beginning;
            for (tp, range) in self
                .resolve(client, &partitions, Span { from, ..span })
                .await?
            {
                let known = ranges.entry(tp).or_insert(range);
                known.log_start = range.log_start;
                known.log_end = range.log_end;
            }
            if std::mem::take(&mut is_start_requested) && assigned.values().any(Option::is_some) {
                print_diagnostic(&START_IGNORED);
            }
            reader.assign(&ranges::resume(&ranges, &assigned));
            if assigned.is_empty() && span.until.is_none() {
                while member.keep_alive(client).await? {
                    client.sleep(RETRY_BACKOFF).await;
                }
                continue;
            }
            match reader
                .run(client, printer, out, Some(member), retry_forever)
                .await?
            {
                StopReason::Rebalance => {}
                stop_reason => return Ok(stop_reason),
            }
        }
    }

    async fn resolve(
        &self,
        client: &mut Client,
        partitions: &[PartitionId],
        span: Span,
    ) -> Result<BTreeMap<PartitionId, Range>, Failure> {
        ranges::resolve(client, &self.topic, partitions, span, self.isolation()).await
    }

    fn isolation(&self) -> Isolation {
        match self.isolation {
            Some(level) => level.into(),
            None if self.txn => Isolation::ReadUncommitted,
            None => Isolation::ReadCommitted,
        }
    }

    fn count(&self) -> Option<u64> {
        let count = self.count.filter(|it| *it != u64::MAX);
        count.or(self.num.filter(|it| *it != 0))
    }

    /// The partitions that are read.
    async fn selected_partitions(&self, client: &mut Client) -> Result<Vec<PartitionId>, Failure> {
        let cluster =
            Cluster::load_checked(client, Some(std::slice::from_ref(&self.topic))).await?;
        let all = cluster.partitions_of(&self.topic).map(|(tp, _)| tp.clone());
        let mut selected: Vec<PartitionId> = all.collect();
        // For kcat, -1 means all.
        if !matches!(self.partitions[..], [] | [-1]) {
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
            decoder: self.schemas.decoder(&self.connect.options(), &self.topic)?,
            null: if self.null { b"NULL" } else { b"" },
            with_txn_status: self.txn,
            is_terminal: io::stdout().is_terminal(),
        })
    }
}

/// Whether the reader of the output takes the rest of it soon.
async fn is_drained(client: &Client) -> bool {
    let limit = client.retry_for(PIPE_PATIENCE);
    loop {
        match pipe::state() {
            Ok(Pipe::Unread) if !limit.is_expired() => client.sleep(PIPE_INTERVAL).await,
            state => return matches!(state, Ok(Pipe::Drained)),
        }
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
