//! A table with one row for each record, and its rows in the binary format of COPY. No I/O.

use bytes::{BufMut as _, Bytes};
use gateway_commands::output::Failure;
use gateway_schemas::Decoder;

use super::columns::Column;
use super::schemas::is_decoded;
use super::writer::WriteError;
use crate::chunk::{Record, check_decoded_size};
use crate::database::quote;

const CONTENT_TYPES: &[&str] = &["bytea", "text", "json", "jsonb"];
/// The columns, and the types that they may have.
const COLUMNS: [(&str, &[&str]); 6] = [
    ("partition", &["integer"]),
    ("offset", &["bigint"]),
    ("timestamp", &["timestamp with time zone"]),
    ("key", CONTENT_TYPES),
    ("value", CONTENT_TYPES),
    ("headers", &["jsonb"]),
];
/// The index of the key in [`COLUMNS`]. The value follows it.
const KEY: usize = 3;
/// PostgreSQL counts time from the year 2000.
const EPOCH_MS: i64 = 946_684_800_000;

pub(super) fn definition(key_type: &str, value_type: &str) -> String {
    format!(
        "partition integer, \"offset\" bigint, \"timestamp\" timestamptz, key {key_type}, \
         value {value_type}, headers jsonb NOT NULL, PRIMARY KEY (partition, \"offset\")"
    )
}

pub(super) fn copy_sql(table: &str) -> String {
    let names = COLUMNS.map(|it| quote(it.0)).join(", ");
    format!("COPY {table} ({names}) FROM STDIN (FORMAT binary)")
}

/// The type of each of [`COLUMNS`]. Fails if the table lacks a column of a suitable type.
pub(super) fn types(columns: &[Column]) -> Result<Vec<&str>, Failure> {
    let mut found_types = Vec::new();
    for (name, types) in COLUMNS {
        let found = (columns.iter()).find(|it| it.name == name && types.contains(&&*it.sql_type));
        let column = found.ok_or_else(|| {
            Failure::Rejected(format!(
                "the table needs a column {name} of type {}; to map JSON fields to its columns, \
                 pass --upsert",
                types.join(" or ")
            ))
        })?;
        found_types.push(column.sql_type.as_str());
    }
    Ok(found_types)
}

/// Keys and values are decoded, unless their column is `bytea`. `decoder` has their schemas.
pub(super) fn encode(
    decoder: &Decoder,
    columns: &[Column],
    records: &[Record<'_>],
) -> Result<Bytes, WriteError> {
    let types = types(columns)?;
    let mut decoder = decoder.clone();
    let mut buffers = [Vec::new(), Vec::new()];
    // The signature, no flags and no header extension.
    let mut out = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0".to_vec();
    for record in records {
        let (partition, offset) = (record.partition.to_be_bytes(), record.offset.to_be_bytes());
        let time = record
            .timestamp
            .map(|it| ((it - EPOCH_MS) * 1000).to_be_bytes());
        let time = time.as_ref().map(<[u8; 8]>::as_slice);
        let mut contents = [record.key, record.value];
        for (field, json) in record.fields().into_iter().flatten().zip(&mut buffers) {
            let index = field.role as usize;
            json.clear();
            if types[KEY + index] != "bytea"
                && is_decoded(decoder.try_decode(field, json), field).map_err(WriteError::Record)?
            {
                contents[index] = Some(json);
            }
        }
        let fields = [
            Some(&partition[..]),
            Some(&offset[..]),
            time,
            contents[0],
            contents[1],
            Some(record.headers),
        ];
        out.put_i16(6);
        for (field, sql_type) in fields.into_iter().zip(&types) {
            // `jsonb` is a version number and text.
            let prefix: &[u8] = if *sql_type == "jsonb" { &[1] } else { &[] };
            if let Some(bytes) = field {
                out.put_i32(i32::try_from(prefix.len() + bytes.len()).unwrap_or(i32::MAX));
                out.put_slice(prefix);
                out.put_slice(bytes);
            } else {
                out.put_i32(-1);
            }
        }
        check_decoded_size(out.len()).map_err(WriteError::Record)?;
    }
    out.put_i16(-1);
    Ok(out.into())
}
