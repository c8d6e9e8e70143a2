//! The implementations of [`crate::store::LogStore`], one module each. A new store belongs here,
//! and must pass the conformance suite. `embedded` holds the parts that the in-process stores
//! share. `guard` catches a storage engine's panics during drop.

#[cfg(all(feature = "postgres", feature = "s3"))]
mod archive;
pub(crate) mod embedded;
pub mod guard;
pub mod journal;
#[cfg(feature = "sled")]
pub mod kv;
pub mod memory;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod remote;
#[cfg(feature = "s3")]
pub mod s3;
pub mod server;
pub mod strict;
