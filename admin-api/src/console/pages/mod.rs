//! The console's pages, one per module.

pub(super) mod abort;
pub(super) mod audit;
pub(super) mod clients;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod groups;
pub(super) mod hanging;
pub(super) mod overview;
pub(super) mod partition;
mod payload;
mod records;
pub(super) mod reset;
pub(super) mod search;
pub(super) mod stuck;
mod tasks;
pub(super) mod topics;
pub(super) mod transaction;
pub(super) mod transactions;

use axum::response::Response;

use super::layout::{OVERVIEW, render};
use super::page_request::{PageError, PageRequest};

pub(super) async fn unknown(request: PageRequest) -> Response {
    let error = PageError::new(404, "Not found", "the console has no such page");
    render(&request, OVERVIEW, async { Err(error) }).await
}
