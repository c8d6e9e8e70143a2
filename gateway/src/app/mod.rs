//! The whole process. Code that builds a broker from its configuration, starts and stops it, or
//! connects it to the admin API belongs here. No other module imports this one.

mod admin;
pub mod boot;
mod builder;
mod cluster;
pub mod gateway;
mod security;
mod sockets;
mod starting;
mod state;
mod store;
mod volume;
