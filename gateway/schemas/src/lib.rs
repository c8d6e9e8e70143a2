//! Converts Avro, Protobuf and JSON Schema records to JSON and back. **Internal.**
//!
//! `frame` finds a record's schema ID, `registry` fetches and caches the `schema`, and `formats`
//! converts. `decoder` and `encoder` join these. All I/O goes through a [`Transport`].

#![allow(missing_docs, missing_debug_implementations, reason = "internal")]
#![cfg_attr(not(feature = "formats"), allow(dead_code))]

mod decoder;
mod encoder;
mod error;
#[cfg_attr(not(feature = "formats"), path = "no_formats.rs")]
mod formats;
mod frame;
mod registry;
mod schema;
mod typed;

pub use decoder::{Decoded, Decoder, KeyFormat, Wanted};
pub use encoder::Encoder;
pub use error::Error;
pub use formats::ConnectSchemas;
pub use frame::{Field, Role, SchemaId, id_headers};
pub use registry::{Registry, Response, Transport};
pub use schema::Schema;
pub use typed::{Meaning, Typed};

/// Whether this build can convert records.
pub const HAS_FORMATS: bool = cfg!(feature = "formats");

/// Bytes in hexadecimal.
pub fn hex(bytes: &[u8]) -> impl std::fmt::Display {
    std::fmt::from_fn(move |f| bytes.iter().try_for_each(|it| write!(f, "{it:02x}")))
}

#[cfg(test)]
#[cfg(feature = "formats")]
mod tests;
