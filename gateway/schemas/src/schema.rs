//! A schema with all that it refers to.

use std::sync::{Arc, OnceLock};

use serde::Deserialize;

use crate::error::{Error, Result};
use crate::formats::Codec;
use crate::frame::SchemaId;

/// A registry's response for one schema.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Document {
    pub(crate) id: Option<u32>,
    pub(crate) schema: String,
    /// Older registries omit it.
    pub(crate) subject: Option<String>,
    schema_type: Option<String>,
    pub(crate) references: Option<Vec<Reference>>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) subject: String,
    pub(crate) version: i32,
}

/// A document, and the name by which others refer to it.
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) document: Arc<Document>,
}

pub struct Schema {
    id: SchemaId,
    /// Each follows those that it refers to, so the schema itself is last.
    sources: Vec<Source>,
    /// Built on first use, which in a server is not on an async worker.
    codec: OnceLock<Result<Codec, Error>>,
}

impl Schema {
    pub(crate) fn new(id: SchemaId, sources: Vec<Source>) -> Self {
        Self {
            id,
            sources,
            codec: OnceLock::new(),
        }
    }

    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub fn format(&self) -> &str {
        let root = self.sources.last();
        root.and_then(|it| it.document.schema_type.as_deref())
            .unwrap_or("AVRO")
    }

    pub(crate) fn codec(&self) -> Result<&Codec, Error> {
        let codec = self.codec.get_or_init(|| {
            Codec::new(self.format(), &self.sources)
                .map_err(|it| it.about(format_args!("failed to parse schema {}", self.id)))
        });
        codec.as_ref().map_err(Error::clone)
    }

    /// Whether a record means the same under both. Layout and comments do not count.
    pub fn is_same(&self, other: &Self) -> Result<bool, Error> {
        let [ours, theirs] =
            [self, other].map(|it| it.sources.iter().map(|it| (&it.name, &it.document.schema)));
        Ok(self.format() == other.format()
            && (ours.eq(theirs) || self.codec()? == other.codec()?))
    }
}
