//! The records that `fencepost drill` feeds to the application under test. They are split into
//! consecutive slices, so that a fault can be injected between two of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gateway_client::ConnectOptions;
use gateway_client::batch_builder::{BatchBuilder, partition_of};
use gateway_client::leaders::Scope;
use gateway_client::producer::sender::Sender;
use gateway_client::producer::session::Session;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::PartitionId;
use gateway_commands::output::Failure;
use gateway_commands::schemas::Encoders;
use gateway_formats::text::read_text;
use gateway_schemas::{Registry, Role};
use store_adapter::runtime::Env;
use twox_hash::XxHash64;

use super::Drill;
use super::records::{self, Record};

pub(super) const SLICES: usize = 5;
const FILE_MIB_MAX: u64 = 16;
const DEFAULT_RECORDS: u64 = 1_000;

/// One batch for each partition that the slice has records for.
pub(super) type Slice = BTreeMap<PartitionId, BatchBuilder>;

pub(super) struct Input {
    pub(super) topics: BTreeSet<String>,
    /// At least one, and none is empty.
    pub(super) slices: Vec<Slice>,
    /// The same records in finer slices, for runs with a backlog.
    pub(super) tenths: Vec<Slice>,
    /// The same again, for a steady stream.
    pub(super) stream: Vec<Slice>,
    /// It also decodes the output.
    pub(super) registry: Option<Registry>,
}

pub(super) fn topic_and_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (topic, file) = text.split_once('=').ok_or("must be TOPIC=FILE")?;
    Ok((topic.to_owned(), file.into()))
}

fn read_file<T>(path: &Path, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, Failure> {
    let text = read_text(path, FILE_MIB_MAX).map_err(|it| it.to_string());
    text.and_then(|it| parse(&it))
        .map_err(|reason| Failure::Usage(format!("{}: {reason}", path.display())))
}

fn default_records(seed: u64) -> Vec<Record> {
    let record = |id: u64| {
        let random = XxHash64::oneshot(seed, &id.to_be_bytes());
        let (user, amount) = (format!("user-{}", random % 50), (random >> 32) % 1_000);
        let value = format!(r#"{{"id":{id},"user":"{user}","amount":{amount}}}"#);
        Record {
            key: Some(user.into()),
            value: Some(value.into()),
            ..Record::default()
        }
    };
    (0..DEFAULT_RECORDS).map(record).collect()
}

fn parse(text: &str, delimiter: Option<&str>, encoders: &Encoders) -> Result<Vec<Record>, String> {
    if text.contains('\0') {
        return Err("the file contains NUL bytes; save it as UTF-8 text".to_owned());
    }
    let record = |(number, line): (_, &str)| {
        let encode = |role, text: Option<&str>| {
            encoders
                .encode(role, text.map(str::as_bytes), &mut Vec::new())
                .map(|it| it.map(<[u8]>::to_vec))
                .map_err(|reason| format!("line {number}: {reason}"))
        };
        let (key, value) = delimiter.and_then(|it| line.split_once(it)).unzip();
        Ok(Record {
            key: encode(Role::Key, key)?,
            value: encode(Role::Value, value.or(Some(line)))?,
            ..Record::default()
        })
    };
    let records: Vec<_> = records::lines(text)
        .map(record)
        .collect::<Result<_, String>>()?;
    if records.is_empty() {
        return Err("the file has no records".to_owned());
    }
    Ok(records)
}

impl Input {
    pub(super) async fn read(
        drill: &Drill,
        connect: &ConnectOptions,
        registry: Option<Registry>,
    ) -> Result<Self, Failure> {
        let mut by_topic: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        let delimiter = drill
            .key_delimiter
            .as_ref()
            .map(|it| it.replace("\\t", "\t"));
        for (topic, path) in &drill.input {
            let encoders = drill
                .schemas
                .encoders(connect, topic, delimiter.is_some())
                .await?;
            let records = read_file(path, |text| parse(text, delimiter.as_deref(), &encoders))?;
            by_topic.entry(topic.clone()).or_default().extend(records);
        }
        let has_keys = by_topic.values().flatten().any(|it| it.key.is_some());
        if let Some(delimiter) = drill.key_delimiter.as_ref().filter(|_| !has_keys) {
            let reason =
                format!("no line of an --input file contains the key delimiter '{delimiter}'");
            return Err(Failure::Usage(reason));
        }
        for path in &drill.records {
            for (topic, record) in read_file(path, records::parse)? {
                by_topic.entry(topic).or_default().push(record);
            }
        }
        if by_topic.is_empty() {
            by_topic.insert("input".to_owned(), default_records(drill.seed));
        }
        let (partitions, now_ms) = (drill.partitions.into(), Env::real().clock.wall_ms());
        Ok(Self {
            slices: slices(&by_topic, SLICES, partitions, now_ms),
            stream: slices(&by_topic, 200, partitions, now_ms),
            tenths: slices(&by_topic, 10, partitions, now_ms),
            registry,
            topics: by_topic.into_keys().collect(),
        })
    }
}

/// Builds the batches once, so that every run gets the same timestamps.
fn slices(
    by_topic: &BTreeMap<String, Vec<Record>>,
    count: usize,
    partitions: u32,
    now_ms: i64,
) -> Vec<Slice> {
    let mut slices = vec![Slice::new(); count];
    for (topic, records) in by_topic {
        for ((index, record), round_robin) in
            records.iter().enumerate().zip((0..partitions).cycle())
        {
            let key = record.key.as_deref();
            let keyless = record.partition.map_or(round_robin, |it| it % partitions);
            let partition = key
                .map_or(keyless, |key| partition_of(key, partitions))
                .cast_signed();
            let batch =
                slices[index * count / records.len()].entry(PartitionId::new(topic, partition));
            batch.or_default().push(
                0,
                record.timestamp.unwrap_or(now_ms),
                (key, record.value.as_deref()),
                &record.headers,
            );
        }
    }
    slices.into_iter().filter(|it| !it.is_empty()).collect()
}

/// Writes the records in transactions that are aborted, one for each topic.
pub(super) async fn write_aborted(
    remote: &mut ClusterClient,
    slice: &Slice,
) -> Result<(), Failure> {
    let client = &mut remote.client;
    // Other drills may use the same cluster.
    let id = format!("fencepost-drill-{}", uuid::Uuid::new_v4());
    let session = Session::begin_transactional(client, &id).await?;
    let mut sender = Sender::new(session, (*remote.cluster).clone(), Scope::Cluster);
    sender
        .send(client, slice.clone())
        .await
        .map_err(|it| it.reason)?;
    // `false` aborts.
    Ok(sender.end(client, false).await?)
}
