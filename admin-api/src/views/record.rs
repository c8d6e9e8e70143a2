//! Records as the admin API returns them. Keys, values and headers are truncated to bound the size
//! of a response.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Bytes that are shown of a key or value.
const PAYLOAD_MAX: usize = 1024;
/// Bytes that are shown of its decoded form, which also has the field names.
const DECODED_MAX: usize = 4096;
const HEADERS_MAX: usize = 16;
/// Bytes that are shown of a header's name or value.
const HEADER_MAX: usize = 128;

/// The start of a key, value or header.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Payload {
    /// Full length, in bytes.
    pub(crate) size: usize,
    /// True if only the start is shown.
    pub(crate) truncated: bool,
    /// The bytes, if they are valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
    /// The bytes in Base64, if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) base64: Option<String>,
    /// The schema ID or GUID that the bytes seem to have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) decoded: Option<DecodedJson>,
    /// Why it was not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) decode_error: Option<String>,
}

/// A key or value, decoded by its schema or by `key_format`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct DecodedJson {
    /// `AVRO`, `PROTOBUF` or `JSON`. Absent for `key_format`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<String>,
    /// JSON text, whose numbers are exact.
    pub(crate) json: String,
    /// True if the text is cut, after 4 KiB.
    pub(crate) truncated: bool,
}

impl DecodedJson {
    pub(super) fn new(format: Option<&str>, json: &[u8]) -> Self {
        let start = Payload::of(json, DECODED_MAX);
        Self {
            format: format.map(str::to_owned),
            json: start.text.unwrap_or_default(),
            truncated: start.truncated,
        }
    }
}

/// A record header.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Header {
    pub(crate) name: Payload,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Payload>,
}

/// The contents of a record. An absent key or value is null, as in a tombstone.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Contents {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<Payload>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Payload>,
    /// Number of headers.
    pub(crate) header_count: usize,
    /// The first 16 headers.
    pub(crate) headers: Vec<Header>,
}

/// A record or transaction marker.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Record {
    /// Offset.
    pub offset: i64,
    /// `committed`, `aborted`, `open` or `marker`. A record outside any transaction is `committed`.
    /// On a polled cluster, a record past the last stable offset can be `unknown`.
    pub status: String,
    /// True for a committed record that an earlier open transaction keeps from `read_committed`
    /// consumers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) held_back: bool,
    /// For a transaction marker, `commit` or `abort`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub marker: Option<String>,
    /// True if it was written in a transaction.
    pub transactional: bool,
    /// Timestamp, in ms since the Unix epoch.
    pub timestamp_ms: i64,
    /// Producer id, if the producer is idempotent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_id: Option<i64>,
    /// The transactional id that has this producer id now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) transactional_id: Option<String>,
    /// Producer epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_epoch: Option<i16>,
    /// Sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i32>,
    /// Absent for a marker, and if the broker hides record contents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) contents: Option<Contents>,
}

impl Payload {
    /// Those that it has kept.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let decoded = || STANDARD.decode(self.base64.as_ref()?).ok();
        (self.text.clone().map(Vec::from).or_else(decoded)).unwrap_or_default()
    }

    fn of(bytes: &[u8], max: usize) -> Self {
        let (start, truncated) = (&bytes[..bytes.len().min(max)], bytes.len() > max);
        let text = match std::str::from_utf8(start) {
            // Truncation may split a character.
            Err(error) if truncated && error.error_len().is_none() => {
                std::str::from_utf8(&start[..error.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        Self {
            size: bytes.len(),
            truncated,
            text: text.map(str::to_owned),
            base64: text.is_none().then(|| STANDARD.encode(start)),
            schema_id: None,
            decoded: None,
            decode_error: None,
        }
    }
}

impl Record {
    /// A record without contents.
    pub fn new(offset: i64, status: &str) -> Self {
        Self {
            offset,
            status: status.to_owned(),
            ..Self::default()
        }
    }

    /// A control record, with its outcome if it ends a transaction.
    pub fn marker(offset: i64, commit: Option<bool>) -> Self {
        Self {
            marker: commit.map(|commit| if commit { "commit" } else { "abort" }.to_owned()),
            ..Self::new(offset, "marker")
        }
    }

    /// Keeps the start of the key, the value and the headers, or all of them if `is_whole`.
    pub fn keep_contents<'a>(
        &mut self,
        is_whole: bool,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        mut headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) {
        let limit = |max| if is_whole { usize::MAX } else { max };
        let first = headers.by_ref().take(limit(HEADERS_MAX));
        let first = first.map(|(name, value)| Header {
            name: Payload::of(name, limit(HEADER_MAX)),
            value: value.map(|value| Payload::of(value, limit(HEADER_MAX))),
        });
        let first: Vec<_> = first.collect();
        self.contents = Some(Contents {
            key: key.map(|key| Payload::of(key, limit(PAYLOAD_MAX))),
            value: value.map(|value| Payload::of(value, limit(PAYLOAD_MAX))),
            header_count: first.len() + headers.count(),
            headers: first,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_inside_a_character_is_still_text() {
        let cut = Payload::of("a\u{e9}".as_bytes(), 2);
        assert_eq!(
            (cut.text.as_deref(), cut.size, cut.truncated),
            (Some("a"), 3, true)
        );
        assert_eq!(Payload::of(b"a\xc3", 2).base64.as_deref(), Some("YcM="));
    }
}
