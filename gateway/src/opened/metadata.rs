//! Replays KRaft's metadata log for the topics, their configs and their in-sync replicas. Its other
//! records, which hold secrets, are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Buf as _;
use gateway_client::compact;
use store_adapter::batch::BatchHeader;
use uuid::Uuid;

use super::batches::Batches;
use super::files::FileError;
use super::layout::Replica;
use super::parse::PARTITIONS_MAX;
use super::replay::{ReplayError, each_record};
use super::scan::{Rules, scan};
use crate::handlers::shared::config_resource::{BROKER, TOPIC};

const TOPIC_RECORD: usize = 2;
const PARTITION_RECORD: usize = 3;
const CONFIG_RECORD: usize = 4;
const PARTITION_CHANGE_RECORD: usize = 5;
const REMOVE_TOPIC_RECORD: usize = 9;
const BEGIN_RECORD: usize = 23;
const END_RECORD: usize = 24;
const ABORT_RECORD: usize = 25;
/// The lowest tag of a change.
const ISR_TAG: usize = 0;
/// The topic configs that decide what a copy keeps and accepts, by their brokers' defaults.
pub(super) const INHERITED: [(&str, &str); 3] = [
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("message.max.bytes", "max.message.bytes"),
];

#[derive(Debug, Clone, Default)]
pub(super) struct Described {
    pub(super) id: Uuid,
    /// The in-sync replicas of each partition.
    pub(super) partitions: BTreeMap<i32, Vec<i32>>,
    pub(super) configs: BTreeMap<String, String>,
    pub(super) was_compacted: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Metadata {
    pub(super) topics: BTreeMap<String, Described>,
    pub(super) deleted: BTreeSet<Uuid>,
    names: BTreeMap<Uuid, String>,
    /// Dynamic defaults as topic configs, by broker. The cluster's have an empty name.
    defaults: BTreeMap<String, BTreeMap<String, String>>,
    /// The state before an open transaction.
    committed: Option<Box<Self>>,
}

fn uuid(bytes: &mut &[u8]) -> Option<Uuid> {
    bytes.try_get_u128().ok().map(Uuid::from_u128)
}

fn brokers(bytes: &mut &[u8]) -> Option<Vec<i32>> {
    let len = compact::count(bytes)?.checked_mul(4)?;
    let ids = bytes.split_off(..len)?.chunks_exact(4);
    Some(ids.map(|mut it| it.get_i32()).collect())
}

impl Metadata {
    /// Reads the copy that reaches furthest, and returns its directory too.
    pub(super) fn newest(
        copies: Vec<Replica>,
        warnings: &mut Vec<String>,
    ) -> Result<(Self, PathBuf), String> {
        let mut readable = Vec::new();
        let mut cause = "no copy has a segment".to_owned();
        for copy in copies {
            match Self::read(&copy) {
                Ok((metadata, reached)) => readable.push((reached, (metadata, copy.dir))),
                Err(error) => {
                    warnings.push(format!("left out {}: {error}", copy.dir.display()));
                    cause = error.to_string();
                }
            }
        }
        let newest = readable.into_iter().max_by_key(|it| it.0);
        let advice = "pass --ignore-metadata to do without topic configs and partition counts";
        (newest.map(|it| it.1)).ok_or_else(|| format!("the metadata log: {cause}; {advice}"))
    }

    /// Returns the state, and the offset that it has reached.
    fn read(replica: &Replica) -> Result<(Self, i64), ReplayError> {
        let mut metadata = Self::default();
        let mut from = 0;
        if let Some(snapshot) = &replica.snapshot {
            let file = &snapshot.file;
            let mut batches = Batches::new(file);
            let mut position = 0;
            let mut has_footer = false;
            while position < file.len {
                let batch = (batches.at(position)?).map_err(|it| FileError::new(&file.path, it))?;
                metadata.apply_batch(batch.header(), batch.bytes(), 0)?;
                has_footer = position > 0 && batch.header().is_control();
                position += batch.bytes().len() as u64;
            }
            if !has_footer {
                return Err(FileError::new(&file.path, "it is incomplete").into());
            }
            from = snapshot.base;
        }
        let first = replica.segments.partition_point(|it| it.base <= from);
        let missing = || FileError::new(&replica.dir, format!("no file has offset {from}"));
        let segments = &replica.segments[first.checked_sub(1).ok_or_else(missing)?..];
        let rules = Rules {
            allows_late_start: true,
            ..Rules::default()
        };
        let log = scan(replica, segments, rules);
        log.replay(from, |header, batch| {
            metadata.apply_batch(header, batch, from)
        })?;
        let committed = metadata.committed.take();
        Ok((committed.map_or(metadata, |it| *it), log.end.max(from)))
    }

    fn apply_batch(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        from: i64,
    ) -> Result<(), ReplayError> {
        each_record(header, batch, |offset, it| match it.value {
            Some(value) if offset >= from => self.apply(value),
            _ => Some(()),
        })
    }

    /// The cluster's dynamic defaults. A key is `None` if some broker has another value.
    pub(super) fn defaults(&self) -> BTreeMap<&str, Option<&str>> {
        let mut all = BTreeMap::new();
        for (broker, configs) in &self.defaults {
            for (key, value) in configs {
                let agreed = all
                    .entry(&**key)
                    .or_insert(broker.is_empty().then_some(&**value));
                agreed.take_if(|it| it != value);
            }
        }
        all
    }

    fn apply_partition(&mut self, bytes: &mut &[u8], is_change: bool) -> Option<()> {
        let index = (bytes.try_get_i32().ok()).filter(|it| (0..PARTITIONS_MAX).contains(it))?;
        let topic = self.topics.get_mut(self.names.get(&uuid(bytes)?)?)?;
        if !is_change {
            let _replicas = brokers(bytes)?;
        } else if compact::varint(bytes)? > 0 && compact::varint(bytes)? == ISR_TAG {
            let _len = compact::varint(bytes)?;
        } else {
            return Some(());
        }
        topic.partitions.insert(index, brokers(bytes)?);
        Some(())
    }

    fn apply_config(&mut self, bytes: &mut &[u8]) -> Option<()> {
        let kind = bytes.try_get_i8().ok()?;
        let name = compact::string(bytes)?.to_owned();
        let key = compact::string(bytes)?;
        let is_null = bytes.first() == Some(&0);
        let value = compact::string(bytes)?;
        let (configs, key) = match (kind, INHERITED.iter().find(|it| it.0 == key)) {
            (TOPIC, _) => {
                let topic = self.topics.entry(name).or_default();
                topic.was_compacted |= key == "cleanup.policy" && value.contains("compact");
                (&mut topic.configs, key)
            }
            (BROKER, Some(inherited)) => (self.defaults.entry(name).or_default(), inherited.1),
            _ => return Some(()),
        };
        configs.remove(key);
        configs.extend((!is_null).then(|| (key.to_owned(), value.to_owned())));
        Some(())
    }

    pub(super) fn apply(&mut self, mut value: &[u8]) -> Option<()> {
        let bytes = &mut value;
        let [_frame, kind, _version] = [(); 3].map(|()| compact::varint(bytes));
        match kind? {
            TOPIC_RECORD => {
                let name = compact::string(bytes)?.to_owned();
                let id = uuid(bytes)?;
                self.topics.entry(name.clone()).or_default().id = id;
                self.names.insert(id, name);
            }
            PARTITION_RECORD => self.apply_partition(bytes, false)?,
            PARTITION_CHANGE_RECORD => self.apply_partition(bytes, true)?,
            CONFIG_RECORD => self.apply_config(bytes)?,
            REMOVE_TOPIC_RECORD => {
                let id = uuid(bytes)?;
                self.topics.remove(&self.names.remove(&id)?);
                self.deleted.insert(id);
            }
            BEGIN_RECORD if self.committed.is_none() => self.committed = Some(self.clone().into()),
            END_RECORD => self.committed = None,
            ABORT_RECORD => *self = *self.committed.take()?,
            _ => {}
        }
        Some(())
    }
}
