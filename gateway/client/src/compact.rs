//! Reads the compact encodings of Kafka's flexible versions.

pub fn varint(bytes: &mut &[u8]) -> Option<usize> {
    let len = bytes.iter().take(4).position(|byte| byte & 0x80 == 0)? + 1;
    let digits = bytes.split_off(..len)?.iter().rev();
    Some(digits.fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
}

/// The length of a compact array or string; 0 for null.
pub fn count(bytes: &mut &[u8]) -> Option<usize> {
    Some(varint(bytes)?.saturating_sub(1))
}

pub fn string<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let len = count(bytes)?;
    std::str::from_utf8(bytes.split_off(..len)?).ok()
}

pub fn skip_tagged_fields(bytes: &mut &[u8]) -> Option<()> {
    for _ in 0..varint(bytes)? {
        let (_tag, len) = (varint(bytes)?, varint(bytes)?);
        bytes.split_off(..len)?;
    }
    Some(())
}
