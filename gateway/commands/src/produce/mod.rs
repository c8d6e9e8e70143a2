//! `fencepost produce`: writes records to a topic, with options modelled on kcat.
//!
//! The producer is always idempotent and uses `acks=all`. The command succeeds only if every record
//! is acknowledged. Memory is bounded: input is read only as fast as it is acknowledged.

mod input;
mod utf16;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use gateway_client::Client;
use gateway_client::batch_builder::{BatchBuilder, Header, partition_of};
use gateway_client::leaders::Scope;
use gateway_client::producer::sender::{AckedRecords, SendError, Sender, await_topic};
use gateway_client::producer::session::Session;
use gateway_client::producer::{BATCH_LEN, PENDING_LEN};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_schemas::Role;
use input::Input;
use serde::Serialize;
use store_adapter::runtime::Env;

use crate::connect::ConnectArgs;
use crate::output::bytes::Delimiter;
use crate::output::{
    Columns, Failure, Format, Row, Running, help, or_dash, print_diagnostic, render,
};
use crate::schemas::{EncodeArgs, Encoders};
use crate::signals::Signals;

/// Maximum number of queued input chunks to add to one send.
const CHUNKS_PER_SEND: usize = 8;

/// The values of `--compression`, with their numbers in a batch header.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Codec {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

/// kcat's value of `--partition` that selects no partition.
const ANY_PARTITION: i32 = -1;

/// Arguments of `fencepost produce`.
#[derive(Debug, Clone, Args)]
pub struct Produce {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Topic name
    topic: String,
    /// Write to this partition [default: chosen by key hash; any partition if there is no key]
    #[arg(short, long, value_name = "N", allow_negative_numbers = true)]
    partition: Option<i32>,
    /// Key for records that have no key in the input
    #[arg(short, long)]
    key: Option<String>,
    /// Delimiter between the key and the value in the input
    #[arg(short = 'K', long, value_name = "DELIM")]
    key_delimiter: Option<Delimiter>,
    /// Delimiter that ends each record [default: \n]. A carriage return before it stays in the
    /// record (use '\r\n' for Windows files), and an empty line is an empty record
    #[arg(short = 'D', long, value_name = "DELIM")]
    delimiter: Option<Delimiter>,
    /// Add a header to every record; NAME alone gives a null value; can be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<Header>,
    /// Compress the batches
    #[arg(
        short = 'z',
        long,
        value_enum,
        value_name = "CODEC",
        default_value = "none"
    )]
    compression: Codec,
    /// Send empty keys and values as null
    #[arg(short = 'Z', long)]
    null: bool,
    /// Exit after writing N records
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// Read records from this file instead of standard input
    #[arg(short = 'l', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Do not print the summary of written records
    #[arg(short, long)]
    quiet: bool,
    /// Write all records in one transaction with this transactional ID. It is committed at the end
    /// of the input and aborted on an error or interrupt
    #[arg(long, value_name = "ID")]
    txn: Option<String>,
    /// Transaction timeout, in milliseconds
    #[arg(
        long,
        value_name = "MS",
        default_value_t = 60_000,
        requires = "txn",
        value_parser = clap::value_parser!(i32).range(1..)
    )]
    txn_timeout: i32,
    #[command(flatten)]
    schemas: EncodeArgs,
}

#[allow(clippy::unnecessary_wraps, reason = "the form of a value parser")]
fn header(text: &str) -> Result<Header, String> {
    if let Some((name, value)) = text.split_once('=') {
        return Ok((name.into(), Some(value.into())));
    }
    // rpk separates the value with a colon, but a name may contain one too.
    if let Some((name, value)) = text.split_once(':') {
        print_diagnostic(&format!(
            "warning: -H {text} adds a header of that name with a null value; for a value, use \
             -H {name}={value}"
        ));
    }
    Ok((text.into(), None))
}

/// What was written to a partition.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct SummaryRow {
    topic: String,
    partition: i32,
    records: u64,
    first_offset: Option<i64>,
    last_offset: Option<i64>,
}

impl Row for SummaryRow {
    const COLUMNS: Columns<Self> = &[
        ("TOPIC", |it| it.topic.clone()),
        ("PARTITION", |it| it.partition.to_string()),
        ("RECORDS", |it| it.records.to_string()),
        ("FIRST-OFFSET", |it| or_dash(it.first_offset)),
        ("LAST-OFFSET", |it| or_dash(it.last_offset)),
    ];
}

impl Produce {
    /// Runs the command.
    pub fn run(mut self) -> Running<'static> {
        self.partition = self.partition.filter(|it| *it != ANY_PARTITION);
        Box::pin(self.execute())
    }

    async fn execute(self) -> Result<String, Failure> {
        // `--format help` only lists the output fields.
        if self.format == Format::Help {
            return help::<SummaryRow>();
        }
        self.connect.warn_of_ignored_keys(&[
            ("compression.type", "--compression"),
            ("compression.codec", "--compression"),
            ("transactional.id", "--txn"),
        ]);
        let signals = Signals::new()
            .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
        let source: Box<dyn Read + Send> = match &self.file {
            None => Box::new(io::stdin()),
            Some(path) => {
                let file = File::open(path);
                let path = path.display();
                let open_error = |error| Failure::Usage(format!("failed to open {path}: {error}"));
                Box::new(file.map_err(open_error)?)
            }
        };
        let encoders = self
            .schemas
            .encoders(
                &self.connect.options(),
                &self.topic,
                self.key.is_some() || self.key_delimiter.is_some(),
            )
            .await?;
        let client = &mut self.connect.client();
        let cluster = await_topic(client, &self.topic, true).await?;
        client.add_bootstrap(cluster.brokers.values());
        let partitions = self.partitions(&cluster)?;
        let transaction = self
            .txn
            .as_deref()
            .map(|transaction| (transaction, self.txn_timeout));
        // Obtains the producer ID and epoch.
        let session = Session::begin(client, transaction).await?;
        let env = Env::real();
        let random = env.random.next_u64();
        let delimiter = self.delimiter.clone().map_or(b"\n".to_vec(), |d| d.0);
        let mut run = Run {
            sender: Sender::new(session, cluster, Scope::ExistingTopic(self.topic.clone())),
            pending: BTreeMap::new(),
            sticky_index: usize::try_from(random % 0x7fff_ffff).unwrap_or(0),
            partitions,
            record_count: 0,
            args: &self,
            encoders,
        };
        let mut input = Input::begin(&env, source, delimiter);
        let outcome = run.send_all(client, &mut input, signals).await;
        run.finish(client, outcome).await
    }

    /// Partitions that records may go to.
    fn partitions(&self, cluster: &Cluster) -> Result<Partitions, Failure> {
        if let Some(partition) = self.partition {
            cluster.leader(&PartitionId::new(&self.topic, partition))?;
        }
        let available = cluster.leaders().into_keys().map(|tp| tp.partition);
        Ok(Partitions {
            count: u32::try_from(cluster.partitions.len()).unwrap_or(u32::MAX),
            available: available.collect(),
        })
    }
}

/// Partitions of the topic.
#[derive(Debug)]
struct Partitions {
    /// How many there are.
    count: u32,
    /// Those that have a leader.
    available: Vec<i32>,
}

/// Why the input was not written to its end.
enum RunError {
    Unacked(SendError),
    Input(String),
    /// A signal arrived. The records read before it were written.
    Interrupted,
}

struct Run<'a> {
    args: &'a Produce,
    sender: Sender,
    encoders: Encoders,
    pending: BTreeMap<i32, BatchBuilder>,
    partitions: Partitions,
    /// Selects the partition for records without a key, until the next send.
    sticky_index: usize,
    /// Records read so far. Error messages identify a record by this count.
    record_count: u64,
}

impl Run<'_> {
    /// Sends the whole input.
    async fn send_all(
        &mut self,
        client: &mut Client,
        input: &mut Input,
        mut signals: Signals,
    ) -> Result<(), RunError> {
        let mut is_interrupted = false;
        while !self.reached_count() {
            let chunk = if is_interrupted {
                input.next_remaining().await
            } else {
                tokio::select! {
                    biased;
                    _ = signals.next() => {
                        is_interrupted = true;
                        input.stop();
                        continue;
                    }
                    chunk = input.next() => chunk,
                }
            };
            let Some(chunk) = chunk else { break };
            self.append_chunk(client, chunk).await?;
            // Add the input that has arrived meanwhile to the same send.
            for _ in 0..CHUNKS_PER_SEND {
                let Some(chunk) = input.try_next() else { break };
                self.append_chunk(client, chunk).await?;
            }
            self.send(client).await?;
        }
        self.send(client).await?;
        if is_interrupted {
            return Err(RunError::Interrupted);
        }
        Ok(())
    }

    fn reached_count(&self) -> bool {
        self.args
            .count
            .is_some_and(|count| self.record_count >= count)
    }

    async fn append_chunk(
        &mut self,
        client: &mut Client,
        chunk: input::Chunk,
    ) -> Result<(), RunError> {
        let lines = match chunk {
            Ok(lines) => lines,
            Err(reason) => {
                // The records before the input error are valid.
                self.send(client).await?;
                return Err(RunError::Input(reason));
            }
        };
        let mut buffers = [Vec::new(), Vec::new()];
        for line in lines {
            if self.reached_count() {
                break;
            }
            self.append_record(client, &line, &mut buffers).await?;
        }
        Ok(())
    }

    async fn append_record(
        &mut self,
        client: &mut Client,
        line: &Bytes,
        [key_buffer, value_buffer]: &mut [Vec<u8>; 2],
    ) -> Result<(), RunError> {
        let (args, mut line) = (self.args, &line[..]);
        if self.encoders.encodes_values() {
            line = line.strip_suffix(b"\r").unwrap_or(line);
            if line.trim_ascii().is_empty() && !args.null {
                return Ok(());
            }
        }
        let (key, value) = match &args.key_delimiter {
            Some(Delimiter(delimiter)) => split(line, delimiter),
            None => (None, line),
        };
        let key = key.or(args.key.as_deref().map(str::as_bytes));
        let is_null = |bytes: &[u8]| args.null && bytes.is_empty();
        let key = key.filter(|key| !is_null(key));
        let value = Some(value).filter(|value| !is_null(value));
        let (key, value) = match (
            self.encoders.encode(Role::Key, key, key_buffer),
            self.encoders.encode(Role::Value, value, value_buffer),
        ) {
            (Ok(key), Ok(value)) => (key, value),
            (Err(reason), _) | (_, Err(reason)) => {
                self.send(client).await?;
                let number = self.record_count + 1;
                return Err(RunError::Input(format!("record {number}: {reason}")));
            }
        };
        let len = key.unwrap_or_default().len() + value.unwrap_or_default().len();
        let partition = self.partition(key);
        let full = self
            .pending
            .get(&partition)
            .is_some_and(|batch| !batch.is_empty() && batch.len() + len > BATCH_LEN);
        let total: usize = self.pending.values().map(BatchBuilder::len).sum();
        if full || total > PENDING_LEN {
            self.send(client).await?;
        }
        self.record_count += 1;
        let batch = self.pending.entry(partition).or_default();
        batch.codec = args.compression as u8;
        batch.push(
            self.record_count,
            client.now_ms(),
            (key, value),
            &args.headers,
        );
        Ok(())
    }

    fn partition(&self, key: Option<&[u8]>) -> i32 {
        if let Some(partition) = self.args.partition {
            return partition;
        }
        if let Some(key) = key {
            let partition = partition_of(key, self.partitions.count);
            return i32::try_from(partition).unwrap_or(0);
        }
        let available = &self.partitions.available;
        let index = self.sticky_index % available.len().max(1);
        available.get(index).copied().unwrap_or(0)
    }

    async fn send(&mut self, client: &mut Client) -> Result<(), RunError> {
        let pending = std::mem::take(&mut self.pending);
        if pending.is_empty() {
            return Ok(());
        }
        self.sticky_index = self.sticky_index.wrapping_add(1);
        let batches = pending
            .into_iter()
            .map(|(index, batch)| (PartitionId::new(&self.args.topic, index), batch));
        let sent = self.sender.send(client, batches.collect()).await;
        sent.map_err(RunError::Unacked)
    }

    /// Ends the transaction and reports the written records.
    async fn finish(
        mut self,
        client: &mut Client,
        outcome: Result<(), RunError>,
    ) -> Result<String, Failure> {
        let error = match outcome {
            Ok(()) => {
                let committed = self.sender.end(client, true).await;
                return match committed {
                    Ok(()) => self.summary(),
                    Err(reason) => Err(Failure::from(reason.clone())
                        .with_text(format!("{reason}; {COMMIT_UNKNOWN_HINT}"))),
                };
            }
            Err(RunError::Interrupted) if self.args.txn.is_none() => return self.summary(),
            Err(error) => error,
        };
        let acked = self.sender.total();
        let (failure, message) = match error {
            RunError::Unacked(unacked) => {
                let written = if unacked.is_unwritten {
                    "was not written"
                } else {
                    "may have been written"
                };
                let record = unacked.record;
                let message = format!(
                    "{}; record {record} {written}; records acknowledged: {acked}",
                    unacked.reason
                );
                (Failure::from(unacked.reason), message)
            }
            RunError::Input(reason) => {
                let message = format!("{reason}; earlier records acknowledged: {acked}");
                (Failure::Usage(String::new()), message)
            }
            RunError::Interrupted => (Failure::Rejected(String::new()), "interrupted".to_owned()),
        };
        if self.args.txn.is_none() {
            let failure = failure.with_text(message);
            return Err(failure.with_output(self.summary()?));
        }
        let message = match self.sender.end(client, false).await {
            Ok(()) => format!("{message}; the transaction was aborted"),
            Err(reason) => {
                format!("{message}; abort failed, leaving the transaction to time out: {reason}")
            }
        };
        Err(failure.with_text(message))
    }

    fn summary(&self) -> Result<String, Failure> {
        if self.args.quiet {
            return Ok(String::new());
        }
        let rows = self
            .sender
            .acked()
            .iter()
            .map(|(PartitionId { partition, .. }, acked)| {
                let AckedRecords {
                    records,
                    first_offset,
                    last_offset,
                } = *acked;
                SummaryRow {
                    topic: self.args.topic.clone(),
                    partition: *partition,
                    records,
                    first_offset,
                    last_offset,
                }
            });
        let rows: Vec<SummaryRow> = rows.collect();
        render(&rows, self.args.format)
    }
}

const COMMIT_UNKNOWN_HINT: &str =
    "the outcome of the transaction is unknown; check with `fencepost txn describe`";

/// Key and value of a line; one without a delimiter has no key.
fn split<'a>(line: &'a [u8], delimiter: &[u8]) -> (Option<&'a [u8]>, &'a [u8]) {
    let found = line
        .windows(delimiter.len())
        .position(|part| part == delimiter);
    match found {
        Some(index) => {
            let (key, rest) = line.split_at(index);
            (Some(key), rest.get(delimiter.len()..).unwrap_or_default())
        }
        None => (None, line),
    }
}
