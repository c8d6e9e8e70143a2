//! The route that sums every broker's transaction counts and recent outcomes, for the console's
//! overview.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;

use crate::app::App;
use crate::model::{SlotGapView, Summary};
use crate::params::Params;
use crate::problem::ApiResult;
use crate::queries::remote::Query;
use crate::queries::summary::local;

/// Count transactions by state, and commits and aborts over the last five minutes.
#[utoipa::path(
    get,
    path = "/api/v1/summary/transactions",
    tag = "transactions",
    responses(
        (status = 200, body = Summary)
    )
)]
pub(crate) async fn summary(State(app): State<App>, uri: Uri) -> ApiResult<Summary> {
    Params::read(&uri, &[])?;
    // All brokers use this time, so that their intervals line up.
    let now_ms = app.gateway.now_ms();
    let peer_query = app.query_peers::<Summary>(Query::Summary(now_ms));
    let (total, (responses, _)) =
        tokio::join!(app.run_blocking(move |app| local(app, now_ms)), peer_query);
    let mut total = total?;
    for response in responses {
        total.total += response.total;
        total.overdue += response.overdue;
        for (state, count) in response.by_state {
            *total.by_state.entry(state).or_default() += count;
        }
        for (sum, remote) in total.outcomes.iter_mut().zip(response.outcomes) {
            sum.commits += remote.commits;
            sum.aborts += remote.aborts;
        }
        let candidates = total.oldest.into_iter().chain(response.oldest);
        total.oldest = candidates.min_by_key(|it| it.start_ms);
        // A slot (a partition of coordinator state) is missing only if no broker could read it.
        SlotGapView::merge(&mut total.missing_slots, &response.missing_slots);
    }
    Ok(Json(total))
}
