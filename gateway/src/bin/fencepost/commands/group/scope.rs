//! Selects the partitions that a `group` subcommand applies to.

use std::collections::BTreeMap;

use clap::Args;

use crate::client::topics::Place;
use crate::output::Failure;

/// The partition number that stands for all partitions of a topic.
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
    pub(super) fn wanted(&self) -> Result<Vec<Place>, Failure> {
        let mut wanted = Vec::new();
        for text in &self.topics {
            let Some((topic, partitions)) = text.split_once(':') else {
                wanted.push((text.clone(), ALL));
                continue;
            };
            for partition in partitions.split(',') {
                let number: i32 = partition.parse().ok().filter(|p| *p >= 0).ok_or_else(|| {
                    Failure::Usage(format!("--topic {text}: invalid partition {partition:?}"))
                })?;
                wanted.push((topic.to_owned(), number));
            }
        }
        Ok(wanted)
    }
}

/// Returns the distinct topics of `places`.
pub(super) fn topics(places: &[Place]) -> Vec<String> {
    let mut topics: Vec<String> = places.iter().map(|(topic, _)| topic.clone()).collect();
    topics.sort();
    topics.dedup();
    topics
}

/// Expands `wanted` into individual partitions, using `present` for whole topics.
pub(super) fn expand<T>(wanted: &[Place], present: &BTreeMap<Place, T>) -> Vec<Place> {
    let mut places: Vec<Place> = wanted
        .iter()
        .flat_map(|(topic, partition)| match *partition {
            ALL => present
                .keys()
                .filter(|(name, _)| name == topic)
                .cloned()
                .collect(),
            _ => vec![(topic.clone(), *partition)],
        })
        .collect();
    places.sort();
    places.dedup();
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_names_topics_or_partitions() {
        let wanted = Topics::new(&["a", "b:0,2"]).wanted().unwrap();
        let place = |topic: &str, partition| (topic.to_owned(), partition);
        assert_eq!(wanted, [place("a", ALL), place("b", 0), place("b", 2)]);
        assert!(Topics::new(&[]).is_empty());
        assert!(Topics::new(&["a:x"]).wanted().is_err());
        let present = [place("a", 0), place("a", 1), place("b", 0)];
        let present = present.map(|place| (place, ())).into();
        let places = expand(&wanted, &present);
        assert_eq!(
            places,
            [place("a", 0), place("a", 1), place("b", 0), place("b", 2)]
        );
        assert_eq!(topics(&places), ["a", "b"]);
    }
}
