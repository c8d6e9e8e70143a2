//! The brokers of the cluster, and what they own.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use super::Answer;
use crate::model::{Cluster, Source};
use crate::query::Params;
use crate::{App, Problem};

/// Get the members of the cluster and the owner of each slot and shard.
#[utoipa::path(
    get,
    path = "/api/v1/cluster",
    tag = "cluster",
    responses(
        (status = 200, body = Cluster),
        (status = 400, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn cluster(State(app): State<App>, uri: Uri) -> Answer<Cluster> {
    Params::read(&uri, &[])?;
    let views = app.txns.cluster();
    let views = views.ok_or_else(|| Problem::no_such("this broker is not part of a cluster"))?;
    Ok(Json(Cluster::of(Source::file(&*app.txns), views)))
}
