//! Encodes JSON with a schema that is already registered.

use std::sync::Arc;

use crate::error::Error;
use crate::frame::SchemaId;
use crate::registry::Registry;
use crate::schema::Schema;

pub struct Encoder {
    id: u32,
    pub schema: Arc<Schema>,
    message: Option<String>,
}

impl Encoder {
    /// `selector` is a schema ID, a subject or nothing, and optionally `#` and a Protobuf message.
    pub async fn new(
        registry: &Registry,
        selector: &str,
        default_subject: &str,
    ) -> Result<Self, Error> {
        let parts = selector.rsplit_once('#');
        let name = parts.map_or(selector, |it| it.0);
        let (id, subject) = match (name.parse(), name) {
            (Ok(id), _) => (id, default_subject),
            (_, "") => (registry.latest(default_subject).await?, default_subject),
            (_, subject) => (registry.latest(subject).await?, subject),
        };
        let schema = registry
            .schema(SchemaId::Number(id), subject.to_owned())
            .await?;
        schema.codec()?;
        Ok(Self {
            id,
            schema,
            message: parts.map(|it| it.1.to_owned()),
        })
    }

    /// Replaces the contents of `out` with the schema ID and the encoded value.
    pub fn encode(&self, json: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        out.clear();
        out.push(0);
        out.extend(self.id.to_be_bytes());
        let encoded = self
            .schema
            .codec()?
            .encode(json, self.message.as_deref(), out);
        encoded.map_err(|it| it.about(format_args!("it does not match schema {}", self.id)))
    }
}
