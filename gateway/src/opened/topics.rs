//! Decides which topics there are, from the replicas and any metadata. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use admin_api::views::OFFSETS_TOPIC;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::TXN_TOPIC;
use uuid::Uuid;

use super::Options;
use super::layout::Replica;
use super::metadata::{Described, Metadata};
use super::partition::Partition;
use super::scan::Rules;

/// Kafka's default for both coordinators.
const SLOTS: i32 = 50;
pub(super) const POLICY: &str = "cleanup.policy";
const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];

/// The replicas of one name, by partition.
type Found = BTreeMap<i32, Vec<Replica>>;

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) id: Uuid,
    /// Its own, and the defaults that are known. Static ones are in none of the files.
    pub(super) configs: BTreeMap<String, String>,
    pub(super) was_cleaned: bool,
    pub(super) partitions: Vec<Partition>,
}

pub(super) fn is_internal(name: &str) -> bool {
    [OFFSETS_TOPIC, TXN_TOPIC, "__share_group_state"].contains(&name)
}

pub(super) fn assemble(
    replicas: BTreeMap<PartitionId, Vec<Replica>>,
    metadata: Option<&Metadata>,
    options: &Options,
    warnings: &mut Vec<String>,
) -> BTreeMap<String, Topic> {
    let described = metadata.iter().flat_map(|it| &it.topics);
    let mut all: BTreeMap<_, _> = described.map(|it| (it.0.clone(), Found::new())).collect();
    for (id, replicas) in replicas {
        all.entry(id.topic)
            .or_default()
            .insert(id.partition, replicas);
    }
    let defaults = defaults(metadata, options, warnings);
    let mut topics = BTreeMap::new();
    for (name, mut found) in all {
        let described = metadata
            .and_then(|it| it.topics.get(&name))
            .filter(|it| !it.id.is_nil());
        let is_other = |id: Uuid| {
            described.is_some_and(|it| it.id != id)
                || metadata.is_some_and(|it| it.deleted.contains(&id))
        };
        for replicas in found.values_mut() {
            for it in replicas.extract_if(.., |it| it.topic_id.is_some_and(is_other)) {
                let reason = "the metadata log has no such topic ID";
                warnings.push(format!("left out {}: {reason}", it.dir.display()));
            }
        }
        if described.is_some() {
            found.retain(|_, it| !it.is_empty());
        } else if found.values().all(Vec::is_empty) && (metadata.is_some() || found.is_empty()) {
            continue;
        } else if metadata.is_some() {
            warnings.push(format!(
                "the metadata log lacks topic {name}, so it may be older"
            ));
        }
        let ids: BTreeSet<_> = found
            .values()
            .flatten()
            .filter_map(|it| it.topic_id)
            .collect();
        if ids.len() > 1 {
            warnings.push(format!(
                "left out every replica of {name}, which has had several topic IDs; add a \
                 directory with the metadata log, or open fewer directories"
            ));
            found.values_mut().for_each(Vec::clear);
        }
        let id = described.map(|it| it.id).or(ids.first().copied());
        let id = id.unwrap_or_else(|| invented_id(&name));
        let topic = Topic::new(&name, id, described, found, options, &defaults);
        topics.insert(name, topic);
    }
    topics
}

/// The brokers' defaults, as topic configs.
fn defaults(
    metadata: Option<&Metadata>,
    options: &Options,
    warnings: &mut Vec<String>,
) -> BTreeMap<String, String> {
    let mut all = options.defaults.clone();
    for (key, value) in metadata.iter().flat_map(|it| it.defaults()) {
        if let Some(value) = value {
            all.insert(key.to_owned(), value.to_owned());
        } else if !all.contains_key(key) {
            warnings.push(format!(
                "a broker has its own default for {key}, so none applies; choose it with --override"
            ));
        }
    }
    all
}

/// It stays the same, so that an import can resume.
fn invented_id(name: &str) -> Uuid {
    let hash = |seed| u128::from(crc32c::crc32c_append(seed, name.as_bytes()));
    let reversed = crc32c::crc32c(&name.bytes().rev().collect::<Vec<_>>());
    Uuid::from_u128(1 << 126 | hash(0) << 32 | u128::from(reversed))
}

impl Topic {
    fn new(
        name: &str,
        id: Uuid,
        described: Option<&Described>,
        mut found: Found,
        options: &Options,
        defaults: &BTreeMap<String, String>,
    ) -> Self {
        let mut configs = described.map(|it| it.configs.clone()).unwrap_or_default();
        configs.retain(|key, _| !(options.ignores_retention && RETENTION.contains(&&**key)));
        for (key, value) in defaults.iter().filter(|_| !is_internal(name)) {
            configs.entry(key.clone()).or_insert_with(|| value.clone());
        }
        let in_sync = described.map(|it| &it.partitions);
        let count = in_sync.map(|it| it.last_key_value().map_or(0, |it| it.0 + 1));
        let known = options.partition_count(name).or(count);
        let assumed = if is_internal(name) { SLOTS } else { 0 };
        let seen = found.last_key_value().map_or(0, |it| it.0 + 1);
        let was_cleaned = is_internal(name) || found.values().flatten().any(|it| it.was_cleaned);
        let rules = Rules {
            allows_gaps: options.allows_gaps
                || was_cleaned
                || configs.get(POLICY).is_some_and(|it| it.contains("compact"))
                || described.is_some_and(|it| it.was_compacted),
            allows_late_start: options.allows_late_start,
            stop_at: None,
        };
        let partitions = (0..known.unwrap_or(assumed).max(seen)).map(|index| {
            let mut partition = Partition::new(found.remove(&index).unwrap_or_default(), rules);
            partition.is_stale = (in_sync.and_then(|it| it.get(&index)))
                .is_some_and(|it| is_stale(&partition.replicas, it));
            if options.stops_at_high_watermark {
                partition.rules.stop_at = partition.high_watermark();
                if partition.rules.stop_at.is_none() {
                    partition.replicas.clear();
                }
            }
            partition
        });
        Self {
            id,
            configs,
            was_cleaned,
            partitions: partitions.collect(),
        }
    }

    /// Whether a static default decides if its retention deletes anything.
    pub(super) fn lacks_policy(&self) -> bool {
        let is_limited =
            |key: &&str| (self.configs.get(*key)).is_some_and(|it| !it.starts_with('-'));
        !self.configs.contains_key(POLICY) && RETENTION.iter().any(is_limited)
    }
}

/// Whether all of these are known to be followers that had fallen behind.
fn is_stale(replicas: &[Replica], in_sync: &[i32]) -> bool {
    let is_behind = |it: &Replica| it.broker.is_some_and(|it| !in_sync.contains(&it));
    !in_sync.is_empty() && !replicas.is_empty() && replicas.iter().all(is_behind)
}
