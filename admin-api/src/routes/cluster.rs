//! Routes about brokers: their health, their configuration, and the slots (partitions of
//! coordinator state) and shards (sets of topic partitions) that each owns. A response's [`Source`]
//! states whether its data comes from shared files or from the owning broker's memory.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use crate::app::App;
use crate::model::{Cluster, ClusterHealth, Config, Source};
use crate::params::Params;
use crate::problem::{ApiResult, Problem};
use crate::queries::health;
use crate::queries::remote::Query;

/// Get the members of the cluster and the owner of each slot and shard.
#[utoipa::path(
    get,
    path = "/api/v1/cluster",
    tag = "cluster",
    responses(
        (status = 200, body = Cluster),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn cluster(State(app): State<App>, uri: Uri) -> ApiResult<Cluster> {
    Params::read(&uri, &[])?;
    if let Some(cluster) = app.gateway.external() {
        return Ok(Json(Cluster::polled(
            Source::file(&*app.gateway),
            &cluster.status(),
        )));
    }
    let views = app.gateway.cluster();
    let views =
        views.ok_or_else(|| Problem::resource_not_found("this broker is not part of a cluster"))?;
    Ok(Json(Cluster::of(Source::file(&*app.gateway), views)))
}

/// Get the failed readiness checks and the active faults of every live broker.
#[utoipa::path(
    get,
    path = "/api/v1/health",
    tag = "cluster",
    responses(
        (status = 200, body = ClusterHealth)
    )
)]
pub(crate) async fn health(State(app): State<App>, uri: Uri) -> ApiResult<ClusterHealth> {
    Params::read(&uri, &[])?;
    let (mut brokers, missing_brokers) = app.query_peers(Query::Health).await;
    // Kafka has no readiness checks to report.
    if app.gateway.external().is_none() {
        brokers.push(health::local(&app));
    }
    brokers.sort_by_key(|it| it.broker);
    Ok(Json(ClusterHealth {
        source: Source::owner(&*app.gateway),
        brokers,
        missing_brokers,
    }))
}

/// Get the configuration of the responding broker, without secrets.
#[utoipa::path(
    get,
    path = "/api/v1/config",
    tag = "cluster",
    responses(
        (status = 200, body = Config)
    )
)]
pub(crate) async fn config(State(app): State<App>, uri: Uri) -> ApiResult<Config> {
    Params::read(&uri, &[])?;
    Ok(Json(Config {
        source: Source::owner(&*app.gateway),
        configs: match app.gateway.external() {
            Some(cluster) => cluster.broker_config().await?,
            None => app.gateway.data().config(),
        },
    }))
}
