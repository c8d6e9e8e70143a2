//! The flags that select a schema registry and schemas.

use std::sync::OnceLock;

use clap::Args;
use gateway_client::ConnectOptions;
use gateway_client::security::registry;
use gateway_schemas::{Decoder, Encoder, Error, KeyFormat, Registry, Role};

use crate::output::{Failure, print_diagnostic};

#[derive(Debug, Clone, Args)]
pub struct DecodeArgs {
    /// Decode Avro, Protobuf and JSON Schema records with this registry; none turns that off
    /// [default: schema.registry.url of --command-config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Decode binary keys that have no schema: integer or uuid
    #[arg(long, value_name = "FORMAT")]
    key_format: Option<KeyFormat>,
}

impl DecodeArgs {
    /// `None` if nothing is decoded.
    pub fn decoder(
        &self,
        connect: &ConnectOptions,
        topic: &str,
    ) -> Result<Option<Decoder>, Failure> {
        let registry = registry::open(self.schema_registry.as_deref(), connect)?;
        let decodes = registry.is_some() || self.key_format.is_some();
        Ok(decodes.then(|| Decoder::new(registry, self.key_format, topic)))
    }

    /// Whether a flag, rather than a properties file, asks for a registry.
    pub fn names_registry(&self) -> bool {
        self.schema_registry.as_ref().is_some_and(|it| it != "none")
    }
}

#[derive(Debug, Clone, Args)]
pub struct EncodeArgs {
    /// Encode JSON input with the schemas of this registry. With --key-schema or --value-schema,
    /// the default is schema.registry.url of --command-config
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Schema ID or subject of the values, or none; append #MESSAGE to choose a Protobuf message
    /// [default: TOPIC-value]
    #[arg(long, value_name = "SCHEMA")]
    value_schema: Option<String>,
    /// The same for the keys [default: TOPIC-key, if that subject exists]
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<String>,
    #[arg(skip)]
    opened: OnceLock<Result<Option<Registry>, Failure>>,
}

/// The encoders of a topic's keys and values.
#[derive(Default)]
pub struct Encoders([Option<Encoder>; 2]);

impl EncodeArgs {
    pub fn registry(&self, connect: &ConnectOptions) -> Result<Option<Registry>, Failure> {
        let open = || Ok(registry::open(self.schema_registry.as_deref(), connect)?);
        self.opened.get_or_init(open).clone()
    }

    /// A registry in a shared properties file does not by itself change what is written.
    pub async fn encoders(
        &self,
        connect: &ConnectOptions,
        topic: &str,
        has_keys: bool,
    ) -> Result<Encoders, Failure> {
        let mut encoders = Encoders::default();
        let flags = [&self.schema_registry, &self.key_schema, &self.value_schema];
        if flags.into_iter().flatten().all(|it| it == "none") {
            if flags == [&None; 3] && matches!(self.registry(connect), Ok(Some(_))) {
                print_diagnostic(&format!(
                    "warning: the input is not encoded for schema.registry.url; pass \
                     --value-schema {topic}-value, or --value-schema none"
                ));
            }
            return Ok(encoders);
        }
        let registry = self.registry(connect)?.ok_or_else(|| {
            Failure::Usage("a schema needs --schema-registry, or schema.registry.url".to_owned())
        })?;
        for (role, flag) in [
            (Role::Key, &self.key_schema),
            (Role::Value, &self.value_schema),
        ] {
            let selector = flag.as_deref().unwrap_or_default();
            if selector == "none" || (role == Role::Key && !has_keys) {
                continue;
            }
            let encoder = match Encoder::new(&registry, selector, &format!("{topic}-{role}")).await
            {
                Err(error @ Error::NotFound(_)) if role == Role::Key && flag.is_none() => {
                    print_diagnostic(&format!("keys are not encoded: {error}"));
                    continue;
                }
                Err(error @ Error::Rejected(_)) if role == Role::Key => {
                    return Err(Failure::Rejected(format!("{error}; see --key-schema")));
                }
                Err(error @ Error::NotFound(_)) => {
                    return Err(Failure::Usage(format!("{error}; see --{role}-schema")));
                }
                result => result?,
            };
            if encoder.schema.format() == "JSON" {
                print_diagnostic(&format!(
                    "warning: {role}s are not validated by their JSON Schema"
                ));
            }
            encoders.0[role as usize] = Some(encoder);
        }
        Ok(encoders)
    }
}

impl Encoders {
    pub fn encodes_values(&self) -> bool {
        self.0[Role::Value as usize].is_some()
    }

    /// The bytes to write for a key or value. Null stays null.
    pub fn encode<'a>(
        &self,
        role: Role,
        json: Option<&'a [u8]>,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Option<&'a [u8]>, String> {
        let (Some(encoder), Some(json)) = (&self.0[role as usize], json) else {
            return Ok(json);
        };
        encoder
            .encode(json, buffer)
            .map_err(|it| format!("failed to encode the {role}: {it}"))?;
        Ok(Some(buffer))
    }
}
