//! Validates topic creation and changes against the existing topics and the cluster's limits.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::error::TopicError;
use super::topic_name::{self, NameError};
use super::view::TopicIndex;
use super::{CONFIGS_LEN_MAX, PARTITIONS_MAX, TOPIC_PARTITIONS_MAX};

/// Checks that a topic with this name and partition count can be added to `topics`.
pub(super) fn check_new(
    topics: &TopicIndex,
    name: &str,
    partitions: u32,
) -> Result<(), TopicError> {
    topic_name::validate(name)?;
    if topics.is_damaged(name) {
        let name = name.to_owned();
        return Err(TopicError::Damaged { name });
    }
    match topics.alike(name) {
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
pub(super) fn check_more(topics: &TopicIndex, id: Uuid, total: u32) -> Result<(), TopicError> {
    let topic = topics.by_id(id).ok_or(TopicError::UnknownId { id })?;
    let have = topic.partitions();
    if total <= have {
        return Err(TopicError::NotMorePartitions { have });
    }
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

/// Checks that a topic with `asked` partitions fits in a cluster that has `have` others.
fn check_partitions(have: usize, asked: u32) -> Result<(), TopicError> {
    if !(1..=TOPIC_PARTITIONS_MAX).contains(&asked) {
        let max = TOPIC_PARTITIONS_MAX;
        return Err(TopicError::InvalidPartitions { asked, max });
    }
    let more = usize::try_from(asked).unwrap_or(usize::MAX);
    if have.saturating_add(more) > PARTITIONS_MAX {
        let max = PARTITIONS_MAX;
        return Err(TopicError::TooManyPartitions { max });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_takes_a_bounded_number_of_partitions() {
        let refused = Err(TopicError::TooManyPartitions { max: 200_000 });
        assert_eq!(check_partitions(199_999, 1), Ok(()));
        assert_eq!(check_partitions(199_999, 2), refused);
        assert_eq!(check_partitions(usize::MAX, 1), refused);
        assert!(check_partitions(0, 10_000).is_ok());
        for asked in [0, 10_001, u32::MAX] {
            let max = 10_000;
            let refused = Err(TopicError::InvalidPartitions { asked, max });
            assert_eq!(check_partitions(0, asked), refused);
        }
    }
}
