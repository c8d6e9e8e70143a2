//! Error responses, all in the problem details format (RFC 9457).

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use coordinator::machine::group::GroupError;
use coordinator::machine::txn::TxnError;
use serde::Serialize;
use utoipa::ToSchema;

use crate::checks::{Check, Policy};

/// An error response, in the problem details format of RFC 9457.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// Problem type: a path on this port that explains it.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    kind: Box<str>,
    /// HTTP status code.
    status: u16,
    /// Short name of the problem type.
    #[schema(value_type = String)]
    title: &'static str,
    /// Explanation of this particular error.
    detail: String,
    /// The error code that a Kafka client would receive.
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_error_code: Option<i16>,
    /// Name of the Kafka error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_error_name: Option<String>,
    /// True if the same request may succeed later.
    #[serde(skip_serializing_if = "Option::is_none")]
    retriable: Option<bool>,
    /// The rejected parameters or body fields.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<InvalidParam>)]
    invalid_params: Box<[InvalidParam]>,
    /// The checks of an action, if they stopped it.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<Check>)]
    checks: Box<[Check]>,
    #[serde(skip)]
    also: ExtraHeader,
}

/// The title and explanation of every problem type.
const KINDS: [(&str, &str); 16] = [
    (
        "Bad request",
        "The request is malformed and had no effect. The detail field describes the error.",
    ),
    (
        "Body too large",
        "The request body exceeds 64 KiB. The request had no effect.",
    ),
    (
        "Conflict",
        "The current state forbids the request. For example, no transaction is open to abort.",
    ),
    (
        "Damaged",
        "A file in the data directory is corrupt and must be repaired. See /readyz?verbose.",
    ),
    (
        "Forbidden",
        "Without --admin-token-file, the Host header must be localhost or a loopback address. A \
         browser can send an action only from a page of the console. A read-only token \
         cannot send one. If the broker has an authorizer, an action needs a token. fencepost \
         console needs --allow-actions, and the permission of its cluster.",
    ),
    (
        "Internal error",
        "The broker hit an unexpected error. See the broker log for details.",
    ),
    (
        "Invalid parameter",
        "A parameter or body field is unknown or has an invalid value. See invalidParams.",
    ),
    (
        "Method not allowed",
        "The path does not support this HTTP method. See /openapi.json.",
    ),
    (
        "Not available now",
        "The broker is temporarily unable to respond, for example while loading. Retry later.",
    ),
    (
        "Not found",
        "The path, transactional id, topic, partition, group or fault does not exist.",
    ),
    (
        "Not live",
        "The broker is not making progress and should be restarted.",
    ),
    (
        "Not ready",
        "The broker cannot serve clients. See /readyz?verbose.",
    ),
    (
        "Not supported",
        "This kind of cluster does not have the requested information or action.",
    ),
    (
        "Precondition failed",
        "The transaction has changed since you read it. Read it again before retrying.",
    ),
    (
        "Unauthorized",
        "Send the token from --admin-token-file as Authorization: Bearer TOKEN.",
    ),
    (
        "Unsupported media type",
        "A POST request must have the header Content-Type: application/json.",
    ),
];

/// The last path segment of a problem type's URL.
fn slug(title: &str) -> String {
    title.to_ascii_lowercase().replace(' ', "-")
}

/// The explanation of a problem type.
pub(crate) fn describe(kind: &str) -> Result<String, Problem> {
    let found = KINDS.iter().find(|(title, _)| slug(title) == kind);
    let (title, text) = found.ok_or_else(|| Problem::resource_not_found("unknown problem type"))?;
    Ok(format!("{title}\n\n{text}\n"))
}

/// An extra header of the error response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExtraHeader {
    None,
    Authenticate,
    RetryAfter,
}

/// A rejected parameter or body field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct InvalidParam {
    /// Name of the parameter or field.
    name: String,
    /// Why it was rejected.
    reason: String,
}

impl Problem {
    fn new(status: StatusCode, title: &'static str, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("/problems/{}", slug(title)).into(),
            status: status.as_u16(),
            title,
            detail: detail.into(),
            kafka_error_code: None,
            kafka_error_name: None,
            retriable: None,
            invalid_params: Box::default(),
            checks: Box::default(),
            also: ExtraHeader::None,
        }
    }

    /// 404: the path is unknown.
    pub fn not_found() -> Self {
        let detail = "unknown path; try /, /api/v1/..., /openapi.json, /livez, /readyz or /metrics";
        Self::resource_not_found(detail)
    }

    /// 404: the resource does not exist.
    pub fn resource_not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", detail)
    }

    /// 405: the path does not support the method.
    pub fn method_not_allowed() -> Self {
        let detail = "this path does not support the HTTP method; see /openapi.json";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "Method not allowed", detail)
    }

    /// 400: the request is malformed.
    pub fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Bad request", detail)
    }

    /// 400: a parameter has an invalid value.
    pub fn invalid(name: &str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        let detail = format!("{name}: {reason}");
        let mut problem = Self::new(StatusCode::BAD_REQUEST, "Invalid parameter", detail);
        problem.invalid_params = Box::new([InvalidParam {
            name: name.to_owned(),
            reason,
        }]);
        problem
    }

    /// 401: the token is missing or invalid.
    pub fn unauthorized() -> Self {
        let detail = "missing or invalid token; send the token from --admin-token-file as \
                      Authorization: Bearer TOKEN";
        Self::unauthorized_because(detail)
    }

    pub(crate) fn unauthorized_because(detail: impl Into<String>) -> Self {
        let mut problem = Self::new(StatusCode::UNAUTHORIZED, "Unauthorized", detail);
        problem.also = ExtraHeader::Authenticate;
        problem
    }

    /// 403: the caller or origin may not make this request.
    pub fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Forbidden", detail)
    }

    /// 413: the body exceeds the size limit.
    pub fn too_large() -> Self {
        let detail = "the request body exceeds 64 KiB";
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "Body too large", detail)
    }

    /// 415: the body is not declared as JSON.
    pub fn unsupported_media() -> Self {
        let detail = "a POST request requires Content-Type: application/json, even without a body";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        Self::new(status, "Unsupported media type", detail)
    }

    /// 409: the request conflicts with the current state.
    pub fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "Conflict", detail)
    }

    /// Fails if a check stops an action: with 503 if a retry may help, and otherwise with 409.
    pub(crate) fn enforce(checks: &[Check], policy: &Policy) -> Result<(), Self> {
        let mut obstacles = checks.iter().filter(|it| policy.stops(it));
        let Some(first) = obstacles.clone().min_by_key(|it| it.unreachable) else {
            return Ok(());
        };
        let advice = first.overridden_by.as_ref();
        let advice = advice.map(|it| format!("; {it}=true overrides this"));
        let detail = format!("{first}{}", advice.unwrap_or_default());
        let mut problem = if obstacles.all(|it| it.unreachable) {
            Self::retry_later(detail)
        } else {
            Self::conflict(detail)
        };
        problem.checks = checks.into();
        Err(problem)
    }

    /// 412: the resource has changed since the caller read it.
    pub fn precondition_failed(detail: impl Into<String>) -> Self {
        let status = StatusCode::PRECONDITION_FAILED;
        Self::new(status, "Precondition failed", detail)
    }

    /// 503: the broker cannot serve the request now.
    pub fn unavailable(title: &'static str, detail: String) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, title, detail)
    }

    /// 503, marked as retriable.
    pub fn retry_later(detail: impl Into<String>) -> Self {
        let mut problem = Self::unavailable("Not available now", detail.into());
        problem.retriable = Some(true);
        problem.also = ExtraHeader::RetryAfter;
        problem
    }

    /// 501: this kind of cluster cannot serve the request.
    pub(crate) fn unsupported(detail: &str) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, "Not supported", detail)
    }

    /// 500: an internal error.
    pub fn internal(detail: String) -> Self {
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        Self::new(status, "Internal error", detail)
    }

    /// Converts a transaction coordinator's error. `detail` explains it for this request.
    pub fn transaction(error: TxnError, code: KafkaCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        let mut problem = match error {
            TxnError::InvalidRequest | TxnError::TooLarge | TxnError::InvalidTransactionTimeout => {
                Self::bad_request(detail)
            }
            TxnError::InvalidProducerIdMapping
            | TxnError::ProducerFenced
            | TxnError::InvalidProducerEpoch => Self::precondition_failed(detail),
            TxnError::ConcurrentTransactions
            | TxnError::InvalidTxnState
            | TxnError::UnknownServerError => Self::conflict(detail),
            TxnError::CoordinatorLoading
            | TxnError::CoordinatorNotAvailable
            | TxnError::NotCoordinator => Self::retry_later(detail),
        };
        problem.kafka_error_code = Some(code.code);
        problem.kafka_error_name = Some(code.name);
        problem.retriable = Some(code.retriable);
        problem
    }

    /// Converts a group coordinator's error.
    pub fn group(error: GroupError) -> Self {
        match error {
            GroupError::CoordinatorLoading
            | GroupError::CoordinatorNotAvailable
            | GroupError::NotCoordinator => Self::retry_later(error.to_string()),
            error => Self::bad_request(error.to_string()),
        }
    }

    /// Whether a check stopped the action, so that nothing has changed.
    pub(crate) fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// The HTTP status.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// The explanation of this particular error.
    pub fn detail(&self) -> &str {
        &self.detail
    }
}

impl From<NoPartition> for Problem {
    fn from(reason: NoPartition) -> Self {
        match reason {
            NoPartition::UnknownTopic => Self::resource_not_found("the topic does not exist"),
            NoPartition::UnknownPartition => {
                Self::resource_not_found("the partition does not exist")
            }
            NoPartition::Damaged => Self::unavailable(
                "Damaged",
                "the topic's files are corrupt; see /readyz?verbose".to_owned(),
            ),
            NoPartition::Unavailable(detail) => Self::retry_later(detail),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status);
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let content_type = [(CONTENT_TYPE, "application/problem+json")];
        let header = match self.also {
            ExtraHeader::None => None,
            ExtraHeader::Authenticate => Some([(WWW_AUTHENTICATE, "Bearer")]),
            ExtraHeader::RetryAfter => Some([(RETRY_AFTER, "1")]),
        };
        match header {
            Some(header) => (status, content_type, header, Json(self)).into_response(),
            None => (status, content_type, Json(self)).into_response(),
        }
    }
}

/// A Kafka error code with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaCode {
    /// The number.
    pub code: i16,
    /// Its name in Kafka's table.
    pub name: String,
    /// Whether a client may retry.
    pub retriable: bool,
}

/// Why a partition cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoPartition {
    /// The topic does not exist, or its name is invalid.
    UnknownTopic,
    /// The topic has no partition of that number.
    UnknownPartition,
    /// The topic's files are corrupt.
    Damaged,
    /// Its storage is unavailable, for this reason.
    Unavailable(String),
}

/// The result of an API handler.
pub(crate) type ApiResult<T> = Result<Json<T>, Problem>;
