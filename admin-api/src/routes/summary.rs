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
    let now_ms = app.txns.now_ms();
    let others = app.query_peers::<Summary>(Query::Summary(now_ms));
    let (all, (parts, _)) = tokio::join!(app.run_blocking(move |app| local(app, now_ms)), others);
    let mut all = all?;
    for part in parts {
        all.total += part.total;
        all.overdue += part.overdue;
        for (state, count) in part.by_state {
            *all.by_state.entry(state).or_default() += count;
        }
        for (sum, remote) in all.outcomes.iter_mut().zip(part.outcomes) {
            sum.commits += remote.commits;
            sum.aborts += remote.aborts;
        }
        let both = all.oldest.into_iter().chain(part.oldest);
        all.oldest = both.min_by_key(|it| it.start_ms);
        // A slot (a partition of coordinator state) is missing only if no broker could read it.
        SlotGapView::merge(&mut all.missing_slots, &part.missing_slots);
    }
    Ok(Json(all))
}
