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

/// The replicas of one name, by partition.
type Found = BTreeMap<i32, Vec<Replica>>;

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) id: Uuid,
    /// Its own, and some dynamic defaults. Static defaults are in none of the files.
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
    let defaults = metadata.map(Metadata::defaults).unwrap_or_default();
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
        let mut configs = defaults.clone();
        configs.retain(|_, _| !is_internal(&name));
        configs.extend(described.iter().flat_map(|it| it.configs.clone()));
        let topic = Topic::new(&name, id, described, configs, found, options);
        topics.insert(name, topic);
    }
    topics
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
        mut configs: BTreeMap<String, String>,
        mut found: Found,
        options: &Options,
    ) -> Self {
        let known = (options.partition_count(name)).or(described.map(|it| it.partitions));
        let assumed = if is_internal(name) { SLOTS } else { 0 };
        let seen = found.last_key_value().map_or(0, |it| it.0 + 1);
        let was_cleaned = is_internal(name) || found.values().flatten().any(|it| it.was_cleaned);
        let policy = configs.get("cleanup.policy");
        let is_compacted = policy.is_some_and(|it| it.contains("compact"));
        if was_cleaned && policy.is_none() {
            // A static default compacts it, under which its retention may have had no effect.
            configs.retain(|key, _| !key.starts_with("retention."));
        }
        let rules = Rules {
            allows_gaps: options.allows_gaps
                || was_cleaned
                || is_compacted
                || described.is_some_and(|it| it.was_compacted),
            stop_at: None,
        };
        let partitions = (0..known.unwrap_or(assumed).max(seen)).map(|index| {
            let mut partition = Partition::new(found.remove(&index).unwrap_or_default(), rules);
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
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(text: &str) -> Vec<u8> {
        [&[u8::try_from(text.len() + 1).unwrap()], text.as_bytes()].concat()
    }

    #[test]
    fn a_topic_inherits_dynamic_defaults_and_no_other_broker_config() {
        let mut metadata = Metadata::default();
        let topic = [&[1, 2, 0], &string("t")[..], &[7; 16]].concat();
        metadata.apply(&topic).unwrap();
        for (kind, texts) in [
            (4, ["1", "log.cleanup.policy", "compact"]),
            (4, ["", "log.cleanup.policy", "delete"]),
            (4, ["", "message.max.bytes", "5"]),
            (4, ["", "ssl.key.password", "secret"]),
            (2, ["t", "max.message.bytes", "6"]),
        ] {
            let record = [vec![1, 4, 0, kind], texts.map(string).concat()].concat();
            metadata.apply(&record).unwrap();
        }
        let options = Options::default();
        let topics = assemble(BTreeMap::new(), Some(&metadata), &options, &mut Vec::new());
        assert_eq!(
            format!("{:?}", topics["t"].configs),
            r#"{"cleanup.policy": "compact", "max.message.bytes": "6"}"#
        );
    }
}
