//! Reads user-written files, such as configs and tokens, in the encodings that common editors and
//! shells produce.

use std::io::{self, ErrorKind};
use std::path::Path;

use store_adapter::runtime::reload;

/// Reads a text file of at most `max_mib` MiB and strips its byte order mark.
///
/// The encoding is UTF-16 if the mark says so, else UTF-8, else ISO 8859-1, as Java reads
/// `.properties` files.
///
/// # Errors
/// If the file cannot be read, is too large, or is malformed UTF-16.
pub fn read_text(path: &Path, max_mib: u64) -> io::Result<String> {
    let bytes = reload::read(path, max_mib)?;
    decode(&bytes).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "malformed UTF-16"))
}

fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| odd.is_empty())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => Some(match str::from_utf8(rest) {
            Ok(text) => text.to_owned(),
            Err(_) => rest.iter().copied().map(char::from).collect(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        for bytes in [
            &b"a\xc3\xa9"[..],
            b"\xef\xbb\xbfa\xc3\xa9",
            b"a\xe9",
            b"\xff\xfea\0\xe9\0",
            b"\xfe\xff\0a\0\xe9",
        ] {
            assert_eq!(decode(bytes).as_deref(), Some("a\u{e9}"), "{bytes:?}");
        }
        assert_eq!(decode(b"\xff\xfea\0b"), None);
    }
}
