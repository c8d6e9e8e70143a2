//! The queries that the routes, the metrics and other brokers share.

pub(crate) mod explain;
mod remedy;
pub(crate) mod stuck;
