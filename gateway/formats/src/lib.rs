//! The Kafka formats that both the broker and the client read. **Internal, except for what
//! `gateway` exports.**

pub mod batch_status;
pub mod error_name;
pub mod guard;
pub mod import;
pub mod jaas;
pub mod keystore;
pub mod messages;
pub mod properties;
pub mod retriable;
#[cfg(feature = "samples")]
pub mod samples;
pub mod schema;
pub mod scram;
pub mod text;
