//! Recognizes UTF-16 text, which a delimiter of single bytes would cut inside its characters.

/// The number of bytes at the start of the input that are examined.
const WINDOW_LEN: usize = 4096;

pub(super) const ADVICE: &str = "convert it to UTF-8, for example with iconv";

/// How sure it is that input is UTF-16 text, and not binary data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Utf16 {
    /// A byte order mark, and then text.
    Certain,
    /// A line of ASCII characters, without a mark. It could be a list of small numbers.
    Likely,
}

pub(super) fn detect(input: &[u8]) -> Option<Utf16> {
    let window = &input[..input.len().min(WINDOW_LEN)];
    let (pairs, _) = window.as_chunks();
    let byte_orders: [fn([u8; 2]) -> u16; 2] = [u16::from_le_bytes, u16::from_be_bytes];
    byte_orders.into_iter().find_map(|unit| {
        let units = pairs.iter().copied().map(unit);
        let text = char::decode_utf16(units).map(|it| it.unwrap_or('\0'));
        let text: String = text.collect();
        let (line, has_newline) = match text.split_once('\n') {
            Some((line, _)) => (line, true),
            None => (text.as_str(), false),
        };
        if line.contains(|c: char| c.is_control() && !matches!(c, '\t' | '\r')) {
            return None;
        }
        match line.strip_prefix('\u{feff}') {
            Some(line) => {
                let is_ascii = !line.is_empty() && line.is_ascii();
                (has_newline || is_ascii || window.len() == WINDOW_LEN).then_some(Utf16::Certain)
            }
            None => (has_newline && line.len() > 1 && line.is_ascii()).then_some(Utf16::Likely),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_distinguished_from_binary_data() {
        for (input, expected) in [
            (&b"\xff\xfea\0\r\0\n\0"[..], Some(Utf16::Certain)),
            (b"\xfe\xff\x4e\x0a\0\n", Some(Utf16::Certain)),
            (b"\xff\xfea\0", Some(Utf16::Certain)),
            (b"a\0b\0\n\0", Some(Utf16::Likely)),
            (b"\0a\0b\0\n", Some(Utf16::Likely)),
            (b"\xff\xfe", None),
            (b"\xff\xfeab\ncd\n", None),
            (b"\xff\xfe\x01\0\n\0", None),
            (b"ab\n\0", None),
            (b"", None),
        ] {
            assert_eq!(detect(input), expected, "{input:?}");
        }
    }
}
