//! Checksums for JSON files, encoded as trailing whitespace.
//!
//! A corrupted digit still parses as JSON. The file's CRC-32C is therefore appended as 32
//! whitespace characters, highest bit first: a space is 0 and a tab is 1. JSON parsers ignore them.
//! A tool that rewrites the file drops them, whereas it would preserve a checksum field and leave
//! it stale. A file without a checksum, from an earlier version or edited by hand, is accepted
//! unchecked.

use bytes::Bytes;

/// Length of an encoded checksum in bytes.
pub const SUM_LEN: usize = 32;

const ZERO: u8 = b' ';
const ONE: u8 = b'\t';

/// A file's content does not match its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "checksum mismatch; if you edited this file, remove its {SUM_LEN} trailing whitespace \
     characters"
)]
pub struct WrongSum;

/// Returns `json` followed by its checksum. `json` must not end in whitespace.
pub fn with_sum(json: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(json.len() + SUM_LEN);
    bytes.extend_from_slice(json);
    add_sum(&mut bytes);
    bytes.into()
}

/// Appends the checksum to `json`, which must not end in whitespace.
pub fn add_sum(json: &mut Vec<u8>) {
    let sum = crc32c::crc32c(json);
    let bits = (0..u32::BITS).rev().map(|bit| sum >> bit & 1);
    json.extend(bits.map(|bit| if bit == 0 { ZERO } else { ONE }));
}

/// Checks the file `bytes`, if it has a checksum.
///
/// # Errors
/// If the checksum does not match the content.
pub fn check_sum(bytes: &[u8]) -> Result<(), WrongSum> {
    let json = bytes.trim_ascii_end();
    let blanks = bytes.get(json.len()..).unwrap_or_default();
    let known = |blank: &u8| matches!(*blank, ZERO | ONE);
    if blanks.len() != SUM_LEN || !blanks.iter().all(known) {
        // The checksum is absent or malformed. Assuming a single fault, the content is intact.
        return Ok(());
    }
    let bit = |sum: u32, blank: &u8| sum << 1 | u32::from(*blank == ONE);
    let sum = blanks.iter().fold(0, bit);
    if sum == crc32c::crc32c(json) {
        Ok(())
    } else {
        Err(WrongSum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &[u8] = br#"{"nextBlock":3000}"#;

    #[test]
    fn the_sum_has_its_documented_form() {
        let written = with_sum(JSON);
        let blanks = String::from_utf8(written[JSON.len()..].to_vec()).unwrap();
        let shown = blanks.replace(' ', "0").replace('\t', "1");
        assert_eq!(shown, format!("{:032b}", crc32c::crc32c(JSON)));
        let docs = include_str!("../../../docs/on-volume-format.md");
        assert!(docs.contains(&shown), "{shown} is not in the docs");
    }

    #[test]
    fn files_without_a_sum_are_believed() {
        for bytes in [&b""[..], JSON, b"{} ", b"{}\n", b"not json \t"] {
            assert_eq!(check_sum(bytes), Ok(()));
        }
    }

    #[test]
    fn every_flip_is_found_or_leaves_the_content() {
        let written = with_sum(JSON);
        assert_eq!(check_sum(&written), Ok(()));
        for bit in 0..written.len() * 8 {
            let mut damaged = written.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let same = damaged[..JSON.len()] == *JSON;
            assert!(same || check_sum(&damaged).is_err(), "bit {bit}");
        }
        for len in 0..written.len() {
            let (content, sum) = written.split_at(len);
            let whole = !sum.is_empty() && content.starts_with(JSON);
            assert!(check_sum(content).is_ok(), "{len}");
            assert_eq!(
                serde_json::from_slice::<serde_json::Value>(content).is_ok(),
                whole
            );
        }
    }
}
