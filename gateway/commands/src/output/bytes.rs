//! Converts record bytes to text for JSON output, and decodes escapes in command-line arguments.

use serde_json::{Map, Value};

/// Inserts `bytes` under `name` if they are UTF-8 or null, else in hexadecimal under `{name}Hex`.
pub fn insert_bytes(into: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(std::str::from_utf8) {
        None => drop(into.insert(name.to_owned(), Value::Null)),
        Some(Ok(text)) => drop(into.insert(name.to_owned(), text.into())),
        Some(Err(_)) => {
            let digits = hex(bytes.unwrap_or_default());
            into.insert(format!("{name}Hex"), digits.into());
        }
    }
}

/// Encodes `bytes` in hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    gateway_schemas::hex(bytes).to_string()
}

/// The inverse of [`hex`].
pub fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |it: &u8| char::from(*it).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    digits.as_bytes().chunks(2).map(byte).collect()
}

/// Decodes the escapes `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`.
///
/// # Errors
/// If an escape is invalid.
pub fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let mut chars = after.chars();
        let byte = match chars.next() {
            Some('n') => b'\n',
            Some('r') => b'\r',
            Some('t') => b'\t',
            Some('0') => 0,
            Some('\\') => b'\\',
            Some('x') => {
                let byte = chars.as_str().get(..2).and_then(|it| from_hex(it)?.pop());
                chars.next();
                chars.next();
                byte.ok_or_else(|| "\\x must be followed by two hexadecimal digits".to_owned())?
            }
            other => {
                let escape = other.map_or_else(String::new, String::from);
                return Err(format!(
                    "unknown escape \\{escape}; use one of \\n \\r \\t \\0 \\\\ \\xNN"
                ));
            }
        };
        bytes.push(byte);
        rest = chars.as_str();
    }
    bytes.extend_from_slice(rest.as_bytes());
    Ok(bytes)
}

/// The delimiter between two records, or between a key and a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delimiter(pub Vec<u8>);

impl std::str::FromStr for Delimiter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = unescape(text)?;
        if bytes.is_empty() {
            return Err("must not be empty".to_owned());
        }
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_decode_to_bytes() {
        assert_eq!(unescape(r"a\tb\n\x00\xfF\\ü").unwrap(), {
            let mut bytes = b"a\tb\n\x00\xff\\".to_vec();
            bytes.extend_from_slice("ü".as_bytes());
            bytes
        });
        for wrong in [r"\q", r"\", r"\x4", r"\xzz", r"\x+1", r"\xü"] {
            assert!(unescape(wrong).is_err(), "{wrong}");
        }
        assert!("".parse::<Delimiter>().is_err());
    }
}
