//! Protobuf, with the message indexes that select a message of the schema.

mod budget;
mod bundled;
mod direct;
mod files;
mod from_json;
mod to_json;

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost::Message as _;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use super::json::Output;
use crate::error::Result;
use crate::frame::Frame;
use crate::schema::Source;

const DECIMAL: &str = "confluent.type.Decimal";
const INDEXES_MAX: usize = 32;

pub(crate) struct Protobuf {
    pool: DescriptorPool,
    layouts: direct::Layouts,
    /// By their indexes.
    messages: BTreeMap<Vec<usize>, MessageDescriptor>,
}

impl PartialEq for Protobuf {
    fn eq(&self, other: &Self) -> bool {
        self.declarations() == other.declarations()
    }
}

/// Whether Protobuf's JSON mapping may have a special form for this message.
fn is_well_known(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf"
}

/// Reads a count or an index, which is a zigzag varint that is not negative.
fn read_index(bytes: &mut &[u8]) -> Option<usize> {
    let zigzag = decode_varint(bytes).ok().filter(|it| it % 2 == 0)?;
    (zigzag / 2).try_into().ok()
}

impl Protobuf {
    pub(super) fn new(sources: &[Source]) -> Result<Self> {
        files::compile(sources)
    }

    /// Every message, field and symbol that a record can have.
    fn declarations(&self) -> BTreeSet<String> {
        let indexed = self
            .messages
            .iter()
            .map(|(at, it)| format!("{at:?} {}", it.full_name()));
        let mut all: BTreeSet<_> = indexed.collect();
        let mut pending: Vec<_> = self.messages.values().cloned().collect();
        while let Some(message) = pending.pop() {
            for field in message.fields() {
                let (name, number, kind) = (field.full_name(), field.number(), field.kind());
                let form = (
                    field.cardinality(),
                    field.supports_presence(),
                    field.default_value(),
                );
                let form = (
                    form.0,
                    form.1,
                    Some(form.2).filter(|it| it.as_message().is_none()),
                );
                match (
                    all.insert(format!("{name} {number} {kind:?} {form:?}")),
                    kind,
                ) {
                    (true, Kind::Message(it)) => pending.push(it),
                    (true, Kind::Enum(it)) => {
                        all.extend(
                            it.values()
                                .map(|it| format!("{} {}", it.full_name(), it.number())),
                        );
                    }
                    _ => {}
                }
            }
        }
        all
    }

    fn read_indexes(&self, bytes: &mut &[u8]) -> Option<&MessageDescriptor> {
        let (count, mut indexes) = (read_index(bytes)?, [0; INDEXES_MAX]);
        for index in indexes.get_mut(..count)? {
            *index = read_index(bytes)?;
        }
        // No index means the first message.
        self.messages.get(&indexes[..count.max(1)])
    }

    pub(super) fn decode(&self, mut frame: Frame<'_>, out: &mut Output<'_>) -> Result {
        let descriptor = self
            .read_indexes(frame.header.as_mut().unwrap_or(&mut frame.payload))
            .ok_or("its message indexes are missing, or name no message")?;
        if self
            .layouts
            .write(descriptor, frame.payload, 0, out)
            .is_some()
        {
            return Ok(());
        }
        out.restart();
        let message = budget::decode(descriptor.clone(), frame.payload, 0)?;
        to_json::write(&self.pool, &message, 0, out)
    }

    /// Without a name, it takes the first message.
    pub(super) fn encode(&self, json: &str, name: Option<&str>, out: &mut Vec<u8>) -> Result {
        let found = self.messages.iter().find(|(_, it)| {
            let package = name.map(|name| it.full_name().strip_suffix(name));
            package.is_none_or(|package| {
                package == Some("")
                    || package.and_then(|it| it.strip_suffix('.')) == Some(it.package_name())
            })
        });
        let (indexes, descriptor) = found
            .ok_or_else(|| format!("the schema has no message {}", name.unwrap_or("at all")))?;
        let indexes = if indexes[..] == [0] {
            &[]
        } else {
            &indexes[..]
        };
        for number in [indexes.len()].iter().chain(indexes) {
            encode_varint(2 * *number as u64, out);
        }
        Ok(from_json::convert(descriptor, json)?.encode(out)?)
    }
}
