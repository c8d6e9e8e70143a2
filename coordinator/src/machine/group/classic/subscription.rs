//! The topics in a consumer's subscription, and the partitions in its assignment.

use std::collections::{BTreeMap, BTreeSet};

/// Most topics that are looked at: names of few bytes take far more in memory.
const TOPICS_MAX: usize = 1 << 16;

/// Adds the topics of one member's `ConsumerProtocolSubscription`; `None` if the bytes are none,
/// or if the topics of all members are too many.
/// What a client may claim is bounded by the bytes that are there.
pub(super) fn topics(metadata: &[u8], into: &mut BTreeSet<String>) -> Option<()> {
    let mut rest = metadata;
    let version = i16::from_be_bytes(take(&mut rest)?);
    if version < 0 {
        return None;
    }
    let count = i32::from_be_bytes(take(&mut rest)?);
    for _ in 0..u32::try_from(count).ok()? {
        into.insert(name(&mut rest)?);
        if into.len() > TOPICS_MAX {
            return None;
        }
    }
    Some(())
}

/// The partitions of a `ConsumerProtocolAssignment` by topic, or `None` if it is malformed.
pub(super) fn partitions(assignment: &[u8]) -> Option<BTreeMap<String, Vec<i32>>> {
    let mut rest = assignment.get(2..)?;
    let number = |rest: &mut &[u8]| take(rest).map(i32::from_be_bytes);
    let topics = usize::try_from(number(&mut rest)?).ok()?;
    let topics = (0..topics.min(TOPICS_MAX)).map(|_| {
        let topic = name(&mut rest)?;
        let partitions = (0..number(&mut rest)?).map(|_| number(&mut rest));
        Some((topic, partitions.collect::<Option<_>>()?))
    });
    topics.collect()
}

fn name(rest: &mut &[u8]) -> Option<String> {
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
    fn an_assignment_is_bounded_by_its_bytes() {
        let whole = b"\0\0\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\x03\0\0\0\x05";
        assert_eq!(
            partitions(whole),
            Some([("t".to_owned(), vec![3, 5])].into())
        );
        assert!((0..whole.len()).all(|len| partitions(&whole[..len]).is_none()));
        assert_eq!(partitions(b"\0\0\0\0\0\x01\0\x01t\x7f\xff\xff\xff"), None);
    }

    #[test]
    fn too_many_topics_are_as_unknown() {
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
    fn topics_are_read_and_nonsense_is_refused() {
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
