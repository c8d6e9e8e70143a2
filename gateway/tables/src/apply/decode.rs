//! Replaces the keys and values of records with the JSON that their table takes.

use std::ops::Range;

use gateway_schemas::{Decoded, Decoder, Error, Field, Role, Style};

use super::envelope::{Json, Unwrapper};
use super::upsert::Column;
use crate::chunk::Record;

const BYTES_MAX: usize = 128 << 20;

/// The keys and values that differ from those of their records.
#[derive(Default)]
pub(super) struct Converted {
    bytes: Vec<u8>,
    changes: Vec<Change>,
    pub(super) warning: Option<String>,
}

struct Change {
    index: usize,
    fields: [Option<Range<usize>>; 2],
    is_partial: bool,
}

fn decode<'a>(
    decoder: &mut Decoder,
    field: Field<'a>,
    style: Style,
    buffer: &'a mut Vec<u8>,
) -> Result<Json<'a>, String> {
    buffer.clear();
    let decoded = decoder.try_decode(field, style, buffer);
    match decoded.unwrap_or_else(|id| Decoded::Failed(Error::NotFound(format!("schema {id}")))) {
        Decoded::Plain => Ok(Json::plain(field.bytes)),
        Decoded::Json => Ok(Json::decoded(buffer, decoder.format_of(field))),
        Decoded::Failed(error) => Err(format!("failed to decode the {}: {error}", field.role)),
    }
}

impl Converted {
    /// `decoder` has their schemas. Fails with the reason why one of the records is invalid.
    pub(super) fn new(
        decoder: &Decoder,
        columns: &[Column],
        records: &[Record<'_>],
        is_upsert: bool,
    ) -> Result<Self, String> {
        let (mut all, mut decoder) = (Self::default(), decoder.clone());
        let (mut unwrapper, mut buffers) = (Unwrapper::new(columns), [Vec::new(), Vec::new()]);
        let style = if is_upsert { Style::Sql } else { Style::Json };
        let keeps_bytes = [Role::Key, Role::Value].map(|role| {
            !is_upsert
                && columns
                    .iter()
                    .any(|it| it.name == role.to_string() && it.sql_type == "bytea")
        });
        for (index, record) in records.iter().enumerate() {
            let ([key, value], [key_buffer, value_buffer]) = (record.fields(), &mut buffers);
            let [key, value] = [(key, key_buffer), (value, value_buffer)].map(|(field, buffer)| {
                let json = field.map(|field| {
                    if keeps_bytes[field.role as usize] {
                        Ok(Json::plain(field.bytes))
                    } else {
                        decode(&mut decoder, field, style, buffer)
                    }
                });
                json.transpose()
            });
            let (fields, is_partial) = if is_upsert {
                let row = unwrapper.row(key, value?, record.headers)?;
                ([row.key, row.value], row.is_partial)
            } else {
                ([key?, value?].map(|it| Some(it?.text)), false)
            };
            if fields != [record.key, record.value] {
                let fields = fields.map(|field| {
                    let start = all.bytes.len();
                    all.bytes.extend_from_slice(field?);
                    Some(start..all.bytes.len())
                });
                all.changes.push(Change {
                    index,
                    fields,
                    is_partial,
                });
            }
            // The caller then halves the records.
            if all.bytes.len() > BYTES_MAX {
                return Err("the decoded records exceed the limit of 128 MiB".to_owned());
            }
        }
        all.warning = unwrapper.doubtful.map(|column| {
            format!(
                "warning: an update sets {column:?} to NULL, which Debezium also sends for an \
                 unchanged large value of its type; set REPLICA IDENTITY FULL on the source"
            )
        });
        Ok(all)
    }

    pub(super) fn records<'a>(&'a self, original: &[Record<'a>]) -> Vec<Record<'a>> {
        let mut records = original.to_vec();
        for change in &self.changes {
            let record = &mut records[change.index];
            [record.key, record.value] = change.fields.clone().map(|it| Some(&self.bytes[it?]));
            record.is_partial = change.is_partial;
        }
        records
    }
}
