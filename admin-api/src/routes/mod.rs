//! The routes of the JSON API, with one module per resource.

mod actions;
mod audit;
mod clients;
mod cluster;
mod detail;
mod download;
pub(crate) mod events;
mod faults;
mod groups;
mod hanging;
mod moves;
mod offsets;
mod partitions;
mod records;
mod reset;
mod shared;
mod stuck;
mod summary;
mod timeline;
mod topics;
mod transactions;

use axum::extract::State;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, Info, License, OpenApi, Ref, ResponseBuilder};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;
use crate::params::Params;
use crate::problem::Problem;

/// Builds the router and its OpenAPI document.
fn router_and_document() -> (Router<App>, OpenApi) {
    let mut info = Info::new("Fencepost", env!("CARGO_PKG_VERSION"));
    info.description = Some(
        "The admin API of a Fencepost broker: inspect transactions and abort stuck ones."
            .to_owned(),
    );
    info.license = Some(License::new("Apache-2.0"));
    let (router, mut document) = OpenApiRouter::<App>::new()
        .routes(routes!(transactions::list))
        .routes(routes!(detail::one))
        .routes(routes!(transactions::history))
        .routes(routes!(actions::abort))
        .routes(routes!(actions::checks))
        .routes(routes!(partitions::lso))
        .routes(routes!(partitions::producers))
        .routes(routes!(shared::marker_queue))
        .routes(routes!(shared::fences))
        .routes(routes!(shared::producer_ids))
        .routes(routes!(timeline::timeline))
        .routes(routes!(events::events))
        .routes(routes!(summary::summary))
        .routes(routes!(stuck::stuck))
        .routes(routes!(stuck::hanging))
        .routes(routes!(hanging::abort))
        .routes(routes!(hanging::commit))
        .routes(routes!(topics::list))
        .routes(routes!(topics::one))
        .routes(routes!(partitions::aborted))
        .routes(routes!(records::records))
        .routes(routes!(records::topic_records))
        .routes(routes!(download::download))
        .routes(routes!(records::transaction_records))
        .routes(routes!(topics::sizes))
        .routes(routes!(reset::reset))
        .routes(routes!(groups::list))
        .routes(routes!(groups::one))
        .routes(routes!(offsets::offsets))
        .routes(routes!(cluster::health))
        .routes(routes!(cluster::config))
        .routes(routes!(actions::reaper_run))
        .routes(routes!(actions::reconcile_run))
        .routes(routes!(faults::list, faults::add))
        .routes(routes!(faults::release))
        .routes(routes!(audit::audit))
        .routes(routes!(clients::clients))
        .routes(routes!(cluster::cluster))
        .routes(routes!(moves::balance, moves::cancel))
        .routes(routes!(moves::rebalance))
        .routes(routes!(moves::forget))
        .split_for_parts();
    document.info = info;
    add_common(&mut document);
    (router, document)
}

/// Adds the token, and the errors that every route can return.
fn add_common(document: &mut OpenApi) {
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    (document.components.get_or_insert_default()).add_security_scheme("token", bearer);
    let token = SecurityRequirement::new("token", [""; 0]);
    document.security = Some(vec![SecurityRequirement::default(), token]);
    let paths = document.paths.paths.values_mut();
    for operation in paths
        .flat_map(|it| [&mut it.get, &mut it.post, &mut it.delete])
        .flatten()
    {
        for (status, description) in [
            ("400", "A parameter is unknown or invalid."),
            ("401", "The token is missing or invalid."),
            (
                "403",
                "The caller's role does not allow it, or it comes from another site or host.",
            ),
            ("503", "The broker cannot respond now."),
        ] {
            let problem = Content::new(Some(Ref::from_schema_name("Problem")));
            let response = ResponseBuilder::new().description(description);
            let response = response.content("application/problem+json", problem);
            let responses = &mut operation.responses.responses;
            responses
                .entry(status.to_owned())
                .or_insert(response.into());
        }
    }
}

/// The routes of the API.
pub(crate) fn router() -> Router<App> {
    router_and_document()
        .0
        .route("/openapi.json", axum::routing::get(openapi))
}

/// The OpenAPI document, as pretty-printed JSON.
///
/// # Errors
/// If serialization fails.
pub fn document() -> Result<String, String> {
    let mut text = router_and_document().1.to_pretty_json();
    if let Ok(text) = &mut text {
        text.push('\n');
    }
    text.map_err(|error| error.to_string())
}

async fn openapi(State(_): State<App>, uri: Uri) -> Result<Response, Problem> {
    Params::read(&uri, &[])?;
    Ok(Json(router_and_document().1).into_response())
}
