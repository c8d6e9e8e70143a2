//! Parsing and encoding of the Kafka wire protocol.
//!
//! A frame is validated in three independent steps. [`header::peek`] reads the first eight bytes,
//! which determine how much may be buffered. [`guard`] validates the whole frame against a static
//! schema. Only then does [`codec`] pass it to the `kafka-protocol` decoder, which would allocate
//! memory for any array length that the frame declares (`INV-W1`).

pub mod codec;
#[cfg(test)]
mod corpus_tests;
pub mod fetch;
#[cfg(test)]
mod guard_tests;
pub mod header;
#[cfg(test)]
mod samples;
pub mod segment;
pub mod share;
pub mod wide;

pub use gateway_formats::guard;
use gateway_formats::schema;
