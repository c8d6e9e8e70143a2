//! Routes that find the transactions that block consumers.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use crate::app::App;
use crate::model::Findings;
use crate::params::Params;
use crate::problem::ApiResult;
use crate::queries::explain::STALLED_MS;
use crate::queries::search::Search;
use crate::queries::stuck::{add_outcomes, find};

/// List the transactions that block `read_committed` consumers, with causes and remedies.
#[utoipa::path(
    get,
    path = "/api/v1/stuck",
    tag = "transactions",
    params(
        ("min_age_ms" = Option<u64>, Query, description = "Minimum age, in ms. Default 5000."),
        ("transactional_id" = Option<String>, Query, description = "Only this id."),
        ("group" = Option<String>, Query, description = "Only what blocks this group."),
        ("topic" = Option<String>, Query, description = "Only what blocks this topic."),
        ("partition" = Option<u32>, Query, description = "Only partitions with this number."),
        ("omit_outcomes" = Option<bool>, Query,
            description = "Do not read the evidence for the outcomes of hanging transactions.")
    ),
    responses(
        (status = 200, body = Findings)
    )
)]
pub(crate) async fn stuck(State(app): State<App>, uri: Uri) -> ApiResult<Findings> {
    let params = Params::read(
        &uri,
        &[
            "min_age_ms",
            "transactional_id",
            "group",
            "topic",
            "partition",
            "omit_outcomes",
        ],
    )?;
    let search = Search {
        min_age_ms: params.number("min_age_ms")?.unwrap_or(STALLED_MS),
        transactional_id: params.single("transactional_id")?.map(str::to_owned),
        group: params.single("group")?.map(str::to_owned),
        topic: params.single("topic")?.map(str::to_owned),
        partition: params.number("partition")?,
        ..Search::default()
    };
    let mut report = find(&app, search).await?;
    if !params.flag("omit_outcomes")? {
        add_outcomes(&app, &mut report.findings).await?;
    }
    Ok(Json(report))
}

/// List hanging transactions: those that are open on a partition, and that no coordinator will end.
#[utoipa::path(
    get,
    path = "/api/v1/hanging",
    tag = "transactions",
    params(
        ("max_timeout_ms" = Option<u64>, Query,
            description = "Omit transactions that wrote within this many ms. Default 0.")
    ),
    responses(
        (status = 200, body = Findings)
    )
)]
pub(crate) async fn hanging(State(app): State<App>, uri: Uri) -> ApiResult<Findings> {
    let age = Params::read(&uri, &["max_timeout_ms"])?.number("max_timeout_ms")?;
    let search = Search {
        min_age_ms: age.unwrap_or(0),
        only_hanging: true,
        ..Search::default()
    };
    let mut report = find(&app, search).await?;
    add_outcomes(&app, &mut report.findings).await?;
    Ok(Json(report))
}
