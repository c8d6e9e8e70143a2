//! Bounds the memory of a message, which can be hundreds of times its size.

use prost_reflect::bytes::Buf;
use prost_reflect::prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, skip_field,
};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};

use crate::error::{Result, ensure};
use crate::formats::descend;

const MEMORY_MAX: usize = 128 << 20;
const MESSAGE_BYTES: usize = 1024;
const VALUE_BYTES: usize = 64;

/// The content of an `Any` gets less at each `depth`, because what surrounds it is in memory too.
pub(super) fn decode(
    descriptor: MessageDescriptor,
    bytes: impl Buf + AsRef<[u8]>,
    depth: usize,
) -> Result<DynamicMessage> {
    let memory_max = MEMORY_MAX / depth.max(1);
    // A nested message takes at least two bytes.
    if bytes.remaining() > 2 * memory_max / MESSAGE_BYTES {
        let memory = estimate(&descriptor, &mut bytes.as_ref(), 0)?;
        ensure(
            memory <= memory_max,
            "it has too many values for 128 MiB of memory",
        )?;
    }
    Ok(DynamicMessage::decode(descriptor, bytes)?)
}

fn estimate(message: &MessageDescriptor, bytes: &mut &[u8], depth: usize) -> Result<usize> {
    let (mut memory, depth) = (MESSAGE_BYTES, descend(depth)?);
    while !bytes.is_empty() && memory <= MEMORY_MAX {
        let (number, wire_type) = decode_key(bytes)?;
        let kind = message.get_field(number).map(|it| it.kind());
        let kind = kind.or_else(|| Some(message.get_extension(number)?.kind()));
        memory += match (wire_type, kind) {
            (WireType::EndGroup, _) => break,
            (WireType::StartGroup, kind) => estimate(
                kind.as_ref().and_then(Kind::as_message).unwrap_or(message),
                bytes,
                depth,
            )?,
            (WireType::LengthDelimited, Some(kind)) => {
                let len = usize::try_from(decode_varint(bytes)?)?;
                let mut body = bytes.split_off(..len).ok_or("it is truncated")?;
                match kind {
                    Kind::Message(it) => estimate(&it, &mut body, depth)?,
                    Kind::String | Kind::Bytes => VALUE_BYTES + len,
                    Kind::Float | Kind::Double => VALUE_BYTES * len / 4,
                    _ => VALUE_BYTES * len,
                }
            }
            _ => {
                skip_field(wire_type, number, bytes, DecodeContext::default())?;
                VALUE_BYTES
            }
        };
    }
    Ok(memory)
}
