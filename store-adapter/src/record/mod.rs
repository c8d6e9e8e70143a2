//! Kafka's v2 record batch. Code that parses, checks, decompresses or rebuilds a batch belongs
//! here. It works on bytes in memory and does no I/O.

pub mod batch;
pub mod blob;
pub mod compression;
pub mod control;
pub mod rebuild;
pub mod records;
#[cfg(test)]
pub(crate) mod samples;
