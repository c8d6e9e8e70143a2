//! The route of the audit log, which records who aborted a transaction, triggered a pass of a
//! periodic coordinator task, or changed an injected fault.

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;

use crate::app::App;
use crate::model::Audit;
use crate::params::page_response;
use crate::problem::Problem;
use crate::queries::audit::merged;

/// List the audit log, newest first.
///
/// Returns the last 1,000 aborts, passes and fault changes since startup, including dry runs and
/// rejected aborts. Every entry is also written to the broker log.
#[utoipa::path(
    get,
    path = "/api/v1/audit",
    tag = "audit",
    params(
        ("page_size" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "Page size, 1 to 1000. Default 100."),
        ("page_token" = Option<String>, Query, description = "The previous `nextPageToken`.")
    ),
    responses(
        (status = 200, body = Audit),
        (status = 400, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn audit(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let audit = merged(&app, &uri).await?;
    Ok(page_response(&uri, audit.next_page_token.as_ref(), &audit))
}
