//! `producer_ids/kaas-<id>.json`: how far a broker has reserved its own range of producer IDs. It
//! is written before any ID of a block is used, so that no ID is reused after a restart (`INV-I1`).

use serde::{Deserialize, Serialize};

use super::{Extra, Format, FormatError};

/// The end of a broker's reserved producer IDs. A missing file means 0.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IdBlockFile {
    /// The first unreserved ID, relative to the start of the broker's range.
    pub next_block: i64,
    /// JSON fields that this release does not know.
    #[serde(flatten)]
    pub extra: Extra,
}

impl Format for IdBlockFile {
    const LEN_MAX: u64 = 64 << 10;

    fn check(&self) -> Result<(), FormatError> {
        if self.next_block >= 0 {
            Ok(())
        } else {
            Err(FormatError(format!(
                "nextBlock {} is negative",
                self.next_block
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{assert_golden, assert_keeps_unknown};
    use super::*;

    const SAMPLE: &str = r#"{"nextBlock":3000}"#;

    #[test]
    fn golden_sample_round_trips() {
        let value = IdBlockFile {
            next_block: 3000,
            extra: Extra::new(),
        };
        assert_golden(SAMPLE, &value);
        assert_keeps_unknown::<IdBlockFile>(SAMPLE);
        assert!(super::super::decode::<IdBlockFile>(br#"{"nextBlock":-1}"#).is_err());
    }
}
