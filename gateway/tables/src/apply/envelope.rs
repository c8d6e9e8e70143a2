//! Decodes a record, and takes its row out of Kafka Connect's JSON wrapper and Debezium's change
//! event. No I/O.
//!
//! An object that has the primary key's fields, or only fields that are columns, is itself a row.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use gateway_commands::output::bytes::hex;
use gateway_schemas::{ConnectSchemas, Decoder, Field, Typed};
use memchr::memmem::Finder;
use serde_json::json;

use super::columns::Column;
use super::json::{each_member, text_of, utf8};
use super::schemas::is_decoded;
use super::values::{Origin, Source};
use crate::chunk::Record;

/// What Debezium sends for a large value that an update has not changed, in each type.
static UNCHANGED: LazyLock<Vec<String>> = LazyLock::new(|| {
    const TEXT: &str = "__debezium_unavailable_value";
    let bytes = format!("\\x{}", hex(TEXT.as_bytes()));
    let uuid = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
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

pub(super) fn is_placeholder(json: &str) -> bool {
    json.len() >= 30 && UNCHANGED.iter().any(|it| it == json)
}

/// The contents of a record. Without a value, it deletes its row.
pub(super) struct Row<'a> {
    /// An invalid key matters only if it is needed.
    pub(super) key: Result<Option<Source<'a>>, String>,
    pub(super) value: Option<Source<'a>>,
    pub(super) nulls: Nulls,
}

/// Whether a null may stand for an unchanged large value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Nulls {
    Certain,
    /// It may, if the row has such a value.
    Doubtful,
    /// It may, and the row that had the value is deleted.
    OfNewKey,
}

/// Recognizes an envelope by the first two of its fields.
struct Envelope<'a> {
    columns: &'a [Column],
    names: [&'static str; 3],
    /// Spares most rows the parser.
    finder: Finder<'static>,
}

impl<'a> Envelope<'a> {
    fn new(columns: &'a [Column], names: [&'static str; 3]) -> Self {
        Self {
            columns,
            names,
            finder: Finder::new(&format!("{:?}", names[0])).into_owned(),
        }
    }

    /// The JSON of its fields, unless they are null.
    fn open<'b>(&self, json: &'b str) -> Option<[Option<&'b str>; 3]> {
        self.finder.find(json.as_bytes())?;
        let mut fields = [None; 3];
        let mut key_fields = 0;
        let key = self.columns.iter().filter(|it| it.is_key);
        each_member(json, |name, value| {
            let name = text_of(name).unwrap_or_default();
            key_fields += usize::from(key.clone().any(|it| it.name == name));
            if let Some(index) = self.names.iter().position(|it| *it == name) {
                fields[index] = Some(value);
            }
        })
        .ok()?;
        let is_column = |name: &&str| self.columns.iter().any(|it| it.name == *name);
        let is_row = self.names[..2].iter().all(is_column) || key_fields >= key.count();
        (!is_row && !fields[..2].contains(&None))
            .then(|| fields.map(|it| it.filter(|it| *it != "null")))
    }
}

/// A key or value, decoded and then unwrapped.
#[derive(Default)]
pub(super) struct Buffers([Typed; 2]);

pub(super) struct Unwrapper<'a> {
    decoder: Decoder,
    wrapper: Envelope<'a>,
    event: Envelope<'a>,
    header: Finder<'static>,
    old_key: Finder<'static>,
    schemas: ConnectSchemas,
    is_debezium: bool,
}

/// A key or value, and whether its schema would have Debezium's types.
#[derive(Clone, Copy)]
struct Unwrapped<'a> {
    source: Source<'a>,
    has_types: bool,
}

impl<'a> Unwrapped<'a> {
    fn finish(self, json: &'a str, is_debezium: bool) -> Source<'a> {
        let is_untyped = is_debezium && !self.has_types;
        Source {
            json,
            origin: if is_untyped {
                Origin::Debezium
            } else {
                self.source.origin
            },
            is_debezium,
            ..self.source
        }
    }
}

impl<'a> Unwrapper<'a> {
    pub(super) fn new(
        decoder: Decoder,
        columns: &'a [Column],
        schemas: ConnectSchemas,
        is_debezium: bool,
    ) -> Self {
        Self {
            decoder,
            wrapper: Envelope::new(columns, ["payload", "schema", ""]),
            event: Envelope::new(columns, ["op", "after", "before"]),
            header: Finder::new(b"{\"key\":\"__debezium."),
            old_key: Finder::new(b"{\"key\":\"__debezium.oldkey"),
            schemas,
            is_debezium,
        }
    }

    fn unwrap<'b>(
        &mut self,
        field: Option<Field<'b>>,
        Buffers([decoded, payload]): &'b mut Buffers,
    ) -> Result<Option<Unwrapped<'b>>, String> {
        let Some(field) = field else { return Ok(None) };
        let typed = is_decoded(self.decoder.try_decode_typed(field, decoded), field)?;
        let mut typed = typed.then_some(&*decoded);
        let mut json = utf8(typed.map_or(field.bytes, |it| &it.json), field.role)?;
        // Converters do not put Debezium's types into the other formats.
        let mut has_types =
            typed.is_some() && self.decoder.format_of(field).is_none_or(|it| it == "AVRO");
        match self.wrapper.open(json) {
            None => {}
            Some([None, ..]) => return Ok(None),
            Some([Some(plain), None, _]) => json = plain,
            Some([Some(plain), Some(schema), _]) => {
                (self.schemas.decode(schema, plain, payload)).map_err(|it| it.to_string())?;
                json = utf8(&payload.json, field.role)?;
                typed = Some(&*payload);
                has_types = true;
            }
        }
        let source = Source {
            json,
            origin: typed.map_or(Origin::Plain, |_| Origin::Schema),
            is_debezium: false,
            typed,
        };
        Ok(Some(Unwrapped { source, has_types }))
    }

    pub(super) fn row<'b>(
        &mut self,
        record: &Record<'b>,
        [key_buffers, value_buffers]: &'b mut [Buffers; 2],
    ) -> Result<Row<'b>, String> {
        let [key, value] = record.fields();
        let value = self.unwrap(value, value_buffers)?;
        let event = value.and_then(|it| Some((it, self.event.open(it.source.json)?)));
        let is_debezium =
            self.is_debezium || event.is_some() || self.header.find(record.headers).is_some();
        let finish = |it: Unwrapped<'b>| it.finish(it.source.json, is_debezium);
        let nulls = if !is_debezium {
            Nulls::Certain
        } else if self.old_key.find(record.headers).is_some() {
            Nulls::OfNewKey
        } else {
            Nulls::Doubtful
        };
        let mut row = Row {
            key: (self.unwrap(key, key_buffers)).map(|it| it.map(finish)),
            value: value.map(finish),
            nulls,
        };
        let Some((event, [op, after, before])) = event else {
            return Ok(row);
        };
        match op.unwrap_or_default().trim_matches('"') {
            op @ ("c" | "r" | "u") => {
                let after = after.ok_or("the Debezium change event has no row")?;
                row.value = Some(event.finish(after, true));
                if nulls == Nulls::Doubtful && (op != "u" || before.is_some()) {
                    row.nulls = Nulls::Certain;
                }
            }
            "d" => {
                // Outside the source's own key, `before` may hold made-up zeros.
                row.key = row
                    .key
                    .map(|it| it.or(before.map(|it| event.finish(it, true))));
                row.value = None;
            }
            "t" => Err("Debezium reports a TRUNCATE, which has no order among partitions")?,
            op => Err(format!("Debezium's operation {op:.20} is not supported"))?,
        }
        Ok(row)
    }
}
