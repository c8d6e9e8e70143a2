//! Routes that inject faults, for testing clients. They require `--enable-faults`. A `hold-markers`
//! fault (a *hold*) delays transaction markers, and is managed separately from the faults on Kafka
//! requests.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::app::App;
use crate::audit::{self, AuditedRequest, Effect};
use crate::body::{Body, validate_reason};
use crate::fault::{Fault, FaultError, FaultRule};
use crate::model::{FaultList, Source};
use crate::params::{Params, PathParams};
use crate::problem::{ApiResult, Problem};
use crate::queries::faults::{HOLD_MARKERS, active, hold_rule};

/// The fault to inject.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct FaultRequest {
    /// Reason for the audit log, at most 1,024 bytes.
    reason: Option<String>,
    // Read as a map first, because a flattened struct would accept unknown fields.
    #[serde(flatten)]
    #[schema(value_type = FaultRule)]
    rule: Map<String, Value>,
}

fn inject(app: &App, rule: FaultRule) -> Result<Fault, FaultError> {
    let invalid = |reason: &str| Err(FaultError::Invalid("kind", reason.to_owned()));
    if rule.kind != HOLD_MARKERS || app.gateway.is_proxy() {
        let faults = app.gateway.faults();
        return faults.map_or_else(
            || invalid("must be hold-markers"),
            |faults| faults.add(rule),
        );
    }
    if rule != hold_rule(rule.transactional_id.clone()) {
        return invalid("hold-markers takes only a transactional id");
    }
    let hold = app.gateway.hold(rule.transactional_id.as_deref());
    hold.map(Fault::from).ok_or(FaultError::TooMany)
}

fn require_enabled(app: &App) -> Result<(), Problem> {
    if app.faults_enabled {
        return Ok(());
    }
    Err(Problem::resource_not_found(
        "fault injection is disabled; start the broker or proxy with --enable-faults",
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
pub(crate) async fn list(State(app): State<App>, uri: Uri) -> ApiResult<FaultList> {
    require_enabled(&app)?;
    Params::read(&uri, &[])?;
    Ok(Json(FaultList {
        source: Source::owner(&*app.gateway),
        faults: active(&app),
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
        (status = 409, body = Problem, content_type = "application/problem+json"),
        (status = 413, body = Problem, content_type = "application/problem+json"),
        (status = 415, body = Problem, content_type = "application/problem+json"),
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
    require_enabled(&app)?;
    Params::read(&uri, &[])?;
    let request = body.content;
    let rule = FaultRule::deserialize(request.rule)
        .map_err(|error| Problem::bad_request(format!("invalid fault: {error}")))?;
    let request_audit = AuditedRequest {
        caller: body.caller,
        action: "fault-add",
        target: rule.transactional_id.clone(),
        reason: validate_reason(request.reason)?,
        ..AuditedRequest::default()
    };
    let fault = inject(&app, rule).map_err(|error| match error {
        FaultError::Invalid(field, reason) => Problem::invalid(field, reason),
        FaultError::TooMany => Problem::conflict(error.to_string()),
    })?;
    let outcome = format!("injected fault {} ({})", fault.id, fault.rule.kind);
    app.audit.record(
        app.gateway.now_ms(),
        request_audit,
        Effect::Changed,
        201,
        &outcome,
    );
    Ok((StatusCode::CREATED, Json(fault)))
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
    PathParams(id): PathParams<u64>,
    parts: Parts,
) -> Result<StatusCode, Problem> {
    require_enabled(&app)?;
    Params::read(&parts.uri, &[])?;
    let found =
        app.gateway.release(id) || app.gateway.faults().is_some_and(|faults| faults.remove(id));
    let (effect, status, outcome) = if found {
        (Effect::Changed, StatusCode::NO_CONTENT, "released")
    } else {
        let outcome = "the fault does not exist";
        (Effect::Unchanged, StatusCode::NOT_FOUND, outcome)
    };
    let request_audit = AuditedRequest {
        caller: audit::caller(&parts),
        action: "fault-release",
        target: Some(id.to_string()),
        ..AuditedRequest::default()
    };
    app.audit.record(
        app.gateway.now_ms(),
        request_audit,
        effect,
        status.as_u16(),
        outcome,
    );
    if found {
        Ok(status)
    } else {
        Err(Problem::resource_not_found(outcome))
    }
}
