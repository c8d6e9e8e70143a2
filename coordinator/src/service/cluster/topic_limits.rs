//! Validates topic creation and changes against the existing topics and the cluster's limits.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::error::TopicError;
use crate::service::metadata::topic_name::{self, NameError};
use crate::service::metadata::view::TopicIndex;

/// Maximum partitions per topic. Kafka has no such limit; this one bounds the memory that a single
/// request can allocate.
pub const TOPIC_PARTITIONS_MAX: u32 = 10_000;
/// Maximum partitions per cluster, because the assignment file lists every one.
pub const PARTITIONS_MAX: usize = 200_000;
/// Maximum total size of a topic's config keys and values, in bytes.
pub const CONFIGS_LEN_MAX: usize = 64 << 10;

/// A topic to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic name.
    pub name: String,
    /// Number of partitions, 1 to [`TOPIC_PARTITIONS_MAX`].
    pub partitions: u32,
    /// Configs under their Kafka names, validated by the caller.
    pub configs: BTreeMap<String, String>,
}

/// Checks that a topic with this name and partition count can be added to `topics`.
pub(super) fn check_new(
    topics: &TopicIndex,
    name: &str,
    partitions: u32,
) -> Result<(), TopicError> {
    topic_name::validate(name)?;
    if topics.is_corrupt(name) {
        let name = name.to_owned();
        return Err(TopicError::Damaged { name });
    }
    match topics.colliding_name(name) {
        Some(existing) if **existing == *name => {
            let name = name.to_owned();
            return Err(TopicError::AlreadyExists { name });
        }
        Some(existing) => {
            return Err(TopicError::Collides {
                name: name.to_owned(),
                existing: existing.to_string(),
            });
        }
        None if topic_name::INTERNAL.contains(&name) => {
            return Err(NameError::Reserved(name.to_owned()).into());
        }
        None => {}
    }
    check_partitions(topics.partitions(), partitions)
}

/// Checks that a topic can grow to `total` partitions.
pub(super) fn check_added_partitions(
    topics: &TopicIndex,
    id: Uuid,
    total: u32,
) -> Result<(), TopicError> {
    let topic = topics.by_id(id).ok_or(TopicError::UnknownId { id })?;
    let existing = topic.partitions();
    if total <= existing {
        return Err(TopicError::NotMorePartitions { have: existing });
    }
    // `shards` has one entry per partition, so the difference counts the other topics' partitions.
    check_partitions(topics.partitions() - topic.shards.len(), total)
}

pub(super) fn check_configs(configs: &BTreeMap<String, String>) -> Result<(), TopicError> {
    let sizes = configs.iter().map(|(key, value)| key.len() + value.len());
    let max = CONFIGS_LEN_MAX;
    if sizes.sum::<usize>() > max {
        return Err(TopicError::ConfigsTooLarge { max });
    }
    Ok(())
}

/// Checks that a topic with `requested` partitions fits in a cluster that has `existing` others.
fn check_partitions(existing: usize, requested: u32) -> Result<(), TopicError> {
    if !(1..=TOPIC_PARTITIONS_MAX).contains(&requested) {
        let max = TOPIC_PARTITIONS_MAX;
        return Err(TopicError::InvalidPartitions {
            asked: requested,
            max,
        });
    }
    let more = usize::try_from(requested).unwrap_or(usize::MAX);
    if existing.saturating_add(more) > PARTITIONS_MAX {
        let max = PARTITIONS_MAX;
        return Err(TopicError::TooManyPartitions { max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_limits_are_enforced() {
        let rejected = Err(TopicError::TooManyPartitions { max: 200_000 });
        assert_eq!(check_partitions(199_999, 1), Ok(()));
        assert_eq!(check_partitions(199_999, 2), rejected);
        assert_eq!(check_partitions(usize::MAX, 1), rejected);
        assert!(check_partitions(0, 10_000).is_ok());
        for requested in [0, 10_001, u32::MAX] {
            let max = 10_000;
            let rejected = Err(TopicError::InvalidPartitions {
                asked: requested,
                max,
            });
            assert_eq!(check_partitions(0, requested), rejected);
        }
    }
}
