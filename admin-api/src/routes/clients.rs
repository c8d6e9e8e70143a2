//! The route of the client inventory.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use futures_util::future::join_all;

use crate::app::App;
use crate::client::ClientList;
use crate::params::Params;
use crate::problem::ApiResult;

/// List the clients, and what they have requested since startup.
///
/// Each broker or proxy keeps up to 4,000 clients. `fencepost assess --clients` reads the response.
#[utoipa::path(
    get,
    path = "/api/v1/clients",
    tag = "cluster",
    params(("local" = Option<bool>, Query, description = "Only the clients of this broker.")),
    responses((status = 200, body = ClientList))
)]
pub(crate) async fn clients(State(app): State<App>, uri: Uri) -> ApiResult<ClientList> {
    let is_local = Params::read(&uri, &["local"])?.flag("local")?;
    let mut list = app.run_blocking(|app| app.gateway.clients()).await?;
    let Some(cluster) = app.gateway.cluster().filter(|_| !is_local) else {
        return Ok(Json(list));
    };
    // A broker's inventory ends with its process.
    let roster = cluster.node().roster().borrow().clone();
    let mut peers = Vec::new();
    for member in roster
        .members
        .iter()
        .filter(|it| it.id.0 != app.gateway.broker())
    {
        if member.is_live() {
            peers.push(member.id.0);
        } else {
            list.missing_brokers.push(member.id.0);
        }
    }
    let responses = join_all(
        peers
            .iter()
            .map(|it| app.get_from_peer(*it, "clients?local=true")),
    )
    .await;
    for (broker, response) in peers.into_iter().zip(responses) {
        match response {
            Ok(other) => list.merge(other),
            Err(_) => list.missing_brokers.push(broker),
        }
    }
    Ok(Json(list))
}
