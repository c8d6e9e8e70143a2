//! The versions of the share group messages that `kafka-protocol` lacks.

use std::ops::{Deref, DerefMut};

use anyhow::{Context as _, Result};
use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, VersionRange};

/// The added bytes are `ShareAcquireMode` and `IsRenewAck`.
pub type FetchRequest = V2<kp::ShareFetchRequest, 2, 0, 2, 24>;
/// Both versions are the same.
pub type FetchResponse = V2<kp::ShareFetchResponse, 0, 0, 0, 0>;
/// The added byte is `IsRenewAck`.
pub type AckRequest = V2<kp::ShareAcknowledgeRequest, 1, 0, 2, 4>;
/// The added bytes are `AcquisitionLockTimeoutMs`.
pub type AckResponse = V2<kp::ShareAcknowledgeResponse, 4, 6, 1, 0>;

/// A message whose version 2 is its version 1 with `N` more bytes. They follow `HEAD` bytes,
/// `TEXTS` strings and `TAIL` bytes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct V2<T, const N: usize, const HEAD: usize, const TEXTS: usize, const TAIL: usize> {
    /// The fields of version 1.
    pub body: T,
    /// Zeros in version 1.
    pub added: [u8; N],
}

/// Implements a trait for every [`V2`] whose body has the given bound.
macro_rules! for_v2 {
    ($name:path where $bound:path { $($items:item)* }) => {
        impl<T: $bound, const N: usize, const HEAD: usize, const TEXTS: usize, const TAIL: usize>
            $name for V2<T, N, HEAD, TEXTS, TAIL> { $($items)* }
    };
}

for_v2!(From<T> where Sized {
    fn from(body: T) -> Self { Self { body, added: [0; N] } }
});
for_v2!(Default where Default {
    fn default() -> Self { T::default().into() }
});
for_v2!(Deref where Sized {
    type Target = T;
    fn deref(&self) -> &T { &self.body }
});
for_v2!(DerefMut where Sized {
    fn deref_mut(&mut self) -> &mut T { &mut self.body }
});
for_v2!(HeaderVersion where HeaderVersion {
    fn header_version(_: i16) -> i16 { T::header_version(1) }
});
for_v2!(Message where Sized {
    const VERSIONS: VersionRange = VersionRange { min: 1, max: 2 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
});
for_v2!(Decodable where Decodable {
    fn decode<B: ByteBuf>(buffer: &mut B, version: i16) -> Result<Self> {
        if version < 2 || N == 0 {
            return T::decode(buffer, version.min(1)).map(Self::from);
        }
        let all = buffer.try_peek_bytes(0..buffer.remaining())?;
        let (before, after) = split(&all, HEAD, TEXTS, TAIL).context(TRUNCATED)?;
        let (added, after) = after.split_first_chunk().context(TRUNCATED)?;
        let mut v1 = Bytes::from([before, after].concat());
        let body = T::decode(&mut v1, 1)?;
        buffer.advance(all.len() - v1.len());
        Ok(Self { body, added: *added })
    }
});
for_v2!(Encodable where Encodable {
    fn encode<B: ByteBufMut>(&self, buffer: &mut B, version: i16) -> Result<()> {
        if version < 2 || N == 0 {
            return self.body.encode(buffer, version.min(1));
        }
        let v1 = encoded(&self.body, 1)?;
        let (before, after) = split(&v1, HEAD, TEXTS, TAIL).context(TRUNCATED)?;
        buffer.put_slice(&[before, &self.added, after].concat());
        Ok(())
    }
    fn compute_size(&self, version: i16) -> Result<usize> {
        Ok(self.body.compute_size(1)? + if version < 2 { 0 } else { N })
    }
});

const TRUNCATED: &str = "the message is truncated";

fn encoded(message: &impl Encodable, version: i16) -> Result<BytesMut> {
    let mut buffer = BytesMut::new();
    message.encode(&mut buffer, version)?;
    Ok(buffer)
}

/// Reads the compact length of a string or an array. That of null is 0.
fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    let last = bytes.iter().take(5).position(|it| *it < 0x80)?;
    let digits = bytes.split_off(..=last)?.iter().rev();
    let value = digits.fold(0_u32, |sum, it| sum << 7 | u32::from(it & 0x7f));
    Some(value.saturating_sub(1) as usize)
}

/// Splits after `head` bytes, `texts` compact strings and `tail` bytes.
fn split(bytes: &[u8], head: usize, texts: usize, tail: usize) -> Option<(&[u8], &[u8])> {
    let mut rest = bytes.get(head..)?;
    for _ in 0..texts {
        let len = take_length(&mut rest)?;
        rest = rest.get(len..)?;
    }
    bytes.split_at_checked(bytes.len() - rest.len() + tail)
}

/// A DescribeShareGroupOffsets request. Both versions are the same.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct OffsetsRequest(pub kp::DescribeShareGroupOffsetsRequest);

impl Message for OffsetsRequest {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl Decodable for OffsetsRequest {
    fn decode<B: ByteBuf>(buffer: &mut B, _: i16) -> Result<Self> {
        Decodable::decode(buffer, 0).map(Self)
    }
}

/// A DescribeShareGroupOffsets response, which has no tagged fields.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct OffsetsResponse {
    /// The fields of version 0.
    pub v0: kp::DescribeShareGroupOffsetsResponse,
    /// The lag of each partition, in order. Version 1 adds it.
    pub lags: Vec<i64>,
}

impl Deref for OffsetsResponse {
    type Target = kp::DescribeShareGroupOffsetsResponse;

    fn deref(&self) -> &Self::Target {
        &self.v0
    }
}

impl OffsetsResponse {
    /// Copies the encoding of version 0, and inserts the lags.
    fn add_lags(&self, v0: &[u8], out: &mut impl BufMut) -> Option<()> {
        let (mut rest, mut uncopied, mut lags) = (v0.get(4..)?, v0, self.lags.iter());
        let skip = |rest, head, tail| Some(split(rest, head, 1, tail)?.1);
        for _group in 0..take_length(&mut rest)? {
            rest = skip(rest, 0, 0)?; // group_id
            for _topic in 0..take_length(&mut rest)? {
                rest = skip(rest, 0, 16)?; // topic_name, topic_id
                for _partition in 0..take_length(&mut rest)? {
                    rest = rest.get(16..)?; // partition_index, start_offset, leader_epoch
                    out.put_slice(uncopied.split_off(..uncopied.len() - rest.len())?);
                    out.put_i64(*lags.next()?);
                    rest = skip(rest, 2, 1)?; // error_code, error_message, tags
                }
                rest = rest.get(1..)?; // tags
            }
            rest = skip(rest, 2, 1)?; // error_code, error_message, tags
        }
        out.put_slice(uncopied);
        Some(())
    }
}

impl Encodable for OffsetsResponse {
    fn encode<B: ByteBufMut>(&self, buffer: &mut B, version: i16) -> Result<()> {
        match version {
            0 => self.v0.encode(buffer, 0),
            _ => self
                .add_lags(&encoded(&self.v0, 0)?, buffer)
                .context(TRUNCATED),
        }
    }

    fn compute_size(&self, version: i16) -> Result<usize> {
        Ok(self.v0.compute_size(0)? + usize::from(version > 0) * size_of_val(&*self.lags))
    }
}

impl HeaderVersion for OffsetsResponse {
    fn header_version(_: i16) -> i16 {
        1
    }
}
