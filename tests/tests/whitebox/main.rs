//! Tests that link the product crates: services in this process, the simulation, generated docs.

mod admin_http;
mod compaction;
mod delays;
mod docs;
mod own_store;
mod power_cuts;
#[rustfmt::skip]
mod released_api;
mod repair;
mod servers;
mod shard_snapshots;
mod simulation;
mod store_command;
mod transactions;
