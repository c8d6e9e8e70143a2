//! Topic name validation, following Kafka's rules (`org.apache.kafka.common.internals.Topic`).

/// Kafka's internal topics. Fencepost keeps their state in JSON files, so they cannot be created.
pub(in crate::service) const INTERNAL: [&str; 4] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
];

/// Maximum name length in bytes. With a partition suffix, the name still fits in a file name.
const NAME_LEN_MAX: usize = 249;

/// Why a topic name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// It is empty.
    #[error("a topic name cannot be empty")]
    Empty,
    /// It is `.` or `..`.
    #[error("a topic name cannot be \".\" or \"..\"")]
    Dots,
    /// It is too long.
    #[error("a topic name must be at most {NAME_LEN_MAX} characters long, but this one has {0}")]
    TooLong(usize),
    /// It contains a character other than ASCII letters, digits, `.`, `_` and `-`.
    #[error("topic name {0:?} may contain only ASCII letters, digits, '.', '_' and '-'")]
    IllegalCharacter(String),
    /// It is the name of a Kafka internal topic.
    #[error("topic name {0:?} is reserved for a Kafka internal topic")]
    Reserved(String),
}

/// Validates a topic name.
pub fn validate(name: &str) -> Result<(), NameError> {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.is_empty() {
        Err(NameError::Empty)
    } else if matches!(name, "." | "..") {
        Err(NameError::Dots)
    } else if name.len() > NAME_LEN_MAX {
        Err(NameError::TooLong(name.chars().count()))
    } else if !name.bytes().all(legal) {
        Err(NameError::IllegalCharacter(name.to_owned()))
    } else {
        Ok(())
    }
}

/// Normalizes a name for collision checks. Metric names replace `.` with `_`.
pub(in crate::service) fn normalize(name: &str) -> String {
    name.replace('.', "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_follows_kafka_rules() {
        for good in [
            "a",
            "A.b_c-9",
            "...",
            "-",
            "index",
            "__cluster",
            "__consumer_offsets",
            &"x".repeat(249),
        ] {
            assert_eq!(validate(good), Ok(()), "{good}");
        }
        assert_eq!(validate(""), Err(NameError::Empty));
        assert_eq!(validate("."), Err(NameError::Dots));
        assert_eq!(validate(".."), Err(NameError::Dots));
        assert_eq!(validate(&"x".repeat(250)), Err(NameError::TooLong(250)));
        for bad in ["a/b", "ä", "a b", "a\0", "a+b", "~x", "a,b"] {
            assert_eq!(
                validate(bad),
                Err(NameError::IllegalCharacter(bad.to_owned()))
            );
        }
    }

    #[test]
    fn dots_and_underscores_collide() {
        assert_eq!(normalize("a.b_c"), normalize("a_b.c"));
        assert_ne!(normalize("a.b"), normalize("a-b"));
    }
}
