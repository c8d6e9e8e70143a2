//! Storage and runtime abstractions for the coordinator and the gateway, and their implementations.
//!
//! | folder | holds |
//! |---|---|
//! | `record` | the v2 record batch: [`batch`], [`records`], [`compression`], [`control`] |
//! | [`store`] | the log store trait, and [`offline`] access to a stopped store |
//! | `backends` | the stores: [`journal`], `kv`, [`memory`], [`strict`], `postgres`, `s3`, [`remote`] |
//! | [`volume`] | the shared directory tree, and the only code that opens its files |
//! | [`runtime`] | clock, randomness, tasks and threads; [`local`] identifies the host |
//! | `conformance` | the tests that every store passes |
//!
//! A store knows bytes and offsets. It knows nothing of transactions or groups.

mod backends;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
pub mod fault;
pub mod ids;
mod record;
pub mod runtime;
pub mod store;
#[cfg(feature = "tls")]
pub mod tls;
pub mod volume;

#[cfg(feature = "sled")]
pub use backends::kv;
#[cfg(feature = "postgres")]
pub use backends::postgres;
#[cfg(feature = "s3")]
pub use backends::s3;
pub use backends::{guard, journal, memory, remote, server, strict};
pub use record::{batch, blob, compression, control, rebuild, records};
pub use runtime::local;
pub use store::offline;
