//! Finds the values of Debezium that PostgreSQL would store wrongly.

use super::{Column, Json, Object, Types};

/// A column whose value is probably Base64, which PostgreSQL would store as it is.
pub(super) fn base64_column<'a>(columns: &'a [Column], row: &Object<'_>) -> Option<&'a str> {
    let is_other = |it: &str| !["null", r#""""#].contains(&it) && !it.starts_with(r#""\\x"#);
    let mut binary = columns.iter().filter(|it| it.sql_type == "bytea");
    Some(
        &binary
            .find(|it| row.get(&it.name).is_some_and(is_other))?
            .name,
    )
}

/// A null column of a type for which Debezium has no placeholder.
pub(super) fn doubtful_null<'a>(columns: &'a [Column], row: &str) -> Option<&'a str> {
    const ARRAYS: [&str; 8] = [
        "text",
        "character",
        "json",
        "bytea",
        "integer",
        "bigint",
        "date",
        "uuid",
    ];
    let mut doubtful = columns
        .iter()
        .filter(|Column { sql_type, .. }| {
            ["vec", "geometry", "geography"]
                .iter()
                .any(|it| sql_type.contains(it))
                || (sql_type.ends_with("[]") && !ARRAYS.iter().any(|it| sql_type.starts_with(it)))
        })
        .peekable();
    let row = doubtful
        .peek()
        .and_then(|_| Object::parse(row.as_bytes()))?;
    Some(&doubtful.find(|it| row.get(&it.name) == Some("null"))?.name)
}

/// Rejects a value of Debezium that PostgreSQL could misread, because its unit or encoding is lost.
pub(super) fn check_types<'a>(
    columns: &[Column],
    row: Json<'a>,
    only_key: bool,
) -> Result<Json<'a>, String> {
    let is_varbit = |it: &Column| it.sql_type.starts_with("bit varying");
    let fields = Some(row)
        .filter(|it| it.types != Types::Converted || columns.iter().any(is_varbit))
        .and_then(|it| Object::parse(it.text));
    for column in columns.iter().filter(|it| it.is_key || !only_key) {
        let Some(value) = fields.as_ref().and_then(|it| it.get(&column.name)) else {
            continue;
        };
        if is_varbit(column) && value != "null" {
            return Err(format!(
                "column {:?}: Debezium does not send its length",
                column.name
            ));
        }
        let is_type = |types: &[&str]| types.iter().any(|it| column.sql_type.starts_with(it));
        let value = value.trim_start_matches('[').trim_start_matches("null,");
        let is_ambiguous = match value.as_bytes() {
            [b'-' | b'0'..=b'9', ..] => is_type(&["date", "time", "interval"]),
            // Base64 has no decimal point.
            [b'"', ..] if is_type(&["numeric", "money"]) => {
                !value.contains('.') && value.len() % 4 == 2
            }
            [b'"', ..] => {
                is_type(&["json", "bit"]) || (is_type(&["bytea"]) && row.types != Types::Protobuf)
            }
            _ => false,
        };
        if is_ambiguous && row.types != Types::Converted {
            return Err(format!(
                "column {:?}: the record does not say how Debezium encoded this {}; use Avro, or \
                 JSON with schemas.enable=true",
                column.name, column.sql_type
            ));
        }
    }
    Ok(row)
}
