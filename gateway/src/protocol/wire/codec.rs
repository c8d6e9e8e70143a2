//! Decodes requests and encodes responses, for every API in the API table.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use smallvec::SmallVec;

use super::fetch::FetchReply;
use super::header::malformed;
use super::segment::Segment;
use super::wide::Wide;
use super::{fetch, guard, schema};
use crate::protocol::api::all_apis;
use crate::protocol::api::{AnyRequest, AnyResponse, ApiRequest, ApiResponse, CloseReason};
use crate::protocol::response_budget::ResponseReservation;

/// A response cannot be encoded. This is a broker bug, such as a field that the version lacks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to encode response for API key {key} version {version}: {why}")]
pub struct EncodeError {
    /// API key.
    pub key: i16,
    /// Response version.
    pub version: i16,
    /// The encoder's error message.
    pub why: String,
}

/// An encoded response: the 4-byte length, the header and the body.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EncodedReply {
    /// The segments, in the order in which they are sent.
    pub segments: SmallVec<[Segment; 4]>,
}

impl EncodedReply {
    /// Total size in bytes.
    pub fn len(&self) -> usize {
        self.segments.iter().map(Segment::len).sum()
    }

    /// Joins the segments of a response that has none in a file.
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        let chunks = self.segments.iter().filter_map(Segment::bytes);
        chunks.flatten().copied().collect()
    }

    /// Whether there is nothing to send; never after [`encode`].
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A response body that can be encoded.
pub(crate) trait Reply {
    fn encode(&self, version: i16, correlation_id: i32) -> anyhow::Result<EncodedReply>;

    /// Size of the encoded body in bytes.
    fn body_len(&self, version: i16) -> anyhow::Result<usize>;

    /// The body's share of the response memory budget, if its type can hold one.
    fn reservation_mut(&mut self) -> Option<&mut ResponseReservation> {
        None
    }
}

impl<T: Encodable + HeaderVersion> Reply for T {
    fn encode(&self, version: i16, correlation_id: i32) -> anyhow::Result<EncodedReply> {
        let flexible_header = T::header_version(version) >= 1;
        // The header is the correlation ID and, if flexible, an empty list of tagged fields.
        let len = 4 + usize::from(flexible_header) + self.compute_size(version)?;
        let mut buffer = BytesMut::with_capacity(4 + len);
        buffer.put_u32(u32::try_from(len)?);
        buffer.put_i32(correlation_id);
        if flexible_header {
            buffer.put_u8(0);
        }
        Encodable::encode(self, &mut buffer, version)?;
        let mut segments = SmallVec::new();
        segments.push(buffer.freeze().into());
        Ok(EncodedReply { segments })
    }

    fn body_len(&self, version: i16) -> anyhow::Result<usize> {
        self.compute_size(version)
    }
}

// `Wide` pairs a potentially large body with its memory reservation, `room`.
impl<T: Reply> Reply for Wide<T> {
    fn encode(&self, version: i16, correlation_id: i32) -> anyhow::Result<EncodedReply> {
        self.body.encode(version, correlation_id)
    }

    fn body_len(&self, version: i16) -> anyhow::Result<usize> {
        self.body.body_len(version)
    }

    fn reservation_mut(&mut self) -> Option<&mut ResponseReservation> {
        Some(&mut self.room)
    }
}

impl Reply for FetchReply {
    fn encode(&self, version: i16, correlation_id: i32) -> anyhow::Result<EncodedReply> {
        let segments = fetch::encode(self, version, correlation_id)?;
        Ok(EncodedReply { segments })
    }

    fn body_len(&self, version: i16) -> anyhow::Result<usize> {
        let segments = fetch::encode(self, version, 0)?;
        Ok(segments.iter().map(Segment::len).sum())
    }

    fn reservation_mut(&mut self) -> Option<&mut ResponseReservation> {
        Some(&mut self.room)
    }
}

/// Validates and decodes a response frame of API `key`, which starts with its length (`INV-W1`).
/// Also returns where the body starts.
pub(crate) fn decode_response<T: Decodable + HeaderVersion>(
    key: i16,
    version: i16,
    frame: &Bytes,
) -> anyhow::Result<(T, usize)> {
    // The length and the correlation ID.
    let fixed_len = frame.len().min(8);
    let (body, tags_len) = guard::decode_response(key, version, &frame.slice(fixed_len..))?;
    Ok((body, fixed_len + tags_len))
}

macro_rules! define_codec {
    ($($name:ident, $key:literal, $versions:expr, $min:literal, $request:ty, $response:ty,
       $notes:literal;)*) => {
        impl AnyRequest {
            /// Decodes the body of a request; its strings and records point into `body`.
            ///
            /// The body reaches the decoder only after schema validation (`INV-W1`). Trailing bytes
            /// are ignored, as in Kafka.
            ///
            /// # Errors
            /// [`CloseReason::UnsupportedKey`] or [`CloseReason::UnsupportedVersion`] if the API
            /// table has no such key or version, [`CloseReason::Malformed`] if the body is invalid.
            pub fn decode(key: i16, version: i16, body: Bytes) -> Result<Self, CloseReason> {
                let is_supported = match key {
                    $($key => ($versions).contains(&version),)*
                    _ => return Err(CloseReason::UnsupportedKey(key)),
                };
                if !is_supported {
                    return Err(CloseReason::UnsupportedVersion { key, version });
                }
                let schema = schema::request(key).ok_or(CloseReason::UnsupportedKey(key))?;
                let accepted = guard::check_body(schema, version, &body).map_err(malformed)?;
                // Rewrites every length below -1 as -1, which means null.
                let mut body = accepted.normalize(body);
                let failed = |why| CloseReason::Malformed(format!("failed to decode: {why}"));
                match key {
                    $($key => <$request as Decodable>::decode(&mut body, version)
                        .map(|request| Self::$name(Box::new(request)))
                        .map_err(failed),)*
                    _ => Err(CloseReason::UnsupportedKey(key)),
                }
            }
        }

        impl AnyResponse {
            /// Size of the encoded body in bytes, or 0 if it cannot be encoded in `version`.
            pub(crate) fn body_len(&self, version: i16) -> usize {
                let len = match self {
                    $(Self::$name(body) => <$response as Reply>::body_len(body, version),)*
                };
                len.unwrap_or(0)
            }

            /// Encodes it with its length prefix and header. ApiVersions always uses header v0.
            pub(crate) fn encode(&self, version: i16, correlation_id: i32)
                -> Result<EncodedReply, EncodeError>
            {
                let encoded = match self {
                    $(Self::$name(body) => {
                        <$response as Reply>::encode(body, version, correlation_id)
                    })*
                };
                encoded.map_err(|why| EncodeError {
                    key: self.key(),
                    version,
                    why: why.to_string(),
                })
            }
        }
    };
}

all_apis!(define_codec);

/// Decodes a request of an API that [`ApiRequest`] has.
///
/// # Errors
/// Those of [`AnyRequest::decode`]. A later API counts as unsupported.
pub fn decode(key: i16, version: i16, body: Bytes) -> Result<ApiRequest, CloseReason> {
    let request = AnyRequest::decode(key, version, body)?.into_released();
    request.ok_or(CloseReason::UnsupportedKey(key))
}

/// Size of the encoded body in bytes, or 0 if [`encode`] would fail for `version`.
pub fn body_len(response: &ApiResponse, version: i16) -> usize {
    AnyResponse::from(response.clone()).body_len(version)
}

/// Encodes a response with its length prefix and header.
///
/// # Errors
/// [`EncodeError`] if the response cannot be represented in `version`.
pub fn encode(
    response: &ApiResponse,
    version: i16,
    correlation_id: i32,
) -> Result<EncodedReply, EncodeError> {
    AnyResponse::from(response.clone()).encode(version, correlation_id)
}

#[cfg(test)]
mod tests;
