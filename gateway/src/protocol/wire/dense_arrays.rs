//! Test requests that consist mostly of one array of minimal elements, the worst case for decoded
//! size per byte on the wire. There is one for each array of each API, in its oldest and newest
//! version.

use bytes::BufMut;

use super::schema::{self, Kind, Struct};
use crate::protocol::api::api_table;

/// Number of elements in the target array.
const DENSE_LEN: u32 = 400;

/// An array field: its API key and the schema of its elements.
#[derive(Debug, Clone, Copy)]
pub(super) struct ArrayField {
    pub(super) key: i16,
    pub(super) element: Kind,
}

/// Every array field of every supported request.
pub(super) fn array_fields() -> Vec<ArrayField> {
    let mut arrays = Vec::new();
    for row in api_table() {
        let body = &schema::message(row.key).unwrap().body;
        in_struct(row.key, body, &mut arrays);
    }
    arrays
}

fn in_struct(key: i16, schema: &Struct, arrays: &mut Vec<ArrayField>) {
    let tagged = schema.tags.iter().map(|(_, field)| field);
    for field in schema.fields.iter().chain(tagged) {
        in_kind(key, field.kind, arrays);
    }
}

fn in_kind(key: i16, kind: Kind, arrays: &mut Vec<ArrayField>) {
    match kind {
        Kind::Fixed(_) | Kind::String | Kind::Bytes => {}
        Kind::Struct(schema) | Kind::MaybeStruct(schema) => in_struct(key, schema, arrays),
        Kind::Array(element) => {
            arrays.push(ArrayField {
                key,
                element: *element,
            });
            in_kind(key, *element, arrays);
        }
    }
}

/// The name, API key, version and body of each request.
pub(super) fn dense_requests() -> Vec<(String, i16, i16, Vec<u8>)> {
    let mut found = Vec::new();
    for row in api_table() {
        let (oldest, newest) = (*row.versions.start(), *row.versions.end());
        let mut versions = vec![oldest, newest];
        versions.dedup();
        for version in versions {
            let message = schema::message(row.key).unwrap();
            for target in 0.. {
                let mut writer = Writer {
                    version,
                    flexible: version >= message.flexible_from,
                    arrays_until_target: Some(target),
                    body: Vec::new(),
                };
                writer.fields(&message.body);
                if writer.arrays_until_target.is_some() {
                    break;
                }
                let name = format!("dense-{}-v{version}-{target}", row.name);
                found.push((name, row.key, version, writer.body));
            }
        }
    }
    found
}

struct Writer {
    version: i16,
    flexible: bool,
    /// Number of arrays before the target array; `None` once the target is reached.
    arrays_until_target: Option<u32>,
    body: Vec<u8>,
}

impl Writer {
    /// Writes a struct without tagged fields.
    fn fields(&mut self, schema: &Struct) {
        let version = self.version;
        for field in schema
            .fields
            .iter()
            .filter(|field| field.exists_in(version))
        {
            self.value(field.kind);
        }
        if self.flexible {
            self.body.push(0);
        }
    }

    fn value(&mut self, kind: Kind) {
        match kind {
            Kind::Fixed(len) => self.body.put_bytes(0, len),
            Kind::String if self.flexible => self.body.push(1),
            Kind::String => self.body.put_u16(0),
            Kind::Bytes => self.count(0),
            Kind::Struct(schema) => self.fields(schema),
            Kind::MaybeStruct(schema) => {
                self.body.push(1);
                self.fields(schema);
            }
            Kind::Array(element) => self.array(*element),
        }
    }

    /// Writes one element before the target array, `DENSE_LEN` in it, and none after it.
    fn array(&mut self, element: Kind) {
        let count = match self.arrays_until_target {
            None => 0,
            Some(0) => {
                self.arrays_until_target = None;
                DENSE_LEN
            }
            Some(left) => {
                self.arrays_until_target = Some(left - 1);
                1
            }
        };
        self.count(count);
        for _ in 0..count {
            self.value(element);
        }
    }

    fn count(&mut self, count: u32) {
        if !self.flexible {
            self.body.put_u32(count);
            return;
        }
        let mut rest = count + 1;
        while rest >= 0x80 {
            self.body.push(u8::try_from(rest & 0x7f).unwrap() | 0x80);
            rest >>= 7;
        }
        self.body.push(u8::try_from(rest).unwrap());
    }
}
