//! Storage and runtime abstractions for the coordinator and the gateway, and their implementations.
//!
//! # Supported API
//!
//! - The store traits: [`remote::Engine`], the easier one to implement, and [`store::LogStore`].
//!   [`remote::RemoteStore`] makes a store of an engine, and [`memory`] is a store for tests.
//! - The `conformance` suite, behind the feature of that name.
//! - The [`volume::Volume`] trait, with [`volume::MemoryVolume`] and [`volume::PosixVolume`].
//! - The types of [`ids`], [`batch`] and [`runtime`] that those traits name.
//!
//! Items that are hidden from this documentation serve Fencepost's own crates. Those of release
//! 0.3.0 keep compiling.
//!
//! # Internals
//!
//! | folder | contents |
//! |---|---|
//! | `record` | the v2 record batch: [`batch`], `records`, `compression`, `control` |
//! | [`store`] | the log store trait, and `offline` access to a stopped store |
//! | `backends` | the stores: `journal`, `kv`, [`memory`], `strict`, `postgres`, `s3`, [`remote`] |
//! | [`volume`] | the shared directory tree, and the only code that opens its files |
//! | [`runtime`] | clock, randomness, tasks and threads; `local` identifies the host |
//! | `conformance` | the tests that every store passes |
//! | `testing` | test doubles for Fencepost's own crates, behind the feature of that name |
//!
//! A store knows bytes and offsets. It knows nothing of transactions or groups.

// For the imports of `conformance::example`.
#[cfg(any(test, feature = "conformance"))]
extern crate self as store_adapter;

mod backends;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
#[doc(hidden)]
pub mod fault;
pub mod ids;
mod record;
mod released;
pub mod runtime;
pub mod store;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod tls;
pub mod volume;

#[cfg(feature = "sled")]
#[doc(hidden)]
pub use backends::kv;
#[cfg(feature = "postgres")]
#[doc(hidden)]
pub use backends::postgres;
#[cfg(feature = "s3")]
#[doc(hidden)]
pub use backends::s3;
#[doc(hidden)]
pub use backends::{guard, journal, server, strict};
pub use backends::{memory, remote};
pub use record::batch;
#[doc(hidden)]
pub use record::{blob, compression, control, rebuild, records};
#[doc(hidden)]
pub use runtime::local;
#[doc(hidden)]
pub use store::offline;
