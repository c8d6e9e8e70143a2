//! The Kafka wire protocol in front of a log store.
//!
//! Each module imports only from those below it in this table; a test enforces that.
//!
//! | module | holds |
//! |---|---|
//! | `app` | the whole process: startup, shutdown, the admin port |
//! | `net` | listeners, connections, frames |
//! | [`stack`] | the order of the layers |
//! | [`layers`] | tower layers: what applies to every request |
//! | [`handlers`] | one handler for each Kafka API |
//! | [`broker`] | the state and services that handlers use |
//! | `security` | sessions, and what their principals may do |
//! | [`partition`] | one partition: append, read, retention, compaction |
//! | [`metrics`] | what the process counts |
//! | [`config`] | broker and topic configuration |
//! | `protocol` | requests, responses and their encoding |

mod app;
pub mod broker;
pub mod config;
pub mod handlers;
pub mod layers;
pub mod metrics;
mod net;
pub mod partition;
mod protocol;
mod security;
pub mod stack;

pub use admin_api::{Fault, FaultError, FaultRule, Faults};
pub use app::gateway::{Addresses, Gateway, StartError};
pub use app::{boot, gateway};
pub use broker::{fetch_session, txns};
pub use config::topic_config;
pub use handlers::error_code;
pub use net::{connection, frame, order, server};
pub use protocol::{admitted, api, features, import, request_budget, response_budget, turns, wire};
// For the `fencepost` command and the fuzz targets.
#[doc(hidden)]
pub use protocol::{sasl, scram};

// Released names.
#[doc(hidden)]
pub use self::response_budget as answer_budget;
