//! The whole process. Code that builds a broker from its configuration, starts and stops it, or
//! connects it to the admin API belongs here, and so does the inspector, which connects another
//! cluster to that API. No other module imports this one.

mod admin;
pub mod boot;
mod builder;
mod cluster;
pub mod gateway;
pub mod inspector;
pub mod open;
pub(crate) mod proxy;
mod security;
mod sockets;
mod starting;
mod state;
mod store;
mod volume;
