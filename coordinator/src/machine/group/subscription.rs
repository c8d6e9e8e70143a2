//! Parses the subscriptions and assignments that classic consumers embed in JoinGroup and
//! SyncGroup, and encodes assignments. The coordinator needs their content to expire offsets,
//! describe members, and serve classic members in a KIP-848 group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};

/// Maximum topics to parse. Short names take far more space in memory than on the wire.
const TOPICS_MAX: usize = 1 << 16;

/// Adds the topics of one member's `ConsumerProtocolSubscription` to `into`. Returns `None` if it
/// is malformed or the total exceeds `TOPICS_MAX`. Parsing is bounded by the input's size, whatever
/// lengths the client declares.
pub fn topics(mut metadata: &[u8], into: &mut BTreeSet<String>) -> Option<()> {
    read_topics(&mut metadata, into).map(drop)
}

/// Reads a subscription's version and topics. Returns the version.
fn read_topics(rest: &mut &[u8], into: &mut BTreeSet<String>) -> Option<i16> {
    let version = i16::from_be_bytes(take(rest)?);
    if version < 0 {
        return None;
    }
    for _ in 0..u32::try_from(read_i32(rest)?).ok()? {
        into.insert(read_string(rest)?);
        if into.len() > TOPICS_MAX {
            return None;
        }
    }
    Some(version)
}

/// Partition numbers by topic name.
pub(super) type ByTopic = BTreeMap<String, Vec<i32>>;

/// A whole `ConsumerProtocolSubscription`, without its user data.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedSubscription {
    pub(super) topics: BTreeSet<String>,
    pub(super) owned: ByTopic,
    pub(super) rack: Option<String>,
}

/// Parses a subscription. `None` if the bytes are malformed.
pub(super) fn parse_subscription(mut metadata: &[u8]) -> Option<ParsedSubscription> {
    let (rest, mut parsed) = (&mut metadata, ParsedSubscription::default());
    let version = read_topics(rest, &mut parsed.topics)?;
    read_user_data(rest)?;
    if version >= 1 {
        parsed.owned = read_partitions(rest)?;
    }
    if version >= 3 {
        let _generation = read_i32(rest)?;
        parsed.rack = read_string(rest);
    }
    Some(parsed)
}

/// The partitions of a `ConsumerProtocolAssignment`, or `None` if it is malformed.
pub fn partitions(assignment: &[u8]) -> Option<ByTopic> {
    // The first two bytes are the version.
    read_partitions(&mut assignment.get(2..)?)
}

/// Like `partitions`, but also `None` if there is user data. Empty input means no partitions.
pub(super) fn partitions_without_user_data(assignment: &[u8]) -> Option<ByTopic> {
    if assignment.is_empty() {
        return Some(ByTopic::new());
    }
    let rest = &mut assignment.get(2..)?;
    read_partitions(rest).filter(|_| read_user_data(rest).is_some_and(<[u8]>::is_empty))
}

/// Encodes a `ConsumerProtocolAssignment` in the version of the subscription in `metadata`, up to
/// the latest known version, 3.
pub(super) fn encode_assignment(metadata: &[u8], topics: &BTreeMap<Arc<str>, Vec<i32>>) -> Bytes {
    let version = take(&mut &*metadata).map_or(0, i16::from_be_bytes);
    let count = |len: usize| i32::try_from(len).unwrap_or(i32::MAX);
    let mut out = Vec::new();
    out.put_i16(version.min(3));
    out.put_i32(count(topics.len()));
    for (topic, partitions) in topics {
        out.put_i16(i16::try_from(topic.len()).unwrap_or(i16::MAX));
        out.put_slice(topic.as_bytes());
        out.put_i32(count(partitions.len()));
        out.extend(partitions.iter().flat_map(|number| number.to_be_bytes()));
    }
    // No user data.
    out.put_i32(-1);
    out.into()
}

fn read_partitions(rest: &mut &[u8]) -> Option<ByTopic> {
    let topics = usize::try_from(read_i32(rest)?).ok()?;
    let mut by_topic = ByTopic::new();
    for _ in 0..topics.min(TOPICS_MAX) {
        let partitions = by_topic.entry(read_string(rest)?).or_default();
        for _ in 0..read_i32(rest)? {
            partitions.push(read_i32(rest)?);
        }
    }
    Some(by_topic)
}

fn read_user_data<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(read_i32(rest)?).unwrap_or(0);
    rest.split_off(..length)
}

fn read_i32(rest: &mut &[u8]) -> Option<i32> {
    take(rest).map(i32::from_be_bytes)
}

fn read_string(rest: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(i16::from_be_bytes(take(rest)?)).ok()?;
    Some(
        std::str::from_utf8(rest.split_off(..length)?)
            .ok()?
            .to_owned(),
    )
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(metadata: &[u8]) -> Option<Vec<String>> {
        let mut found = BTreeSet::new();
        topics(metadata, &mut found)?;
        Some(found.into_iter().collect())
    }

    #[test]
    fn truncated_assignment_is_rejected() {
        let whole = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x03\0\0\0\x05";
        assert_eq!(
            partitions(whole),
            Some([("t".to_owned(), vec![3, 5])].into())
        );
        assert!((0..whole.len()).all(|len| partitions(&whole[..len]).is_none()));
        assert_eq!(partitions(b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff"), None);
    }

    #[test]
    fn an_assignment_may_repeat_a_topic() {
        let twice = b"\0\0\0\0\0\x02\0\x01t\0\0\0\x01\0\0\0\x03\0\x01t\0\0\0\x01\0\0\0\x05";
        assert_eq!(partitions(twice).unwrap()["t"], [3, 5]);
    }

    #[test]
    fn subscription_with_too_many_topics_is_treated_as_unknown() {
        let names = |count: u32| {
            let mut metadata = b"\0\0".to_vec();
            metadata.extend(count.to_be_bytes());
            for name in 0..count {
                metadata.extend(b"\0\x08");
                metadata.extend(format!("{name:08x}").as_bytes());
            }
            metadata
        };
        assert_eq!(
            parse(&names(65_536)).map(|topics| topics.len()),
            Some(65_536)
        );
        assert_eq!(parse(&names(65_537)), None);
    }

    #[test]
    fn topics_are_parsed_and_malformed_metadata_is_rejected() {
        let good = b"\0\x01\0\0\0\x02\0\x01t\0\x02uv\xff\xff\xff\xff";
        assert_eq!(parse(good), Some(vec!["t".into(), "uv".into()]));
        assert_eq!(parse(b"\0\0\0\0\0\0"), Some(vec![]));
        for bad in [
            &b""[..],
            b"\0",
            b"\xff\xff\0\0\0\0",
            b"\0\0\xff\xff\xff\xff",
            b"\0\0\x7f\xff\xff\xff",
            b"\0\0\0\0\0\x01\x7f\xfft",
            b"\0\0\0\0\0\x01\xff\xfft",
            b"\0\0\0\0\0\x01\0\x01\xff",
        ] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
