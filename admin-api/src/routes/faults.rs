//! Faults that are injected on purpose. Nothing of this is there without `--enable-faults`.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use utoipa::ToSchema;

use super::Answer;
use crate::audit::{self, Act, Effect};
use crate::body::{Body, reason};
use crate::model::{Fault, FaultList, Source};
use crate::query::{Params, Segments};
use crate::views::HoldView;
use crate::{App, Problem};

/// The fault to inject.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct FaultRequest {
    /// Must be `hold-markers`. The fault delays markers and the commit or discard of staged offsets
    /// until it is released, so transactions stay in `PrepareCommit` or `PrepareAbort`.
    kind: String,
    /// The transactional id to affect, which need not exist yet. Omit it to affect all ids.
    transactional_id: Option<String>,
    /// Reason for the audit log, at most 1,024 bytes.
    reason: Option<String>,
}

impl From<HoldView> for Fault {
    fn from(hold: HoldView) -> Self {
        Self {
            id: hold.number,
            kind: "hold-markers",
            transactional_id: hold.transactional_id,
            since_ms: hold.since_ms,
            fired: hold.orders,
        }
    }
}

fn enabled(app: &App) -> Result<(), Problem> {
    if app.faults {
        return Ok(());
    }
    Err(Problem::no_such(
        "fault injection is disabled; start the broker with --enable-faults",
    ))
}

/// List the active faults.
#[utoipa::path(
    get,
    path = "/api/v1/faults",
    tag = "faults",
    responses(
        (status = 200, body = FaultList),
        (status = 404, body = Problem, content_type = "application/problem+json",
            description = "The broker was started without `--enable-faults`.")
    )
)]
pub(crate) async fn list(State(app): State<App>, uri: Uri) -> Answer<FaultList> {
    enabled(&app)?;
    Params::read(&uri, &[])?;
    Ok(Json(FaultList {
        source: Source::owner(&*app.txns),
        faults: app.txns.holds().into_iter().map(Fault::from).collect(),
    }))
}

/// Inject a fault.
#[utoipa::path(
    post,
    path = "/api/v1/faults",
    tag = "faults",
    request_body = FaultRequest,
    responses(
        (status = 201, body = Fault),
        (status = 400, body = Problem, content_type = "application/problem+json"),
        (status = 404, body = Problem, content_type = "application/problem+json",
            description = "The broker was started without `--enable-faults`.")
    )
)]
pub(crate) async fn add(
    State(app): State<App>,
    uri: Uri,
    body: Body<FaultRequest>,
) -> Result<(StatusCode, Json<Fault>), Problem> {
    enabled(&app)?;
    Params::read(&uri, &[])?;
    let asked = body.content;
    if asked.kind != "hold-markers" {
        return Err(Problem::invalid("kind", "must be hold-markers"));
    }
    let act = Act {
        who: body.who,
        action: "fault-add",
        target: asked.transactional_id.clone(),
        reason: reason(asked.reason)?,
        ..Act::default()
    };
    let hold = app.txns.hold(asked.transactional_id.as_deref());
    let hold =
        hold.ok_or_else(|| Problem::conflict("too many active faults; release one first"))?;
    let outcome = format!("injected fault {} (hold-markers)", hold.number);
    app.audit
        .note(app.txns.now_ms(), act, Effect::Changed, 201, &outcome);
    Ok((StatusCode::CREATED, Json(hold.into())))
}

/// Release a fault.
///
/// The broker immediately starts to complete the transactions that the fault held.
#[utoipa::path(
    delete,
    path = "/api/v1/faults/{id}",
    tag = "faults",
    params(("id" = u64, Path, description = "Fault id.")),
    responses(
        (status = 204),
        (status = 404, body = Problem, content_type = "application/problem+json")
    )
)]
pub(crate) async fn release(
    State(app): State<App>,
    Segments(id): Segments<u64>,
    parts: Parts,
) -> Result<StatusCode, Problem> {
    enabled(&app)?;
    Params::read(&parts.uri, &[])?;
    let found = app.txns.release(id);
    let (effect, status, outcome) = if found {
        (Effect::Changed, StatusCode::NO_CONTENT, "released")
    } else {
        let outcome = "the fault does not exist";
        (Effect::Nothing, StatusCode::NOT_FOUND, outcome)
    };
    let act = Act {
        who: audit::caller(&parts),
        action: "fault-release",
        target: Some(id.to_string()),
        ..Act::default()
    };
    app.audit
        .note(app.txns.now_ms(), act, effect, status.as_u16(), outcome);
    if found {
        Ok(status)
    } else {
        Err(Problem::no_such(outcome))
    }
}
