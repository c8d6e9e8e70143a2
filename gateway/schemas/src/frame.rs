//! Confluent's framing: a schema ID before the payload, or in a header.

use std::fmt;

use uuid::Uuid;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Number(u32),
    Guid(Uuid),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(it) => it.fmt(f),
            Self::Guid(it) => it.fmt(f),
        }
    }
}

/// Also the index in every pair of key and value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Key,
    Value,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["key", "value"][*self as usize])
    }
}

/// A key or value that is not null.
#[derive(Debug, Clone, Copy)]
pub struct Field<'a> {
    pub role: Role,
    pub bytes: &'a [u8],
    id_header: Option<&'a [u8]>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame<'a> {
    pub(crate) id: SchemaId,
    /// The rest of the header, if the ID is in one. Protobuf's message indexes follow the ID.
    pub(crate) header: Option<&'a [u8]>,
    pub(crate) payload: &'a [u8],
}

/// The headers with the schema IDs of the key and the value. The last of each name counts.
pub fn id_headers<'a>(
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> [Option<&'a [u8]>; 2] {
    headers.fold([None; 2], |[key, value], (name, id)| match name {
        b"__key_schema_id" => [id, value],
        b"__value_schema_id" => [key, id],
        _ => [key, value],
    })
}

fn split_id(bytes: &[u8]) -> Option<(SchemaId, &[u8])> {
    match bytes {
        [0, rest @ ..] => {
            let (id, rest) = rest.split_first_chunk()?;
            let id = i32::from_be_bytes(*id);
            // A random UUID begins with a zero once in 256 times.
            let is_uuid = bytes.len() == 16 && id >= 1 << 24;
            (id > 0 && !is_uuid).then_some((SchemaId::Number(id.cast_unsigned()), rest))
        }
        [1, rest @ ..] => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaId::Guid(Uuid::from_bytes(*id)), rest))
        }
        _ => None,
    }
}

impl<'a> Field<'a> {
    /// A record's key and value.
    pub fn pair(
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        id_headers: [Option<&'a [u8]>; 2],
    ) -> [Option<Self>; 2] {
        [(Role::Key, key), (Role::Value, value)].map(|(role, bytes)| {
            Some(Self {
                role,
                bytes: bytes?,
                id_header: id_headers[role as usize],
            })
        })
    }

    pub(crate) fn frame(self) -> Option<Frame<'a>> {
        let (id, rest) = split_id(self.id_header.unwrap_or(self.bytes))?;
        Some(Frame {
            id,
            header: self.id_header.map(|_| rest),
            payload: self.id_header.map_or(rest, |_| self.bytes),
        })
    }

    /// The schema ID that it seems to have. Other binary data can begin with the same bytes.
    pub fn schema_id(self) -> Option<SchemaId> {
        self.frame().map(|it| it.id)
    }

    /// Whether its ID may well be the start of a 64-bit integer, a UUID or a hash.
    pub fn is_ambiguous(self) -> bool {
        let is_usual = matches!(self.schema_id(), Some(SchemaId::Number(id)) if id < 1 << 24);
        self.id_header.is_none() && (self.bytes.len() == 8 || !is_usual)
    }

    /// Whether it seems to have the framing of AWS Glue's registry.
    pub fn is_glue(self) -> bool {
        matches!(self.bytes, [3, 0 | 5, rest @ ..] if rest.len() >= 16)
    }
}
