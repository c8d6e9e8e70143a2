//! Request and response types, and their encoding. The state that accompanies a request through
//! every layer belongs here too: its share of the memory budgets, and its ordering on the
//! connection. This module imports no other module of the crate.

pub mod admitted;
pub mod api;
mod api_table;
pub(crate) mod facts;
pub mod features;
pub(crate) mod re2;
pub(crate) mod read_ahead;
pub(crate) mod receive_limit;
pub mod request_budget;
pub mod response_budget;
pub mod sasl;
pub(crate) mod topic_error;
pub mod turns;
pub mod wire;

pub(crate) use gateway_formats::{error_name, retriable};
pub use gateway_formats::{import, scram};
