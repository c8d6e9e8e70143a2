//! Takes a row out of Kafka Connect's JSON wrapper and Debezium's change event. No I/O.
//!
//! An object that has the primary key's fields, or only fields that are columns, is itself a row.

mod checks;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use gateway_commands::output::bytes::hex;
use gateway_schemas::ConnectSchemas;
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use self::checks::{base64_column, check_types, doubtful_null};
use super::upsert::{self, Column};
use crate::chunk::put_json;

/// What Debezium sends for a large value that an update has not changed, in each type.
static UNCHANGED: LazyLock<Vec<String>> = LazyLock::new(|| {
    const TEXT: &str = "__debezium_unavailable_value";
    let (bytes, uuid) = (
        format!("\\x{}", hex(TEXT.as_bytes())),
        "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    );
    let scalars = [TEXT, &bytes, &BASE64_STANDARD.encode(TEXT)].map(|it| [json!(it), json!([it])]);
    let map = json!({ TEXT: TEXT });
    let others = [
        json!([uuid]),
        json!(TEXT.as_bytes()),
        json!(map.to_string()),
        map,
    ];
    scalars
        .iter()
        .flatten()
        .chain(&others)
        .map(ToString::to_string)
        .collect()
});

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Object<'a>(BTreeMap<Name<'a>, &'a RawValue>);

impl<'a> Object<'a> {
    fn parse(json: &'a [u8]) -> Option<Self> {
        let json = upsert::text(json, "value").ok()?;
        serde_json::from_str(json.trim()).ok().map(Self)
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        Some(self.0.iter().find(|it| it.0.0 == name)?.1.get())
    }

    fn has_key(&self, columns: &[Column]) -> bool {
        columns
            .iter()
            .all(|it| !it.is_key || self.get(&it.name).is_some())
    }
}

/// What is known about the types of a key or value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Types {
    /// It is as the producer wrote it.
    Plain,
    /// A converter wrote it, and its schema does not say how.
    Unknown,
    /// Bytes and decimals are converted, but not Debezium's times.
    Protobuf,
    Converted,
}

#[derive(Clone, Copy)]
pub(super) struct Json<'a> {
    pub(super) text: &'a [u8],
    types: Types,
}

impl<'a> Json<'a> {
    pub(super) fn plain(text: &'a [u8]) -> Self {
        Self {
            text,
            types: Types::Plain,
        }
    }

    pub(super) fn decoded(text: &'a [u8], format: Option<&str>) -> Self {
        let types = match format {
            Some("JSON") => Types::Unknown,
            Some("PROTOBUF") => Types::Protobuf,
            _ => Types::Converted,
        };
        Self { text, types }
    }
}

/// A record for `upsert`. Without a value, it deletes its row.
pub(super) struct Row<'a> {
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) is_partial: bool,
}

/// Recognizes an envelope by two of its fields.
struct Envelope<'a> {
    columns: &'a [Column],
    names: [&'static str; 2],
    /// Spares most rows the parser.
    finder: Finder<'static>,
}

impl<'a> Envelope<'a> {
    fn new(columns: &'a [Column], names: [&'static str; 2]) -> Self {
        Self {
            columns,
            names,
            finder: Finder::new(&format!("{:?}", names[0])).into_owned(),
        }
    }

    fn open<'b>(&self, json: Json<'b>) -> Option<Object<'b>> {
        self.finder.find(json.text)?;
        let is_column = |name: &&str| self.columns.iter().any(|it| it.name == *name);
        Object::parse(json.text).filter(|it| {
            self.names.iter().all(|name| it.get(name).is_some())
                && !self.names.iter().all(is_column)
                && !it.has_key(self.columns)
        })
    }
}

pub(super) struct Unwrapper<'a> {
    wrapper: Envelope<'a>,
    event: Envelope<'a>,
    schemas: ConnectSchemas,
    buffers: [Vec<u8>; 3],
    /// A column whose NULL may stand for an unchanged large value.
    pub(super) doubtful: Option<&'a str>,
}

impl<'a> Unwrapper<'a> {
    pub(super) fn new(columns: &'a [Column]) -> Self {
        Self {
            wrapper: Envelope::new(columns, ["payload", "schema"]),
            event: Envelope::new(columns, ["op", "after"]),
            schemas: ConnectSchemas::default(),
            buffers: Default::default(),
            doubtful: None,
        }
    }

    /// An invalid key matters only if the value lacks the primary key.
    pub(super) fn row<'b>(
        &'b mut self,
        key: Result<Option<Json<'b>>, String>,
        value: Option<Json<'b>>,
        headers: &[u8],
    ) -> Result<Row<'b>, String> {
        self.buffers.iter_mut().for_each(Vec::clear);
        let ([key_buffer, value_buffer, row_buffer], columns) =
            (&mut self.buffers, self.event.columns);
        let mut unwrap = |json: Option<Json<'b>>, buffer: &'b mut Vec<u8>| {
            let Some(wrapper) = json.and_then(|it| self.wrapper.open(it)) else {
                return Ok(json);
            };
            match ["schema", "payload"].map(|it| wrapper.get(it).filter(|it| *it != "null")) {
                [Some(schema), Some(payload)] => {
                    self.schemas
                        .decode(schema, payload, buffer)
                        .map_err(|it| it.to_string())?;
                    Ok::<_, String>(Some(Json::decoded(buffer, None)))
                }
                [_, payload] => Ok(payload.map(|it| Json::plain(it.as_bytes()))),
            }
        };
        let (mut key, mut value) = (
            key.and_then(|it| unwrap(it, key_buffer)),
            unwrap(value, value_buffer)?,
        );
        if let Some(json) = value
            && let Some(event) = self.event.open(json)
        {
            if event.get("op") == Some(r#""u""#) && event.get("before") == Some("null") {
                self.doubtful = self
                    .doubtful
                    .or_else(|| doubtful_null(columns, event.get("after")?));
            }
            value = open_event(columns, &event, json.types, &mut key)?;
        }
        let mut row = Row {
            key: None,
            value: value.map(|it| it.text),
            is_partial: false,
        };
        let is_json_schema = value.is_some_and(|it| it.types == Types::Unknown);
        // Only its headers tell a flattened event from a row that has the placeholder as its text.
        let is_debezium = || memchr::memmem::find(headers, b"\"__debezium.").is_some();
        let needs_fields =
            |it: &Json<'_>| it.types != Types::Plain || key.is_err() || is_debezium();
        if let Some(mut fields) = value
            .filter(needs_fields)
            .and_then(|it| Object::parse(it.text))
        {
            let count = fields.0.len();
            fields
                .0
                .retain(|_, value| UNCHANGED.iter().all(|it| it != value.get()));
            if fields.0.len() < count {
                put_json(row_buffer, &fields.0);
                (row.value, row.is_partial) = (Some(&row_buffer[..]), true);
            }
            if let Some(name) = base64_column(columns, &fields).filter(|_| is_json_schema) {
                return Err(format!(
                    "column {name:?}: expected \\x and hexadecimal digits"
                ));
            }
            if key.is_err() && fields.has_key(columns) {
                return Ok(row);
            }
        }
        Ok(Row {
            key: key?.map(|it| it.text),
            ..row
        })
    }
}

/// The new row of a change event. For a delete, it sets `key` to that of the row.
fn open_event<'a>(
    columns: &[Column],
    event: &Object<'a>,
    types: Types,
    key: &mut Result<Option<Json<'a>>, String>,
) -> Result<Option<Json<'a>>, String> {
    let types = if types == Types::Plain {
        Types::Unknown
    } else {
        types
    };
    let image = |name| {
        let text = event.get(name).filter(|it| *it != "null")?.as_bytes();
        Some(Json { text, types })
    };
    match event.get("op").unwrap_or_default().trim_matches('"') {
        "c" | "r" | "u" => {
            let row = image("after").ok_or("the Debezium change event has no row")?;
            check_types(columns, row, false).map(Some)
        }
        "d" => {
            // Outside the source's own key, `before` may hold made-up zeros.
            let old = key.clone()?.or(image("before"));
            *key = old.map(|it| check_types(columns, it, true)).transpose();
            Ok(None)
        }
        "t" => Err("Debezium reports a TRUNCATE, which has no order among partitions".to_owned()),
        op => Err(format!("Debezium's operation {op:.20} is not supported")),
    }
}
