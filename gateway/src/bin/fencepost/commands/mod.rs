//! The subcommands, other than `serve`, that need the broker's code or configuration. The others
//! are in the crates `commands`, `migration` and `tables`.

pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod configuration;
mod connect;
pub(crate) mod console;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod fault;
pub(crate) mod health;
pub(crate) mod migration;
pub(crate) mod open;
pub(crate) mod proxy;
mod service;
pub(crate) mod store;
pub(crate) mod txn;
pub(crate) mod volume;
