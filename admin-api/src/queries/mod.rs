//! The queries that the routes, the metrics and other brokers share. Each broker knows only what it
//! coordinates or leads: a `local` function reads this broker's state, and `remote` queries the
//! other brokers.

pub(crate) mod audit;
pub(crate) mod blocked_groups;
pub(crate) mod detail;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod faults;
pub(crate) mod forwarded;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod inherited;
pub(crate) mod offsets;
pub(crate) mod outcome;
pub(crate) mod passes;
mod proof;
pub(crate) mod record_search;
pub(crate) mod records;
pub(crate) mod remedy;
pub(crate) mod remote;
pub(crate) mod search;
mod share;
mod streams;
pub(crate) mod stuck;
pub(crate) mod summary;
pub(crate) mod traces;
pub(crate) mod transactions;
pub(crate) mod waiting;
