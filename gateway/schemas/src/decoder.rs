//! Decodes the keys and values of one page, response or chunk.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::io::Write as _;
use std::str::FromStr;
use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::error::{Error, Result};
use crate::frame::{Field, Role, SchemaId};
use crate::registry::{LookUp, Registry};
use crate::typed::{Mark, Typed};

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
    /// The key's JSON, if it has this format.
    pub fn json(self, key: &[u8]) -> Option<String> {
        let mut json = Vec::new();
        self.decode(key, &mut json).ok()?;
        String::from_utf8(json).ok()
    }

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

/// A schema of a topic's keys or values. An ID can mean another schema in another subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    pub role: Role,
    pub id: SchemaId,
}

impl Wanted {
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.role)
    }
}

/// It keeps every look-up, even a failed one, so a long-running command uses many.
#[derive(Clone, Default)]
pub struct Decoder {
    registry: Option<Registry>,
    key_format: Option<KeyFormat>,
    topic: Arc<str>,
    look_ups: BTreeMap<Wanted, LookUp>,
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decoder").finish_non_exhaustive()
    }
}

impl Decoder {
    pub fn new(registry: Option<Registry>, key_format: Option<KeyFormat>, topic: &str) -> Self {
        Self {
            registry,
            key_format,
            topic: topic.into(),
            look_ups: BTreeMap::new(),
        }
    }

    /// Appends the field's JSON to `out`, without I/O.
    ///
    /// # Errors
    /// The schema to [`load`](Self::load) first.
    pub fn try_decode(&mut self, field: Field<'_>, out: &mut Vec<u8>) -> Result<Decoded, Wanted> {
        self.write(field, out, None)
    }

    /// Like [`Self::try_decode`], but replaces the contents of `out`.
    pub fn try_decode_typed(
        &mut self,
        field: Field<'_>,
        out: &mut Typed,
    ) -> Result<Decoded, Wanted> {
        out.json.clear();
        out.marks.clear();
        self.write(field, &mut out.json, Some(&mut out.marks))
    }

    fn write(
        &mut self,
        field: Field<'_>,
        out: &mut Vec<u8>,
        marks: Option<&mut Vec<Mark>>,
    ) -> Result<Decoded, Wanted> {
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
                let role = field.role;
                let wanted = Wanted { role, id };
                let schema = match self.look_ups.entry(wanted) {
                    Entry::Occupied(it) => it.into_mut(),
                    Entry::Vacant(it) => {
                        let cached = registry.cached(id, wanted.subject(&self.topic));
                        it.insert(cached.ok_or(wanted)?)
                    }
                };
                schema.as_ref().map_err(Error::clone).and_then(|schema| {
                    let decoded = schema.codec()?.decode(frame, out, marks);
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
    pub async fn load(&mut self, wanted: Wanted) -> Option<Error> {
        let subject = wanted.subject(&self.topic);
        let result = self.registry.as_ref()?.schema(wanted.id, subject).await;
        self.look_ups.insert(wanted, result.clone());
        result.err()
    }

    /// Loads the field's schema, unless that was tried before. Returns the error, if any.
    pub async fn prepare(&mut self, field: Field<'_>) -> Option<Error> {
        let wanted = self.wanted(field);
        self.load(wanted.filter(|it| !self.look_ups.contains_key(it))?)
            .await
    }

    /// The schema that a field seems to need.
    pub fn wanted(&self, field: Field<'_>) -> Option<Wanted> {
        let role = field.role;
        let id = field.schema_id()?;
        (role == Role::Value || self.key_format.is_none()).then_some(Wanted { role, id })
    }

    /// Appends the field's JSON to `out`.
    ///
    /// # Errors
    /// Only if the registry has failed.
    pub async fn decode(&mut self, field: Field<'_>, out: &mut Vec<u8>) -> Result<Decoded, Error> {
        loop {
            match self.try_decode(field, out) {
                Ok(Decoded::Failed(error)) if error.is_registry_failure() => return Err(error),
                Ok(decoded) => return Ok(decoded),
                Err(wanted) => drop(self.load(wanted).await),
            }
        }
    }

    /// The format of a field that was decoded, as in [`crate::Schema::format`].
    pub fn format_of(&self, field: Field<'_>) -> Option<&str> {
        let look_up = self.look_ups.get(&self.wanted(field)?)?;
        Some(look_up.as_ref().ok()?.format())
    }

    /// A warning, once, if the registry has given a cached ID to another schema.
    pub fn take_warning(&self) -> Option<String> {
        let id = self.registry.as_ref()?.take_replaced()?;
        Some(format!(
            "warning: the registry now has another schema {id}; records with that ID that were \
             written before the change, or decoded up to 30 s after it, may be decoded wrongly"
        ))
    }
}
