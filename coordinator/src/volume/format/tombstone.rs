//! `topics_deleted/<topicId>.json`: the only proof that a topic was deleted. Writing it commits the
//! deletion. It is kept for seven days.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Extra, Format};

/// The record of a deleted topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicTombstone {
    /// The deleted topic's ID.
    pub topic_id: Uuid,
    /// The deleted topic's name.
    pub name: String,
    /// When it was deleted, ms since the Unix epoch.
    pub deleted_ms: i64,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Format for TopicTombstone {
    const LEN_MAX: u64 = 64 << 10;
}

#[cfg(test)]
mod tests {
    use super::super::tests::{assert_golden, assert_keeps_unknown};
    use super::*;

    const SAMPLE: &str = concat!(
        r#"{"topicId":"12345678-9abc-4def-8123-456789abcdef","name":"orders","#,
        r#""deletedMs":1790000000000}"#
    );

    #[test]
    fn golden_sample_round_trips() {
        let value = TopicTombstone {
            topic_id: Uuid::from_u128(0x1234_5678_9abc_4def_8123_4567_89ab_cdef),
            name: "orders".into(),
            deleted_ms: 1_790_000_000_000,
            extra: Extra::new(),
        };
        assert_golden(SAMPLE, &value);
        assert_keeps_unknown::<TopicTombstone>(SAMPLE);
    }
}
