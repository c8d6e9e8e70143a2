//! Turns JSON records into runs of upserts and deletes. It reads only the field names:
//! PostgreSQL converts the values and compares the keys. No I/O.

use std::borrow::Cow;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};

use crate::chunk::{Record, put_json};

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "a row of the catalog")]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) sql_type: String,
    pub(super) is_key: bool,
    pub(super) is_generated: bool,
    /// `GENERATED ALWAYS AS IDENTITY`, which can be inserted but not updated.
    pub(super) is_identity: bool,
    pub(super) is_required: bool,
}

/// JSON objects, and the number of each one's record in its run.
#[derive(Debug, Default)]
pub(super) struct Objects {
    elements: Vec<u8>,
    pub(super) numbers: Vec<i32>,
}

impl Objects {
    /// Returns the buffer to which the next object must be appended.
    fn begin(&mut self, number: i32) -> &mut Vec<u8> {
        if !self.numbers.is_empty() {
            self.elements.push(b',');
        }
        self.numbers.push(number);
        &mut self.elements
    }

    pub(super) fn json(&self) -> String {
        format!("[{}]", String::from_utf8_lossy(&self.elements))
    }
}

/// Consecutive records whose values have the same fields.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// Whether the values have a field, for each column.
    pub(super) fields: Vec<bool>,
    /// Whether the values are partial. Such a run has no deletes.
    pub(super) is_partial: bool,
    pub(super) upserts: Objects,
    pub(super) deletes: Objects,
}

/// Notes which columns a JSON object has fields for, and passes on the other fields' names.
struct Fields<'a, F>(&'a [Column], &'a mut [bool], F);

impl<'de, F: FnMut(Cow<'de, str>)> Visitor<'de> for Fields<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
        #[derive(Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);
        self.1.fill(false);
        while let Some((Name(name), IgnoredAny)) = map.next_entry()? {
            match self.0.iter().position(|it| it.name == name) {
                Some(index) => self.1[index] = true,
                None => self.2(name),
            }
        }
        Ok(())
    }
}

impl<'de, F: FnMut(Cow<'de, str>)> Fields<'_, F> {
    fn scan(self, json: &'de str) -> serde_json::Result<()> {
        let mut parser = serde_json::Deserializer::from_str(json);
        parser.deserialize_map(self)?;
        parser.end()
    }
}

fn missing_key<'a>(columns: &'a [Column], fields: &[bool]) -> Option<&'a str> {
    let missing = columns.iter().zip(fields).find(|it| it.0.is_key && !it.1);
    missing.map(|it| it.0.name.as_str())
}

const DEBEZIUM_ADVICE: &str = "use Debezium's ExtractNewRecordState transformation with \
    delete.tombstone.handling.mode=tombstone, or in older versions drop.tombstones=false";

/// Whether Debezium's `rewrite` mode has turned a deletion into this value.
fn is_rewritten_deletion(value: &str) -> bool {
    #[derive(Deserialize)]
    struct Rewritten<'a> {
        #[serde(rename = "__deleted")]
        deleted: &'a str,
    }
    serde_json::from_str(value).is_ok_and(|it: Rewritten<'_>| it.deleted == "true")
}

/// Why skipping a value's `unknown` fields would drop the row's own data, if it would.
fn wrong_form(
    value: &str,
    columns: &[Column],
    fields: &[bool],
    unknown: &[Cow<'_, str>],
) -> Option<String> {
    fn lower(name: &str) -> impl Iterator<Item = char> {
        name.chars().flat_map(char::to_lowercase)
    }
    let first = unknown.first()?;
    let columns_with = |has_field: bool| {
        let all = columns.iter().zip(fields);
        all.filter_map(move |(column, it)| (*it == has_field).then_some(column))
    };
    let is_unknown = |name: &str| unknown.iter().any(|it| it == name);
    if is_unknown("__deleted") && is_rewritten_deletion(value) {
        return Some(format!(
            "the value is a deletion, not a row; {DEBEZIUM_ADVICE}"
        ));
    }
    for Column { name, .. } in columns_with(false).filter(|it| !it.is_generated && !it.is_key) {
        if let Some(field) = unknown.iter().find(|it| lower(it).eq(lower(name))) {
            return Some(format!(
                "the field {field:?} differs in case from the column {name:?}; rename one of them"
            ));
        }
    }
    if fields.contains(&true) && columns_with(true).all(|it| it.is_key) {
        let object: serde_json::Value = serde_json::from_str(value).ok()?;
        let holds_row = |name: &&Cow<'_, str>| {
            columns_with(false).any(|it| object[&***name].get(&it.name).is_some())
        };
        return unknown.iter().find(holds_row).map(|name| {
            format!("the value is an envelope with the row in {name:?}; send a flat object")
        });
    }
    (!fields.contains(&true)).then(|| {
        format!(
            "none of the value's fields, such as {first:?}, is a column; add the columns, or send \
             the row as a flat object with their exact names"
        )
    })
}

/// Decodes UTF-8, without the byte order mark that the first line of a file may have.
pub(super) fn text<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    if bytes.starts_with(&[0]) {
        return Err(format!(
            "the {what} is binary; see --schema-registry and --key-format"
        ));
    }
    let text = str::from_utf8(bytes).map_err(|_| format!("the {what} is not UTF-8"))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Appends a record's key as a JSON object that has all columns of the primary key.
fn put_key(
    out: &mut Vec<u8>,
    columns: &[Column],
    scratch: &mut [bool],
    key: Option<&[u8]>,
) -> Result<(), String> {
    let key = key.ok_or("the record has no key, and no value with the primary key's fields")?;
    let (key, mut key_columns) = (text(key, "key")?, columns.iter().filter(|it| it.is_key));
    if key.trim_start().starts_with('{') && Fields(columns, scratch, drop).scan(key).is_ok() {
        if let Some(name) = missing_key(columns, scratch) {
            return Err(format!("the key has no field {name:?}"));
        }
        out.extend_from_slice(key.trim().as_bytes());
    } else if let (Some(column), None) = (key_columns.next(), key_columns.next()) {
        out.push(b'{');
        put_json(out, &column.name);
        out.push(b':');
        if key.starts_with('"') && serde_json::from_str::<IgnoredAny>(key).is_ok() {
            out.extend_from_slice(key.as_bytes());
        } else {
            put_json(out, &key);
        }
        out.push(b'}');
    } else {
        return Err("the key is not a JSON object, but the primary key has several columns".into());
    }
    Ok(())
}

/// Takes the first run from `records`. Fails with the reason why one of them is invalid.
/// A run's deletes come before its upserts. With `keeps_order`, it ends where its records differ.
pub(super) fn next_run(
    columns: &[Column],
    records: &mut &[Record<'_>],
    ignores_unknown: bool,
    keeps_order: bool,
) -> Result<Run, String> {
    let (mut run, mut fields) = (Run::default(), vec![false; columns.len()]);
    let mut unknown = Vec::new();
    for (number, record) in (0..).zip(*records) {
        if number > 0 && run.is_partial != record.is_partial {
            break;
        }
        run.is_partial = record.is_partial;
        if let Some(value) = record.value {
            let value = text(value, "value")?.trim();
            if value.is_empty() {
                return Err("the value is empty, but not null".to_owned());
            }
            unknown.clear();
            let scanned = Fields(columns, &mut fields, |name| unknown.push(name)).scan(value);
            scanned.map_err(|it| format!("the value is not a JSON object: {it}"))?;
            if let Some(reason) = wrong_form(value, columns, &fields, &unknown) {
                return Err(reason);
            }
            if let (Some(name), false) = (unknown.last(), ignores_unknown) {
                return Err(format!(
                    "the table has no column {name:?}; add it, or pass --ignore-unknown-fields"
                ));
            }
            if run.fields.is_empty() {
                run.fields.clone_from(&fields);
            } else if run.fields != fields {
                break;
            }
            let out = run.upserts.begin(number);
            if missing_key(columns, &fields).is_none() {
                out.extend_from_slice(value.as_bytes());
            } else {
                put_key(out, columns, &mut fields, record.key)?;
                if run.fields.contains(&true) {
                    // Merges both objects. Of two fields with one name, PostgreSQL takes the last.
                    out.pop();
                    out.push(b',');
                    out.extend_from_slice(&value.as_bytes()[1..]);
                }
            }
        } else if keeps_order && !run.fields.is_empty() {
            break;
        } else {
            put_key(run.deletes.begin(number), columns, &mut fields, record.key)?;
        }
        *records = &records[1..];
    }
    Ok(run)
}
