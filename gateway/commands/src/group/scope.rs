//! Selects the partitions that a `group` subcommand applies to.

use std::collections::BTreeMap;

use clap::Args;
use gateway_client::topics::PartitionId;

use crate::output::Failure;

/// The partition number that means all partitions of a topic.
const ALL: i32 = -1;

/// Topics, or some of their partitions.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Topics {
    /// Topic, optionally with a list of partitions; can be repeated
    #[arg(long = "topic", value_name = "TOPIC[:P,P...]")]
    topics: Vec<String>,
}

impl Topics {
    #[cfg(test)]
    pub(super) fn new(topics: &[&str]) -> Self {
        Self {
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Returns the selected partitions, with [`ALL`] for a whole topic.
    pub(super) fn selected(&self) -> Result<Vec<PartitionId>, Failure> {
        let mut selected = Vec::new();
        for text in &self.topics {
            let Some((topic, partitions)) = text.split_once(':') else {
                selected.push(PartitionId::new(text, ALL));
                continue;
            };
            for partition in partitions.split(',') {
                let number: i32 = partition.parse().ok().filter(|p| *p >= 0).ok_or_else(|| {
                    Failure::Usage(format!("--topic {text}: invalid partition {partition:?}"))
                })?;
                selected.push(PartitionId::new(topic, number));
            }
        }
        Ok(selected)
    }
}

/// Returns the distinct topics of `topic_partitions`.
pub(super) fn topics(topic_partitions: &[PartitionId]) -> Vec<String> {
    let mut topics: Vec<String> = topic_partitions.iter().map(|tp| tp.topic.clone()).collect();
    topics.sort();
    topics.dedup();
    topics
}

/// Expands `selected` into individual partitions, using `existing` for whole topics.
pub(super) fn expand<T>(
    selected: &[PartitionId],
    existing: &BTreeMap<PartitionId, T>,
) -> Vec<PartitionId> {
    let mut topic_partitions: Vec<PartitionId> = selected
        .iter()
        .flat_map(|tp| match tp.partition {
            ALL => existing
                .keys()
                .filter(|it| it.topic == tp.topic)
                .cloned()
                .collect(),
            _ => vec![tp.clone()],
        })
        .collect();
    topic_partitions.sort();
    topic_partitions.dedup();
    topic_partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_selects_topics_or_partitions() {
        let selected = Topics::new(&["a", "b:0,2"]).selected().unwrap();
        let tp = PartitionId::new;
        assert_eq!(selected, [tp("a", ALL), tp("b", 0), tp("b", 2)]);
        assert!(Topics::new(&[]).is_empty());
        assert!(Topics::new(&["a:x"]).selected().is_err());
        let existing = [tp("a", 0), tp("a", 1), tp("b", 0)];
        let existing = existing.map(|tp| (tp, ())).into();
        let topic_partitions = expand(&selected, &existing);
        assert_eq!(
            topic_partitions,
            [tp("a", 0), tp("a", 1), tp("b", 0), tp("b", 2)]
        );
        assert_eq!(topics(&topic_partitions), ["a", "b"]);
    }
}
