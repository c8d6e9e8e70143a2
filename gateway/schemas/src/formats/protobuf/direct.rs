//! Writes a message straight from its bytes, without allocating, if it is encoded as serializers
//! do it: known fields, in order. The library reads all others, and reports every error.

use std::collections::BTreeMap;

use prost_reflect::bytes::Buf as _;
use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};

use super::{budget, to_json};
use crate::formats::descend;
use crate::formats::json::Output;

/// The fields of each message that is a plain object, by its full name.
pub(super) struct Layouts(BTreeMap<String, Vec<Field>>);

struct Field {
    number: u32,
    kind: Kind,
    is_list: bool,
    /// A bit that it shares with the other fields of its `oneof`.
    oneof: u64,
    /// The quoted name and a colon.
    label: String,
    /// The member, if any, that stands for an absent field in JSON and for SQL.
    absent: [Vec<u8>; 2],
}

impl Field {
    fn new(field: &FieldDescriptor) -> Option<Self> {
        let empty = DynamicMessage::new(field.parent_message().clone());
        let absent = |is_sql: bool| {
            let mut json = vec![b'{'];
            let mut marks = Vec::new();
            let out = &mut Output::new(&mut json, is_sql.then_some(&mut marks));
            to_json::write_field(field.parent_pool(), &empty, field, 0, out).ok()?;
            Some(json.split_off(1))
        };
        let oneof = field.field_descriptor_proto().oneof_index;
        (!field.is_map() && !field.is_group()).then_some(Self {
            number: field.number(),
            kind: field.kind(),
            is_list: field.is_list(),
            oneof: oneof.map_or(0, |it| 1 << it.rem_euclid(64)),
            label: serde_json::to_string(field.name()).ok()? + ":",
            absent: [absent(false)?, absent(true)?],
        })
    }

    /// Takes the next key if it is this field's.
    fn take_key(&self, bytes: &mut &[u8]) -> Option<WireType> {
        let mut rest = Some(*bytes).filter(|it| !it.is_empty())?;
        let (_, wire_type) = decode_key(&mut rest)
            .ok()
            .filter(|it| it.0 == self.number)?;
        *bytes = rest;
        Some(wire_type)
    }
}

fn take_delimited<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    bytes.split_off(..len)
}

impl Layouts {
    pub(super) fn new(pool: &DescriptorPool) -> Self {
        let layouts = pool
            .all_messages()
            .filter(to_json::is_plain)
            .filter_map(|message| {
                let fields: Option<_> = message.fields().map(|it| Field::new(&it)).collect();
                Some((message.full_name().to_owned(), fields?))
            });
        Self(layouts.collect())
    }

    /// On `None`, the caller discards what was written.
    pub(super) fn write(
        &self,
        message: &MessageDescriptor,
        mut bytes: &[u8],
        depth: usize,
        out: &mut Output<'_>,
    ) -> Option<()> {
        let Some(fields) = self.0.get(message.full_name()) else {
            let decoded = budget::decode(message.clone(), bytes, 0).ok()?;
            return to_json::write(message.parent_pool(), &decoded, depth, out).ok();
        };
        let (depth, mut oneofs) = (descend(depth).ok()?, 0);
        out.buffer.push(b'{');
        for field in fields {
            let Some(wire_type) = field.take_key(&mut bytes) else {
                if let member @ [_, ..] = &field.absent[usize::from(out.is_sql)][..] {
                    out.element().ok()?;
                    out.buffer.extend(member);
                }
                continue;
            };
            out.element().and_then(|()| out.raw(&field.label)).ok()?;
            if field.is_list {
                self.write_list(field, wire_type, &mut bytes, depth, out)?;
            } else if wire_type == field.kind.wire_type() && oneofs & field.oneof == 0 {
                oneofs |= field.oneof;
                self.write_value(&field.kind, &mut bytes, depth, out)?;
            } else {
                return None;
            }
        }
        out.check_size().ok()?;
        bytes.is_empty().then(|| out.buffer.push(b'}'))
    }

    fn write_list(
        &self,
        field: &Field,
        first: WireType,
        bytes: &mut &[u8],
        depth: usize,
        out: &mut Output<'_>,
    ) -> Option<()> {
        out.buffer.push(b'[');
        let mut write_item = |bytes: &mut &[u8]| {
            out.element().ok()?;
            self.write_value(&field.kind, bytes, depth, out)
        };
        let mut first = Some(first);
        while let Some(wire_type) = first.take().or_else(|| field.take_key(bytes)) {
            if wire_type == field.kind.wire_type() {
                write_item(bytes)?;
                continue;
            }
            let mut packed =
                take_delimited(bytes).filter(|_| wire_type == WireType::LengthDelimited)?;
            while !packed.is_empty() {
                write_item(&mut packed)?;
            }
        }
        out.raw("]").ok()
    }

    fn write_value(
        &self,
        kind: &Kind,
        bytes: &mut &[u8],
        depth: usize,
        out: &mut Output<'_>,
    ) -> Option<()> {
        let mut varint = || decode_varint(bytes).ok();
        let narrow = |it: u64| i32::try_from(it.cast_signed()).ok();
        let unzigzag = |it: u64| (it >> 1) ^ (it & 1).wrapping_neg();
        match kind {
            Kind::Bool => out.value(varint()? != 0),
            Kind::Int32 => out.value(narrow(varint()?)?),
            Kind::Int64 => out.value(varint()?.cast_signed()),
            Kind::Uint32 => out.value(u32::try_from(varint()?).ok()?),
            Kind::Uint64 => out.value(varint()?),
            Kind::Sint32 => out.value(narrow(unzigzag(varint()?))?),
            Kind::Sint64 => out.value(unzigzag(varint()?).cast_signed()),
            Kind::Enum(it) => out.value(it.get_value(narrow(varint()?)?)?.name()),
            Kind::Fixed32 => out.value(bytes.try_get_u32_le().ok()?),
            Kind::Fixed64 => out.value(bytes.try_get_u64_le().ok()?),
            Kind::Sfixed32 => out.value(bytes.try_get_i32_le().ok()?),
            Kind::Sfixed64 => out.value(bytes.try_get_i64_le().ok()?),
            Kind::Float => out.float(bytes.try_get_f32_le().ok()?),
            Kind::Double => out.float(bytes.try_get_f64_le().ok()?),
            Kind::String => out.value(str::from_utf8(take_delimited(bytes)?).ok()?),
            Kind::Bytes => out.bytes(take_delimited(bytes)?),
            Kind::Message(it) => return self.write(it, take_delimited(bytes)?, depth, out),
        }
        .ok()
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::prost::encoding::encode_varint;

    use super::*;

    /// Keys in order, each with a few bytes that suit its wire type or another.
    fn random_message(random: &mut fastrand::Rng, message: &MessageDescriptor) -> Vec<u8> {
        let mut bytes = Vec::new();
        for field in message.fields() {
            while random.u8(..12) == 0 {
                let wire_type = if random.u8(..8) == 0 {
                    2
                } else {
                    field.kind().wire_type() as u32
                };
                encode_varint((field.number() << 3 | wire_type).into(), &mut bytes);
                let number = (random.i64(..) >> random.u8(..64)).cast_unsigned();
                let body = match field.kind() {
                    Kind::Message(it) => random_message(random, &it),
                    _ => number.to_le_bytes()[..if wire_type == 5 { 4 } else { 8 }].to_vec(),
                };
                match wire_type {
                    0 => encode_varint(number, &mut bytes),
                    2 => encode_varint(body.len() as u64, &mut bytes),
                    _ => {}
                }
                bytes.extend(body.iter().filter(|_| wire_type != 0));
            }
        }
        bytes
    }

    #[test]
    fn it_writes_what_the_library_reads() {
        let types = "bool int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 \
                     sfixed64 float double string bytes E M google.protobuf.Int32Value";
        for (syntax, label) in [(3, ""), (3, "optional"), (3, "repeated"), (2, "optional")] {
            let fields = types
                .split(' ')
                .zip(3..)
                .map(|(it, n)| format!("{label} {it} f{n}={n};"));
            let text = format!(
                "syntax='proto{syntax}'; import 'google/protobuf/wrappers.proto'; \
                 enum E {{A=0; B=-1;}} message M {{ {} oneof o {{bool a=1; M b=2;}} }}",
                fields.collect::<Vec<_>>().concat()
            );
            let mut pool = DescriptorPool::global();
            pool.add_file_descriptor_proto(protox_parse::parse("m", &text).unwrap())
                .unwrap();
            let (message, layouts) = (pool.get_message_by_name("M").unwrap(), Layouts::new(&pool));
            let compared = (0..3000).filter_map(|seed| {
                let mut random = fastrand::Rng::with_seed(seed);
                let bytes = random_message(&mut random, &message);
                let is_sql = random.bool();
                let (mut direct, mut expected, mut marks) = Default::default();
                let out = &mut Output::new(&mut direct, is_sql.then_some(&mut marks));
                layouts.write(&message, &bytes, 0, out)?;
                let decoded = DynamicMessage::decode(message.clone(), &bytes[..]).unwrap();
                let out = &mut Output::new(&mut expected, is_sql.then_some(&mut marks));
                to_json::write(&pool, &decoded, 0, out).unwrap();
                assert_eq!(
                    str::from_utf8(&direct),
                    str::from_utf8(&expected),
                    "seed {seed}"
                );
                bytes.first().copied()
            });
            assert!(compared.count() > 500);
        }
    }
}
