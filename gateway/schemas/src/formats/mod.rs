//! The conversions. `json` writes the output of all formats, and `logical` has the types that they
//! share. No I/O.

mod avro;
mod connect;
mod json;
mod logical;
mod protobuf;

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

use self::avro::Avro;
pub use self::connect::ConnectSchemas;
use self::json::Output;
use self::protobuf::Protobuf;
use crate::error::{Result, ensure};
use crate::frame::Frame;
use crate::schema::Source;
use crate::typed::Mark;

const PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// This fits a stack of 2 MiB, also without optimization.
const DEPTH_MAX: usize = 48;

/// The depth of a value's children.
fn descend(depth: usize) -> Result<usize> {
    ensure(depth < DEPTH_MAX, "it is nested more than 48 levels deep")?;
    Ok(depth + 1)
}

fn check_size(payload: &[u8]) -> Result {
    ensure(
        payload.len() <= PAYLOAD_BYTES_MAX,
        "it exceeds the limit of 8 MiB",
    )
}

#[derive(PartialEq)]
pub(crate) enum Codec {
    Avro(Avro),
    Protobuf(Protobuf),
    /// The schemas by name. They are only compared.
    Json(BTreeMap<String, Value>),
}

impl Codec {
    pub(crate) fn new(format: &str, sources: &[Source]) -> Result<Self> {
        let json = sources
            .iter()
            .map(|it| serde_json::from_str::<Value>(&it.document.schema));
        Ok(match format {
            "AVRO" => Self::Avro(Avro::new(&json.collect::<Result<Vec<_>, _>>()?)?),
            "PROTOBUF" => Self::Protobuf(Protobuf::new(sources)?),
            "JSON" => {
                let named = sources
                    .iter()
                    .zip(json)
                    .map(|(it, json)| Ok((it.name.clone(), json?)));
                Self::Json(named.collect::<Result<_>>()?)
            }
            other => Err(format!("the type {other} is not supported"))?,
        })
    }

    /// With `marks`, the JSON is for PostgreSQL. Otherwise it can be encoded again.
    pub(crate) fn decode(
        &self,
        frame: Frame<'_>,
        out: &mut Vec<u8>,
        marks: Option<&mut Vec<Mark>>,
    ) -> Result {
        check_size(frame.payload)?;
        let out = &mut Output::new(out, marks);
        match self {
            Self::Avro(it) => it.decode(frame.payload, out)?,
            Self::Protobuf(it) => it.decode(frame, out)?,
            Self::Json(_) => out.json(frame.payload)?,
        }
        out.check_size()
    }

    pub(crate) fn encode(&self, json: &[u8], message: Option<&str>, out: &mut Vec<u8>) -> Result {
        check_size(json)?;
        let json: &RawValue =
            serde_json::from_slice(json).map_err(|it| format!("invalid JSON: {it}"))?;
        match (self, message) {
            (Self::Protobuf(it), _) => it.encode(json.get(), message, out)?,
            (_, Some(_)) => Err("only a Protobuf schema has messages to choose from")?,
            (Self::Avro(it), _) => it.encode(json.get(), out)?,
            (Self::Json(_), _) => out.extend(json.get().as_bytes()),
        }
        Ok(())
    }
}
