//! Decodes the keys and values of one page, response or chunk.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::io::Write as _;
use std::str::FromStr;

use serde::Serialize;
use uuid::Uuid;

use crate::error::{Error, Result};
use crate::frame::{Field, Role, SchemaId};
use crate::registry::{LookUp, Registry};

/// The reader of the JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Style {
    /// A person or a program. This form can be encoded again.
    #[default]
    Json,
    /// PostgreSQL's `json_to_recordset`.
    Sql,
}

/// A binary key without a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyFormat {
    /// Signed and big-endian, as Kafka's serializers write it.
    Integer,
    Uuid,
}

impl FromStr for KeyFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "integer" => Ok(Self::Integer),
            "uuid" => Ok(Self::Uuid),
            _ => Err("must be integer or uuid"),
        }
    }
}

impl KeyFormat {
    fn decode(self, key: &[u8], out: &mut Vec<u8>) -> Result {
        match (self, key.len()) {
            (Self::Integer, 2 | 4 | 8) => {
                let sign = i64::from(key[0].cast_signed() >> 7);
                write!(
                    out,
                    "{}",
                    key.iter().fold(sign, |n, it| n << 8 | i64::from(*it))
                )?;
            }
            (Self::Integer, len) => Err(format!("an integer has 2, 4 or 8 bytes, not {len}"))?,
            (Self::Uuid, 16) => write!(out, "\"{}\"", Uuid::from_slice(key)?)?,
            // Kafka's own serializer writes text.
            (Self::Uuid, _) => write!(out, "\"{}\"", Uuid::try_parse_ascii(key)?)?,
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Decoded {
    /// It has no schema ID, or there is no registry.
    #[default]
    Plain,
    /// Its JSON was appended.
    Json,
    Failed(Error),
}

/// It keeps every look-up, even a failed one, so a long-running command uses many.
#[derive(Clone, Default)]
pub struct Decoder {
    registry: Option<Registry>,
    key_format: Option<KeyFormat>,
    look_ups: BTreeMap<SchemaId, LookUp>,
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder").finish_non_exhaustive()
    }
}

impl Decoder {
    pub fn new(registry: Option<Registry>, key_format: Option<KeyFormat>) -> Self {
        Self {
            registry,
            key_format,
            look_ups: BTreeMap::new(),
        }
    }

    /// Appends the field's JSON to `out`, without I/O.
    ///
    /// # Errors
    /// The schema to [`load`](Self::load) first.
    pub fn try_decode(
        &mut self,
        field: Field<'_>,
        style: Style,
        out: &mut Vec<u8>,
    ) -> Result<Decoded, SchemaId> {
        let (start, key_format) = (
            out.len(),
            self.key_format.filter(|_| field.role == Role::Key),
        );
        let result = match (key_format, &self.registry, field.frame()) {
            (Some(format), ..) => format
                .decode(field.bytes, out)
                .map_err(|it| it.about("wrong key format")),
            (_, Some(registry), Some(frame)) => {
                let id = frame.id;
                let schema = match self.look_ups.entry(id) {
                    Entry::Occupied(it) => it.into_mut(),
                    Entry::Vacant(it) => it.insert(registry.cached(id).ok_or(id)?),
                };
                schema.as_ref().map_err(Error::clone).and_then(|schema| {
                    let decoded = schema.codec()?.decode(frame, style, out);
                    decoded.map_err(|it| it.about(format_args!("it does not match schema {id}")))
                })
            }
            (_, Some(_), None) if field.is_glue() => Err(Error::Invalid(
                "it seems to have the framing of AWS Glue, which is not supported".to_owned(),
            )),
            _ => return Ok(Decoded::Plain),
        };
        let result = result.inspect_err(|_| out.truncate(start));
        Ok(result.map_or_else(Decoded::Failed, |()| Decoded::Json))
    }

    /// Looks up a schema. Returns the error that its records will get, if any.
    pub async fn load(&mut self, id: SchemaId) -> Option<Error> {
        let result = self.registry.as_ref()?.schema(id).await;
        self.look_ups.insert(id, result.clone());
        result.err()
    }

    /// Loads the field's schema, unless that was tried before. Returns the error, if any.
    pub async fn prepare(&mut self, field: Field<'_>) -> Option<Error> {
        let id = self
            .id_of(field)
            .filter(|id| !self.look_ups.contains_key(id))?;
        self.load(id).await
    }

    fn id_of(&self, field: Field<'_>) -> Option<SchemaId> {
        field
            .schema_id()
            .filter(|_| field.role == Role::Value || self.key_format.is_none())
    }

    /// Appends the field's JSON to `out`.
    ///
    /// # Errors
    /// Only if the registry has failed.
    pub async fn decode(
        &mut self,
        field: Field<'_>,
        style: Style,
        out: &mut Vec<u8>,
    ) -> Result<Decoded, Error> {
        loop {
            match self.try_decode(field, style, out) {
                Ok(Decoded::Failed(error)) if error.is_registry_failure() => return Err(error),
                Ok(decoded) => return Ok(decoded),
                Err(id) => drop(self.load(id).await),
            }
        }
    }

    /// The format of a field that was decoded, as in [`crate::Schema::format`].
    pub fn format_of(&self, field: Field<'_>) -> Option<&str> {
        Some(
            self.look_ups
                .get(&self.id_of(field)?)?
                .as_ref()
                .ok()?
                .format(),
        )
    }
}
