//! Every subcommand except `serve`, one module each, with its arguments. A command reaches brokers
//! through `gateway::client` and prints through `output`.

pub(crate) mod acl;
pub(crate) mod completions;
pub(crate) mod configuration;
mod connect;
pub(crate) mod console;
pub(crate) mod consume;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod fault;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod migration;
pub(crate) mod produce;
pub(crate) mod proxy;
mod service;
pub(crate) mod store;
#[cfg(feature = "postgres")]
pub(crate) mod table;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod user;
pub(crate) mod volume;
