//! The route for one transactional ID. Its `ETag` lets an operator abort exactly the transaction
//! that was inspected.

use axum::Json;
use axum::extract::State;
use axum::http::header::ETAG;
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use coordinator::machine::txn::view_of;
use coordinator::volume::format::{Extra, TxnEntryFile};

use crate::app::App;
use crate::model::{Source, Transaction, TransactionDetail};
use crate::params::{Params, PathParams};
use crate::problem::Problem;
use crate::queries::detail::{find, groups_of, partitions_of};

/// Get a transactional id and the state of its transaction on each partition and group.
#[utoipa::path(
    get,
    path = "/api/v1/transactions/{id}",
    tag = "transactions",
    params(("id" = String, Path, description = "Transactional id, percent-encoded.")),
    responses(
        (status = 200, body = TransactionDetail),
        (status = 404, body = Problem, content_type = "application/problem+json"),
        (status = 503, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn one(
    State(app): State<App>,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    Params::read(&uri, &[])?;
    let entry = find(&app, &id)?;
    // Labels the response as read from the memory of the broker that owns this state.
    let source = Source::owner(&*app.gateway);
    let transaction = Transaction::of(&*app.gateway, &source, &id, &entry);
    // Include partitions whose markers other brokers have yet to write, even if the stored state is
    // already complete.
    let txn = view_of(&entry);
    let (partition_states, partitions_missing) = partitions_of(&app, &txn).await?;
    let etag = HeaderValue::from_str(&transaction.etag).ok();
    // The entry in the format of the coordinator's state file, without unknown fields.
    let stored = || serde_json::json!(TxnEntryFile::of(&entry, &Extra::new()));
    let detail = TransactionDetail {
        slot_entry: (!source.is_polled()).then(stored),
        source,
        transaction,
        partition_states,
        partitions_missing,
        staged: groups_of(&app, &txn).await,
    };
    let mut response = Json(detail).into_response();
    if let Some(etag) = etag {
        response.headers_mut().insert(ETAG, etag);
    }
    Ok(response)
}
