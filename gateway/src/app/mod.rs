//! The whole process. Code that builds a broker from its configuration, starts and stops it, or
//! connects it to the admin API belongs here. No other module imports this one.

mod admin;
pub mod boot;
mod cluster;
pub mod gateway;
mod sockets;
mod starting;
mod store;
