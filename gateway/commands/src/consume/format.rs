//! How `fencepost consume` prints a record: kcat's format strings, and its JSON envelope.

use std::io::{self, Write};
use std::str::FromStr;

use gateway_client::batches::FetchedRecord;
use gateway_schemas::{Decoder, Role};
use serde_json::{Map, Value};

use super::decoded::DecodedRecord;
use crate::output::bytes::{hex, insert_bytes, unescape};
use crate::output::print_diagnostic;
use crate::output::terminal::Escaping;

/// Tokens of a format, and what they print.
pub(super) const TOKENS: &str = "%s value, %S value length, %R value length as 4 bytes, %k key, \
    %K key length, %T timestamp, %h headers, %t topic, %p partition, %o offset, %P producer ID, \
    %E producer epoch, %q sequence, %x transaction status (none, committed, aborted, pending), \
    %% a percent sign";

/// An element of a format string: literal text, or a record field.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Value,
    ValueLen,
    ValueLenBinary,
    Key,
    KeyLen,
    Timestamp,
    Headers,
    Topic,
    Partition,
    Offset,
    ProducerId,
    ProducerEpoch,
    Sequence,
    TxnStatus,
}

/// A way to print records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Layout {
    /// By a format string.
    Template(Template),
    /// One JSON object a line.
    Json,
}

/// A parsed format string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Template(Vec<Part>);

impl FromStr for Layout {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "json" | "jsonl" => Ok(Self::Json),
            text => text.parse().map(Self::Template),
        }
    }
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        let mut has_field = false;
        while let Some((before, after)) = rest.split_once('%') {
            parts.push(Part::Text(unescape(before)?));
            let mut chars = after.chars();
            has_field |= !after.starts_with('%');
            parts.push(match chars.next() {
                Some('s') => Part::Value,
                Some('S') => Part::ValueLen,
                Some('R') => Part::ValueLenBinary,
                Some('k') => Part::Key,
                Some('K') => Part::KeyLen,
                Some('T') => Part::Timestamp,
                Some('h') => Part::Headers,
                Some('t') => Part::Topic,
                Some('p') => Part::Partition,
                Some('o') => Part::Offset,
                Some('P') => Part::ProducerId,
                Some('E') => Part::ProducerEpoch,
                Some('q') => Part::Sequence,
                Some('x') => Part::TxnStatus,
                Some('%') => Part::Text(b"%".to_vec()),
                other => {
                    let token = other.map_or_else(String::new, String::from);
                    return Err(format!("unknown token %{token}; use one of {TOKENS}"));
                }
            });
            rest = chars.as_str();
        }
        if !has_field {
            return Err(format!(
                "must be json or contain at least one record field: {TOKENS}"
            ));
        }
        parts.push(Part::Text(unescape(rest)?));
        parts.retain(|part| *part != Part::Text(Vec::new()));
        Ok(Self(parts))
    }
}

impl Template {
    /// Prints the value, then `end`. With `key_delimiter`, the key and that delimiter come first.
    pub(super) fn plain(key_delimiter: Option<&[u8]>, end: &[u8]) -> Self {
        let mut parts = Vec::new();
        if let Some(delimiter) = key_delimiter {
            parts.extend([Part::Key, Part::Text(delimiter.to_vec())]);
        }
        parts.extend([Part::Value, Part::Text(end.to_vec())]);
        Self(parts)
    }
}

/// Where a record was read.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordSource<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: i32,
    pub(super) leader: i32,
}

/// How records are printed.
#[derive(Debug, Clone)]
pub(super) struct Printer {
    pub(super) layout: Layout,
    pub(super) decoder: Option<Decoder>,
    /// What is printed for a null key or value.
    pub(super) null: &'static [u8],
    /// Whether JSON output includes the transaction status.
    pub(super) with_txn_status: bool,
    pub(super) is_terminal: bool,
}

impl Printer {
    pub(super) fn prints(&self, role: Role) -> bool {
        match (&self.layout, role) {
            (Layout::Json, _) => true,
            (Layout::Template(it), Role::Key) => it.0.contains(&Part::Key),
            (Layout::Template(it), Role::Value) => it.0.contains(&Part::Value),
        }
    }

    /// Prints a record.
    pub(super) fn print(
        &self,
        out: &mut impl Write,
        source: RecordSource<'_>,
        fetched: &FetchedRecord<'_>,
        decoded: &DecodedRecord,
    ) -> io::Result<()> {
        let out = &mut Escaping {
            raw: out,
            is_terminal: self.is_terminal,
        };
        match &self.layout {
            Layout::Json => {
                let object = serde_json::to_vec(&self.json(source, fetched))?;
                out.write_all(&object[..object.len() - 1])?;
                decoded.write_members(out)?;
                out.write_all(b"}\n")
            }
            Layout::Template(Template(parts)) => {
                for role in [Role::Key, Role::Value] {
                    if let Some(error) = decoded.error(role) {
                        let (
                            RecordSource {
                                topic, partition, ..
                            },
                            offset,
                        ) = (source, fetched.offset);
                        print_diagnostic(&format!(
                            "warning: {topic}-{partition}@{offset}: {role} not decoded: {error}"
                        ));
                    }
                }
                for part in parts {
                    self.print_part(out, part, source, fetched, decoded)?;
                }
                Ok(())
            }
        }
    }

    fn print_part(
        &self,
        out: &mut Escaping<impl Write>,
        part: &Part,
        source: RecordSource<'_>,
        fetched: &FetchedRecord<'_>,
        decoded: &DecodedRecord,
    ) -> io::Result<()> {
        let record = &fetched.record;
        // A marker's key and value are binary control data, so print its type instead.
        let (key, value) = match fetched.marker {
            Some(is_commit) => (None, Some(marker(is_commit).as_bytes())),
            None => (
                decoded.json(Role::Key).or(record.key),
                decoded.json(Role::Value).or(record.value),
            ),
        };
        match part {
            // The user's own text may set colours.
            Part::Text(text) => out.raw.write_all(text),
            Part::Value => out.write_all(value.unwrap_or(self.null)),
            Part::ValueLen => write!(out, "{}", length(value)),
            Part::ValueLenBinary => out.write_all(&length(value).to_be_bytes()),
            Part::Key => out.write_all(key.unwrap_or(self.null)),
            Part::KeyLen => write!(out, "{}", length(key)),
            Part::Timestamp => write!(out, "{}", record.timestamp),
            Part::Headers => print_headers(out, fetched),
            Part::Topic => out.write_all(source.topic.as_bytes()),
            Part::Partition => write!(out, "{}", source.partition),
            Part::Offset => write!(out, "{}", fetched.offset),
            Part::ProducerId => write!(out, "{}", fetched.producer_id),
            Part::ProducerEpoch => write!(out, "{}", fetched.producer_epoch),
            Part::Sequence => write!(out, "{}", fetched.sequence),
            Part::TxnStatus => out.write_all(fetched.txn_status.as_str().as_bytes()),
        }
    }

    /// Builds the envelope of `kcat -J`. Bytes that are not text are hex-encoded.
    fn json(&self, source: RecordSource<'_>, fetched: &FetchedRecord<'_>) -> Value {
        let record = &fetched.record;
        let mut object = Map::new();
        let mut set = |name: &str, value: Value| {
            object.insert(name.to_owned(), value);
        };
        set("topic", source.topic.into());
        set("partition", source.partition.into());
        set("offset", fetched.offset.into());
        let kind = if fetched.is_append_time {
            "logappend"
        } else {
            "create"
        };
        set("tstype", kind.into());
        set("ts", record.timestamp.into());
        set("broker", source.leader.into());
        if self.with_txn_status {
            set("producerId", fetched.producer_id.into());
            set("producerEpoch", fetched.producer_epoch.into());
            set("sequence", fetched.sequence.into());
            set("transaction", fetched.txn_status.as_str().into());
        }
        if let Some(is_commit) = fetched.marker {
            set("marker", marker(is_commit).into());
            return Value::Object(object);
        }
        let headers = record.headers().flat_map(|(key, value)| {
            let key = text_or_hex(key);
            [key, value.map_or(Value::Null, text_or_hex)]
        });
        let headers: Vec<Value> = headers.collect();
        if !headers.is_empty() {
            set("headers", headers.into());
        }
        insert_bytes(&mut object, "key", record.key);
        insert_bytes(&mut object, "payload", record.value);
        Value::Object(object)
    }
}

fn marker(is_commit: bool) -> &'static str {
    if is_commit { "COMMIT" } else { "ABORT" }
}

/// The length, or -1 for null.
fn length(bytes: Option<&[u8]>) -> i32 {
    bytes.map_or(-1, |bytes| i32::try_from(bytes.len()).unwrap_or(i32::MAX))
}

fn text_or_hex(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => serde_json::json!({ "hex": hex(bytes) }),
    }
}

fn print_headers(out: &mut impl Write, fetched: &FetchedRecord<'_>) -> io::Result<()> {
    for (index, (key, value)) in fetched.record.headers().enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        out.write_all(key)?;
        out.write_all(b"=")?;
        out.write_all(value.unwrap_or(b"NULL"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_format_strings_are_rejected() {
        for (invalid, message) in [
            ("table", "at least one record field"),
            ("%s %z", "unknown token %z;"),
            ("%s%", "unknown token %;"),
            ("%s\\q", "unknown escape \\q;"),
        ] {
            let error = invalid.parse::<Layout>().unwrap_err();
            assert!(error.contains(message), "{invalid}: {error}");
        }
        assert_eq!("json".parse::<Layout>(), Ok(Layout::Json));
        let parts = "%%%s\\n".parse::<Layout>().unwrap();
        let expected = [
            Part::Text(b"%".to_vec()),
            Part::Value,
            Part::Text(b"\n".to_vec()),
        ];
        assert_eq!(parts, Layout::Template(Template(expected.to_vec())));
    }
}
