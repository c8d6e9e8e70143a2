//! Checksums for JSON files, encoded as trailing whitespace.
//!
//! A corrupted digit still parses as JSON. The file's CRC-32C is therefore appended as 32
//! whitespace characters, highest bit first: a space is 0 and a tab is 1. JSON parsers ignore them.
//! A tool that rewrites the file drops them, whereas it would preserve a checksum field and leave
//! it stale. A file without a checksum, from an earlier version or edited by hand, is accepted
//! unchecked.

use bytes::Bytes;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    CHECKSUM_LEN as SUM_LEN, ChecksumMismatch as WrongSum, append_checksum as add_sum,
    verify_checksum as check_sum, with_checksum as with_sum,
};

/// Length of an encoded checksum in bytes.
pub const CHECKSUM_LEN: usize = 32;

const ZERO: u8 = b' ';
const ONE: u8 = b'\t';

/// A file's content does not match its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "checksum mismatch; if you edited this file, remove its {CHECKSUM_LEN} trailing whitespace \
     characters"
)]
pub struct ChecksumMismatch;

/// Returns `json` followed by its checksum. `json` must not end in whitespace.
pub fn with_checksum(json: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(json.len() + CHECKSUM_LEN);
    bytes.extend_from_slice(json);
    append_checksum(&mut bytes);
    bytes.into()
}

/// Appends the checksum to `json`, which must not end in whitespace.
pub fn append_checksum(json: &mut Vec<u8>) {
    let sum = crc32c::crc32c(json);
    let bits = (0..u32::BITS).rev().map(|bit| sum >> bit & 1);
    json.extend(bits.map(|bit| if bit == 0 { ZERO } else { ONE }));
}

/// Checks the file `bytes`, if it has a checksum.
///
/// # Errors
/// If the checksum does not match the content.
pub fn verify_checksum(bytes: &[u8]) -> Result<(), ChecksumMismatch> {
    let json = bytes.trim_ascii_end();
    let trailer = bytes.get(json.len()..).unwrap_or_default();
    let is_bit = |blank: &u8| matches!(*blank, ZERO | ONE);
    if trailer.len() != CHECKSUM_LEN || !trailer.iter().all(is_bit) {
        // The checksum is absent or malformed. Assuming a single fault, the content is intact.
        return Ok(());
    }
    let bit = |sum: u32, blank: &u8| sum << 1 | u32::from(*blank == ONE);
    let sum = trailer.iter().fold(0, bit);
    if sum == crc32c::crc32c(json) {
        Ok(())
    } else {
        Err(ChecksumMismatch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &[u8] = br#"{"nextBlock":3000}"#;

    #[test]
    fn checksum_has_the_documented_format() {
        let written = with_checksum(JSON);
        let blanks = String::from_utf8(written[JSON.len()..].to_vec()).unwrap();
        let shown = blanks.replace(' ', "0").replace('\t', "1");
        assert_eq!(shown, format!("{:032b}", crc32c::crc32c(JSON)));
        let docs = include_str!("../../../docs/on-volume-format.md");
        assert!(docs.contains(&shown), "{shown} is not in the docs");
    }

    #[test]
    fn file_without_a_checksum_is_accepted() {
        for bytes in [&b""[..], JSON, b"{} ", b"{}\n", b"not json \t"] {
            assert_eq!(verify_checksum(bytes), Ok(()));
        }
    }

    #[test]
    fn bit_flip_is_detected_or_leaves_the_content_intact() {
        let written = with_checksum(JSON);
        assert_eq!(verify_checksum(&written), Ok(()));
        for bit in 0..written.len() * 8 {
            let mut corrupt = written.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let same = corrupt[..JSON.len()] == *JSON;
            assert!(same || verify_checksum(&corrupt).is_err(), "bit {bit}");
        }
        for len in 0..written.len() {
            let (content, sum) = written.split_at(len);
            let whole = !sum.is_empty() && content.starts_with(JSON);
            assert!(verify_checksum(content).is_ok(), "{len}");
            assert_eq!(
                serde_json::from_slice::<serde_json::Value>(content).is_ok(),
                whole
            );
        }
    }
}
