//! Kafka's range assignor, which the leader of a group runs for all members.

use std::collections::{BTreeMap, BTreeSet};

/// Partition numbers by topic.
pub(super) type ByTopic = BTreeMap<String, Vec<i32>>;

/// Splits each topic into consecutive ranges, one for each of its subscribers in the order of their
/// member IDs. The first subscribers get the remainder. Every member gets an entry.
pub(super) fn assign<'a>(
    subscriptions: &BTreeMap<&'a str, BTreeSet<String>>,
    partitions: &ByTopic,
) -> BTreeMap<&'a str, ByTopic> {
    let members = subscriptions.keys();
    let mut assignments: BTreeMap<_, _> = members.map(|id| (*id, ByTopic::new())).collect();
    for (topic, numbers) in partitions {
        let subscribers = subscriptions.iter().filter(|it| it.1.contains(topic));
        let mut waiting = subscribers.clone().count();
        let mut unassigned = numbers.as_slice();
        for (id, _) in subscribers {
            let (range, rest) = unassigned.split_at(unassigned.len().div_ceil(waiting));
            if !range.is_empty() {
                let assignment = assignments.entry(id).or_default();
                assignment.insert(topic.clone(), range.to_vec());
            }
            unassigned = rest;
            waiting -= 1;
        }
    }
    assignments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_is_split_among_its_subscribers() {
        let topics = |names: &str| names.split(' ').map(str::to_owned).collect();
        let subscriptions = BTreeMap::from([
            ("a", topics("five one")),
            ("b", topics("five one")),
            ("c", topics("five")),
            ("d", topics("missing")),
        ]);
        let partitions = ByTopic::from([
            ("five".to_owned(), vec![0, 1, 2, 3, 4]),
            ("one".to_owned(), vec![0]),
        ]);
        assert_eq!(
            serde_json::json!(assign(&subscriptions, &partitions)),
            serde_json::json!({
                "a": {"five": [0, 1], "one": [0]},
                "b": {"five": [2, 3]},
                "c": {"five": [4]},
                "d": {},
            })
        );
    }
}
