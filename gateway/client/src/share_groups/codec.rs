//! DescribeShareGroupOffsets in versions 0 and 1. `kafka-protocol` lacks version 1, which has the
//! same request and adds the lag to the response.

use anyhow::{Context as _, Result, bail};
use bytes::Buf as _;
use kafka_protocol::messages::DescribeShareGroupOffsetsRequest;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, VersionRange,
};

use super::ShareOffset;
use crate::compact::{count, skip_tagged_fields, string};
use crate::topics::PartitionId;

pub(super) struct OffsetsRequest(pub(super) DescribeShareGroupOffsetsRequest);

/// The response to a request for one group.
pub(super) struct OffsetsResponse {
    pub(super) error_code: i16,
    /// Each partition with its error code.
    pub(super) partitions: Vec<(PartitionId, i16, ShareOffset)>,
}

impl Request for OffsetsRequest {
    const KEY: i16 = DescribeShareGroupOffsetsRequest::KEY;
    type Response = OffsetsResponse;
}

impl Message for OffsetsRequest {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 1 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl HeaderVersion for OffsetsRequest {
    fn header_version(_: i16) -> i16 {
        2
    }
}

impl Encodable for OffsetsRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        self.0.encode(buf, 0)
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        self.0.compute_size(0)
    }
}

impl Decodable for OffsetsRequest {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<Self> {
        Decodable::decode(buf, 0).map(Self)
    }
}

impl Message for OffsetsResponse {
    const VERSIONS: VersionRange = OffsetsRequest::VERSIONS;
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl HeaderVersion for OffsetsResponse {
    fn header_version(_: i16) -> i16 {
        1
    }
}

impl Encodable for OffsetsResponse {
    fn encode<B: ByteBufMut>(&self, _: &mut B, version: i16) -> Result<()> {
        self.compute_size(version).map(drop)
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        bail!("a client does not encode responses")
    }
}

impl Decodable for OffsetsResponse {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {
        let bytes = buf.copy_to_bytes(buf.remaining());
        response(&mut &*bytes, version).context("failed to decode DescribeShareGroupOffsets")
    }
}

fn response(bytes: &mut &[u8], version: i16) -> Option<OffsetsResponse> {
    let _throttle_time_ms = bytes.try_get_i32().ok()?;
    count(bytes).filter(|groups| *groups == 1)?;
    let (_group, mut partitions) = (string(bytes)?, Vec::new());
    for _ in 0..count(bytes)? {
        let (topic, _topic_id) = (string(bytes)?, bytes.try_get_u128().ok()?);
        for _ in 0..count(bytes)? {
            let partition = bytes.try_get_i32().ok()?;
            let (start, epoch) = (bytes.try_get_i64().ok()?, bytes.try_get_i32().ok()?);
            let lag = if version >= 1 {
                bytes.try_get_i64().ok()?
            } else {
                -1
            };
            let (code, _message) = (bytes.try_get_i16().ok()?, string(bytes)?);
            let offset = ShareOffset {
                start: (start >= 0).then_some(start),
                leader_epoch: (epoch >= 0).then_some(epoch),
                lag: (lag >= 0).then_some(lag),
            };
            partitions.push((PartitionId::new(topic, partition), code, offset));
            skip_tagged_fields(bytes)?;
        }
        skip_tagged_fields(bytes)?;
    }
    let error_code = bytes.try_get_i16().ok()?;
    Some(OffsetsResponse {
        error_code,
        partitions,
    })
}
