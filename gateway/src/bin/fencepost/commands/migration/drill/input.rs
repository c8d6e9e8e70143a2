//! The records that a drill feeds to the application, in slices.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use gateway::config::read_text;
use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};
use store_adapter::runtime::Env;
use twox_hash::XxHash64;

use super::Drill;
use crate::client::topics::Place;
use crate::commands::produce::batch::{Pending, Producer, partition_of};
use crate::output::Failure;

pub(super) const SLICES: usize = 5;
const FILE_MIB_MAX: u64 = 16;
const DEFAULT_RECORDS: u64 = 1_000;

/// A key and a value.
type Record = (Option<String>, String);

pub(super) struct Input {
    pub(super) topics: BTreeSet<String>,
    /// Each slice has one batch for each partition that it has records for.
    pub(super) slices: [BTreeMap<Place, Bytes>; SLICES],
}

pub(super) fn topic_and_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (topic, file) = text.split_once('=').ok_or("must be TOPIC=FILE")?;
    Ok((topic.to_owned(), file.into()))
}

fn generated(seed: u64) -> Vec<Record> {
    let record = |id: u64| {
        let random = XxHash64::oneshot(seed, &id.to_be_bytes());
        let (user, amount) = (format!("user-{}", random % 50), (random >> 32) % 1_000);
        let value = format!(r#"{{"id":{id},"user":"{user}","amount":{amount}}}"#);
        (Some(user), value)
    };
    (0..DEFAULT_RECORDS).map(record).collect()
}

impl Input {
    pub(super) fn read(drill: &Drill) -> Result<Self, Failure> {
        let mut all: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        let delimiter = drill
            .key_delimiter
            .as_ref()
            .map(|it| it.replace("\\t", "\t"));
        for (topic, path) in &drill.input {
            let failed =
                |why: &dyn std::fmt::Display| Failure::Usage(format!("{}: {why}", path.display()));
            let text = read_text(path, FILE_MIB_MAX).map_err(|error| failed(&error))?;
            let lines = text
                .split(['\n', '\r'])
                .filter(|line| !line.trim().is_empty());
            let records = all.entry(topic.clone()).or_default();
            records.extend(lines.map(|line| {
                match delimiter.as_ref().and_then(|it| line.split_once(it)) {
                    Some((key, value)) => (Some(key.to_owned()), value.to_owned()),
                    None => (None, line.to_owned()),
                }
            }));
            if records.is_empty() {
                return Err(failed(&"the file has no records"));
            }
        }
        if all.is_empty() {
            all.insert("input".to_owned(), generated(drill.seed));
        }
        Ok(Self {
            slices: slices(&all, drill.partitions.into()),
            topics: all.into_keys().collect(),
        })
    }
}

/// Every run gets the same batches, and so the same timestamps.
fn slices(
    all: &BTreeMap<String, Vec<Record>>,
    partitions: u32,
) -> [BTreeMap<Place, Bytes>; SLICES] {
    let now_ms = Env::real().clock.wall_ms();
    let mut slices: [BTreeMap<Place, Pending>; SLICES] = Default::default();
    for (topic, records) in all {
        for ((at, (key, value)), turn) in records.iter().enumerate().zip((0..partitions).cycle()) {
            let key = key.as_ref().map(String::as_bytes);
            let partition = key
                .map_or(turn, |key| partition_of(key, partitions))
                .cast_signed();
            let batch = slices[at * SLICES / records.len()].entry((topic.clone(), partition));
            batch
                .or_default()
                .push(0, now_ms, (key, Some(value.as_bytes())), &[]);
        }
    }
    let producer = Producer {
        id: ProducerId(-1),
        epoch: ProducerEpoch(-1),
        is_transactional: false,
    };
    let encode =
        |(place, it): (Place, Pending)| (place, it.batch(producer, Sequence(-1)).bytes().clone());
    slices.map(|slice| slice.into_iter().map(encode).collect())
}
