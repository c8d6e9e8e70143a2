//! The frame guard: validates a frame against its schema before it is decoded (`INV-W1`).
//!
//! The decoder allocates for any array length that a frame declares, and aborts the process if that
//! fails. A request that passes validation decodes without error, and no single allocation of the
//! decoder exceeds 128 times its size. Validation allocates only if a frame has more than two
//! lengths below -1.
//!
//! The rules follow Kafka's decoder, which closes the connection on malformed frames too. The guard
//! is stricter: Kafka replaces invalid UTF-8 in strings, and does not check that a known tagged
//! field fills its declared size. The guard also caps element, tag and negative length counts.
//!
//! In a response it checks little more than what bounds the allocations, because other vendors
//! add tagged fields and are less careful with nulls.

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use smallvec::SmallVec;

use super::schema::{self, Field, Kind, Message, Struct};

/// Maximum number of unknown tagged fields in a frame; each becomes a map entry.
#[doc(hidden)]
pub const UNKNOWN_TAGS_MAX: u32 = 64;
/// Maximum number of lengths below -1 in a frame; each is read as null.
const NEGATIVE_LENGTHS_MAX: usize = 64;
/// Kafka's maximum string length, for both the classic and the compact encoding.
const STRING_MAX: usize = i16::MAX as usize;

/// Why a frame is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    /// Fewer bytes than the fields need, or a length beyond the end.
    #[error("a field extends past the end of the request")]
    Truncated,
    /// An array declares more elements than the remaining bytes can hold.
    #[error("array length {0} is too large for the size of the request")]
    Count(u32),
    /// The arrays together exceed the request's element limit.
    #[error("more than {0} array elements")]
    Elements(usize),
    /// A non-nullable field is null.
    #[error("null where a value is required")]
    Null,
    /// A string is longer than 32,767 bytes.
    #[error("string of {0} bytes exceeds the limit of {STRING_MAX}")]
    StringLength(u32),
    /// A string is not UTF-8.
    #[error("string is not valid UTF-8")]
    Text,
    /// The presence byte of a nullable struct is neither negative nor 1.
    #[error("invalid presence marker {0} before a nullable struct")]
    StructMarker(i8),
    /// A varint has more than five bytes.
    #[error("varint is longer than five bytes")]
    Varint,
    /// A known tagged field does not fill its declared size, or exceeds it.
    #[error("tagged field {0} does not match its declared size")]
    TagSize(u32),
    /// A known tagged field in a version that does not have it.
    #[error("tagged field {0} is not valid in this version")]
    TagVersion(u32),
    /// Too many unknown tagged fields.
    #[error("more than {UNKNOWN_TAGS_MAX} unknown tagged fields")]
    UnknownTags,
    /// Too many lengths below -1.
    #[error("more than {NEGATIVE_LENGTHS_MAX} lengths below -1")]
    NegativeLengths,
}

/// The result of validating a well-formed frame.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct ValidFrame {
    /// Length of the fields. Trailing bytes are ignored.
    pub consumed: usize,
    negative_lengths: SmallVec<[NegativeLength; 2]>,
}

/// The position of a length below -1. Kafka reads it as null, but the decoder rejects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NegativeLength {
    position: usize,
    width: usize,
}

impl ValidFrame {
    /// `body` with every length below -1 written as -1. Copies only if there is one and the
    /// frame is shared.
    pub fn normalize(&self, body: Bytes) -> Bytes {
        if self.negative_lengths.is_empty() {
            return body;
        }
        let mut body = body
            .try_into_mut()
            .unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        for length in &self.negative_lengths {
            if let Some(bytes) = body.get_mut(length.position..length.position + length.width) {
                bytes.fill(0xff);
            }
        }
        body.freeze()
    }
}

/// Validates the body of a message of `version`.
#[doc(hidden)]
pub fn check_body(message: &Message, version: i16, body: &[u8]) -> Result<ValidFrame, GuardError> {
    let mut validator = Validator {
        bytes: body,
        position: 0,
        version,
        flexible: version >= message.flexible_from,
        is_response: message.is_response,
        element_limit: message.element_limit,
        elements: 0,
        names_len: 0,
        unknown_tags: 0,
        negative_lengths: SmallVec::new(),
    };
    validator.fields(&message.body)?;
    Ok(ValidFrame {
        consumed: validator.position,
        negative_lengths: validator.negative_lengths,
    })
}

/// Validates tagged fields that are all unknown, as in a request header. Returns their length.
#[doc(hidden)]
pub fn check_unknown_tags(bytes: &[u8]) -> Result<usize, GuardError> {
    let mut validator = Validator {
        bytes,
        position: 0,
        version: 0,
        flexible: true,
        is_response: false,
        element_limit: 0,
        elements: 0,
        names_len: 0,
        unknown_tags: 0,
        negative_lengths: SmallVec::new(),
    };
    validator.tags(&[])?;
    Ok(validator.position)
}

/// Validates and decodes a response of API `key`. `rest` follows its correlation ID. Also returns
/// the length of the header's tagged fields.
#[doc(hidden)]
pub fn decode_response<T: Decodable + HeaderVersion>(
    key: i16,
    version: i16,
    rest: &Bytes,
) -> anyhow::Result<(T, usize)> {
    let mut body = response_body(key, version, T::header_version(version), rest)?;
    let tags_len = rest.len() - body.len();
    Ok((T::decode(&mut body, version)?, tags_len))
}

fn response_body(
    key: i16,
    version: i16,
    header_version: i16,
    rest: &Bytes,
) -> anyhow::Result<Bytes> {
    let schema = schema::response(key).with_context(|| format!("API key {key} has no schema"))?;
    let tags_len = if header_version >= 1 {
        check_unknown_tags(rest)?
    } else {
        0
    };
    let body = rest.slice(tags_len..);
    let valid = check_body(schema, version, &body).map_err(|error| match error {
        // The messages of these two speak of a request.
        GuardError::Truncated | GuardError::Count(_) => {
            anyhow::anyhow!("a field extends past its end")
        }
        other => other.into(),
    })?;
    Ok(valid.normalize(body))
}

struct Validator<'a> {
    bytes: &'a [u8],
    position: usize,
    version: i16,
    flexible: bool,
    is_response: bool,
    /// Maximum number of array elements in the frame, summed over all arrays.
    element_limit: usize,
    elements: usize,
    /// Bytes of the strings so far in the enclosing structs.
    names_len: usize,
    unknown_tags: u32,
    negative_lengths: SmallVec<[NegativeLength; 2]>,
}

impl<'a> Validator<'a> {
    fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], GuardError> {
        let rest = self
            .bytes
            .get(self.position..)
            .ok_or(GuardError::Truncated)?;
        let taken = rest.get(..len).ok_or(GuardError::Truncated)?;
        self.position += len;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], GuardError> {
        let mut out = [0; N];
        out.copy_from_slice(self.take(N)?);
        Ok(out)
    }

    /// An unsigned varint as Kafka reads it: at most five bytes, bits above the 32nd dropped.
    fn varint(&mut self) -> Result<u32, GuardError> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array::<1>()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(GuardError::Varint)
    }

    fn fields(&mut self, schema: &Struct) -> Result<(), GuardError> {
        let outer_names_len = self.names_len;
        for field in schema.fields {
            if field.exists_in(self.version) {
                self.field(field)?;
            }
        }
        if self.flexible {
            self.tags(schema.tags)?;
        }
        self.names_len = outer_names_len;
        Ok(())
    }

    fn field(&mut self, field: &Field) -> Result<(), GuardError> {
        let nullable = self.is_response || field.nullable_in(self.version);
        self.value(field.kind, nullable)
    }

    fn value(&mut self, kind: Kind, nullable: bool) -> Result<(), GuardError> {
        match kind {
            Kind::Fixed(len) => self.take(len).map(drop),
            Kind::String => self.string(nullable),
            Kind::Bytes => match self.wide_length(nullable)? {
                Some(len) => self.take(to_usize(len)).map(drop),
                None => Ok(()),
            },
            Kind::Array(element) => match self.wide_length(nullable)? {
                Some(count) => self.elements(*element, count),
                None => Ok(()),
            },
            Kind::Struct(schema) => self.fields(schema),
            Kind::MaybeStruct(schema) => match i8::from_be_bytes(self.array()?) {
                ..=-1 => Ok(()),
                1 => self.fields(schema),
                // Kafka would read a struct here and the decoder would not, so reject the frame.
                marker => Err(GuardError::StructMarker(marker)),
            },
        }
    }

    fn string(&mut self, nullable: bool) -> Result<(), GuardError> {
        let length = if self.flexible {
            self.varint()?.checked_sub(1)
        } else {
            let position = self.position;
            let length = i16::from_be_bytes(self.array()?);
            if length < -1 {
                self.negative_length(position, 2, nullable)?;
            }
            u32::try_from(length).ok()
        };
        let Some(length) = length else {
            return null(nullable);
        };
        if to_usize(length) > STRING_MAX && !self.is_response {
            return Err(GuardError::StringLength(length));
        }
        let text = self.take(to_usize(length))?;
        self.names_len += text.len();
        std::str::from_utf8(text)
            .map(drop)
            .map_err(|_| GuardError::Text)
    }

    /// Reads the 32-bit or compact length of a bytes field or an array; `None` is null.
    fn wide_length(&mut self, nullable: bool) -> Result<Option<u32>, GuardError> {
        let length = if self.flexible {
            self.varint()?.checked_sub(1)
        } else {
            let position = self.position;
            let length = i32::from_be_bytes(self.array()?);
            if length < -1 {
                self.negative_length(position, 4, nullable)?;
            }
            u32::try_from(length).ok()
        };
        if length.is_none() {
            null(nullable)?;
        }
        Ok(length)
    }

    fn negative_length(
        &mut self,
        position: usize,
        width: usize,
        nullable: bool,
    ) -> Result<(), GuardError> {
        null(nullable)?;
        if self.negative_lengths.len() == NEGATIVE_LENGTHS_MAX {
            return Err(GuardError::NegativeLengths);
        }
        self.negative_lengths
            .push(NegativeLength { position, width });
        Ok(())
    }

    fn elements(&mut self, element: Kind, count: u32) -> Result<(), GuardError> {
        let smallest = element.min_size(self.version, self.flexible);
        let max_count = self.remaining() / smallest.max(1);
        if to_usize(count) > max_count {
            return Err(GuardError::Count(count));
        }
        if self.is_response {
            // Callers copy a topic's name for each partition, so an overlong name counts too.
            self.count_elements(to_usize(count) * (self.names_len / 256))?;
        }
        // Numbers do not grow when they are decoded, and a large cluster's metadata has millions.
        if !(self.is_response && matches!(element, Kind::Fixed(_))) {
            self.count_elements(to_usize(count))?;
        }
        if let Kind::Fixed(len) = element {
            return self.take(len * to_usize(count)).map(drop);
        }
        let outer_names_len = self.names_len;
        for _ in 0..count {
            self.value(element, false)?;
        }
        self.names_len = outer_names_len;
        Ok(())
    }

    fn count_elements(&mut self, count: usize) -> Result<(), GuardError> {
        self.elements += count;
        if self.elements > self.element_limit {
            return Err(GuardError::Elements(self.element_limit));
        }
        Ok(())
    }

    fn tags(&mut self, known: &[(u32, Field)]) -> Result<(), GuardError> {
        let count = self.varint()?;
        for _ in 0..count {
            let tag = self.varint()?;
            let size = to_usize(self.varint()?);
            let Some((_, field)) = known.iter().find(|(number, _)| *number == tag) else {
                self.take(size)?;
                self.unknown_tags += 1;
                if self.is_response {
                    self.count_elements(1)?;
                } else if self.unknown_tags > UNKNOWN_TAGS_MAX {
                    return Err(GuardError::UnknownTags);
                }
                continue;
            };
            if !field.exists_in(self.version) {
                return Err(GuardError::TagVersion(tag));
            }
            let start = self.position;
            self.field(field)?;
            if self.position - start != size {
                return Err(GuardError::TagSize(tag));
            }
        }
        Ok(())
    }
}

fn null(allowed: bool) -> Result<(), GuardError> {
    if allowed {
        Ok(())
    } else {
        Err(GuardError::Null)
    }
}

/// Lossless: every supported target has pointers of at least 32 bits.
fn to_usize(value: u32) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::MetadataResponse;
    use kafka_protocol::messages::metadata_response::{
        MetadataResponsePartition, MetadataResponseTopic,
    };
    use kafka_protocol::protocol::{Encodable as _, StrBytes};

    #[test]
    fn a_long_name_cannot_have_many_partitions() {
        for (name_len, is_valid) in [(249, true), (1 << 20, false)] {
            let topic = MetadataResponseTopic::default()
                .with_name(Some(StrBytes::from_string("t".repeat(name_len)).into()))
                .with_partitions(vec![MetadataResponsePartition::default(); 2_000]);
            let mut frame = vec![0];
            let response = MetadataResponse::default().with_topics(vec![topic]);
            response.encode(&mut frame, 12).unwrap();
            let decoded = super::decode_response::<MetadataResponse>(3, 12, &frame.into());
            assert_eq!(decoded.is_ok(), is_valid);
        }
    }
}
