//! Avro. `apache_avro` reads and writes the bytes. `types` has the names and the logical types, by
//! which `to_json` and `from_json` convert its values.

mod from_json;
mod to_json;
mod types;

use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{Schema, util};

use self::from_json::{Dialect, convert};
use self::types::{Kind, Types};
use super::DEPTH_MAX;
use super::json::Output;
use crate::error::{Invalid, Result, ensure};

/// The memory of one decoded value.
const ALLOCATION_MAX: usize = 64 << 20;

struct Codecs<'a> {
    reader: GenericDatumReader<'a>,
    writer: GenericDatumWriter<'a>,
}

self_cell::self_cell! {
    struct Binary {
        owner: Schema,
        #[covariant]
        dependent: Codecs,
    }
}

pub(crate) struct Avro {
    types: Types,
    binary: Binary,
}

impl PartialEq for Avro {
    fn eq(&self, other: &Self) -> bool {
        self.binary.borrow_owner().canonical_form() == other.binary.borrow_owner().canonical_form()
            && self.types.meanings().eq(other.types.meanings())
    }
}

impl Avro {
    /// The last schema may refer to the earlier ones.
    pub(super) fn new(schemas: &[serde_json::Value]) -> Result<Self> {
        util::max_allocation_bytes(ALLOCATION_MAX);
        util::max_decode_recursion_depth(DEPTH_MAX);
        let (types, layout) = Types::parse(schemas)?;
        let binary = Binary::try_new(Schema::parse_str(&layout.to_string())?, |schema| {
            Ok::<_, Invalid>(Codecs {
                reader: GenericDatumReader::builder(schema).build()?,
                writer: GenericDatumWriter::builder(schema)
                    .validate(false)
                    .build()?,
            })
        })?;
        Ok(Self { types, binary })
    }

    pub(super) fn decode(&self, mut payload: &[u8], out: &mut Output<'_>) -> Result {
        let root = self.types.root();
        // Confluent's serializers omit the length of plain bytes.
        if matches!(root.kind, Kind::Bytes) {
            return root.logical.write_bytes(payload, out);
        }
        let reader = &self.binary.borrow_dependent().reader;
        let whole = payload;
        let value = reader.read_value(&mut payload);
        let value = value.map_err(|it| self.explain(&it, whole))?;
        ensure(payload.is_empty(), "bytes remain after the value")?;
        to_json::write(&self.types, root, &value, out)
    }

    /// Names the limit that a record exceeds, and the field, which it finds by reading each alone.
    fn explain(&self, error: &apache_avro::Error, mut payload: &[u8]) -> Invalid {
        let invalid = Invalid::from(match error.details() {
            Details::MemoryAllocation { .. } => "it exceeds the limit of 64 MiB in memory",
            Details::DecodeRecursionLimit { .. } => "it is nested more than 48 levels deep",
            _ => return error.into(),
        });
        let root = self.binary.borrow_owner();
        let (Schema::Record(layout), Kind::Record(fields)) = (root, &self.types.root().kind) else {
            return invalid;
        };
        let index = layout.fields.iter().position(|field| {
            let builder = GenericDatumReader::builder(&field.schema).writer_schemata(vec![root]);
            (builder.and_then(|it| it.build()?.read_value(&mut payload))).is_err()
        });
        match index {
            Some(index) => invalid.within(&fields[index].name),
            None => invalid,
        }
    }

    pub(super) fn encode(&self, json: &str, out: &mut Vec<u8>) -> Result {
        match convert(&self.types, json, Dialect::Own)? {
            Value::Bytes(bytes) => out.extend(bytes),
            value => drop(
                self.binary
                    .borrow_dependent()
                    .writer
                    .write_value_ref(out, &value)?,
            ),
        }
        Ok(())
    }

    pub(super) fn convert_connect(
        &self,
        json: &str,
        skips_surplus: bool,
        out: &mut Output<'_>,
    ) -> Result {
        let value = convert(&self.types, json, Dialect::Connect { skips_surplus })?;
        to_json::write(&self.types, self.types.root(), &value, out)
    }
}
