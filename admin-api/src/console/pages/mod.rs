//! The console's pages, one per module.

pub(super) mod abort;
pub(super) mod audit;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod groups;
pub(super) mod overview;
pub(super) mod partition;
mod records;
pub(super) mod stuck;
pub(super) mod topics;
pub(super) mod transaction;
pub(super) mod transactions;

use axum::response::Response;

use super::frame::{OVERVIEW, show};
use super::visit::{Failed, Visit};

pub(super) async fn unknown(visit: Visit) -> Response {
    let failed = Failed::new(404, "Not found", "the console has no such page");
    show(&visit, OVERVIEW, async { Err(failed) }).await
}
