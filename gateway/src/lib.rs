//! The Kafka wire protocol in front of a log store.
//!
//! # Supported API
//!
//! - The embedded broker: [`Gateway`], its [`Builder`], [`Addresses`] and [`StartError`].
//! - Fault injection: [`Faults`], [`FaultRule`], [`Fault`] and [`FaultError`].
//!
//! See `docs/embedding.md` and `examples/embed.rs`. Items that are hidden from this documentation
//! serve Fencepost's own crates. Those of release 0.3.0 keep compiling.
//!
//! # Internals
//!
//! Each module imports only from those below it in this table; a test enforces that.
//!
//! | module | holds |
//! |---|---|
//! | `released` | former names of public methods |
//! | `app` | the whole process: startup, shutdown, the admin port |
//! | `proxy` | relays clients to another cluster |
//! | `net` | listeners, connections, frames |
//! | `stack` | the order of the layers |
//! | `opened` | serves Apache Kafka's log directories |
//! | `layers` | tower layers: what applies to every request |
//! | `handlers` | one handler for each Kafka API |
//! | `broker` | the state and services that handlers use |
//! | `security` | sessions, and what their principals may do |
//! | `inventory` | what each client has requested |
//! | `partition` | one partition: append, read, retention, compaction |
//! | `metrics` | what the process counts |
//! | `client` | the crate `gateway-client`; internal, with no stability promise |
//! | `config` | broker and topic configuration |
//! | `protocol` | requests, responses and their encoding |

mod app;
#[doc(hidden)]
pub mod broker;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod handlers;
mod inventory;
#[doc(hidden)]
pub mod layers;
#[doc(hidden)]
pub mod metrics;
mod net;
mod opened;
#[doc(hidden)]
pub mod partition;
mod protocol;
#[doc(hidden)]
pub mod proxy;
mod released;
mod security;
#[doc(hidden)]
pub mod stack;

#[doc(inline)]
pub use admin_api::{Fault, FaultError, FaultRule, Faults};
pub use app::gateway::{Addresses, Builder, Gateway, StartError};
#[doc(hidden)]
pub use app::{boot, gateway, inspector, open, proxy::start_proxy};
#[doc(hidden)]
pub use broker::{fetch_session, txns};
#[doc(hidden)]
pub use config::topic_config;
#[doc(hidden)]
pub use gateway_client as client;
#[doc(hidden)]
pub use handlers::error_code;
#[doc(hidden)]
pub use net::{connection, frame, order, server};
#[doc(hidden)]
pub use protocol::{admitted, api, features, import, request_budget, response_budget, turns, wire};
// For the `fencepost` command and the fuzz targets.
#[doc(hidden)]
pub use protocol::{sasl, scram};

// A former name, kept so that code written against earlier releases compiles.
#[doc(hidden)]
pub use self::response_budget as answer_budget;
