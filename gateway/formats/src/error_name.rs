//! The names of error codes in Kafka's spelling.

use kafka_protocol::error::ResponseError;

/// Kafka's name for an error code, such as `NOT_COORDINATOR`. All unknown codes are `UNKNOWN`, so
/// that metric labels stay bounded.
pub fn name(code: i16) -> String {
    match ResponseError::try_from_code(code) {
        None | Some(ResponseError::Unknown(_)) => "UNKNOWN".to_owned(),
        Some(error) => upper_snake(&format!("{error:?}")),
    }
}

fn upper_snake(camel: &str) -> String {
    let mut out = String::with_capacity(camel.len() + 8);
    for c in camel.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_uppercase());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_kafka() {
        for (code, expected) in [
            (-1, "UNKNOWN_SERVER_ERROR"),
            (3, "UNKNOWN_TOPIC_OR_PARTITION"),
            (45, "OUT_OF_ORDER_SEQUENCE_NUMBER"),
            (47, "INVALID_PRODUCER_EPOCH"),
            (9999, "UNKNOWN"),
        ] {
            assert_eq!(name(code), expected);
        }
    }
}
