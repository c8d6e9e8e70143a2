//! The extractor for the JSON body and client address of a request that changes state.

use axum::body::{Bytes, to_bytes};
use axum::extract::{FromRequest, Request};
use axum::http::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;

use crate::audit;
use crate::problem::Problem;

/// Maximum body size in bytes.
pub(crate) const BODY_MAX: usize = 64 << 10;
/// Maximum length of an audit reason in bytes.
pub(crate) const REASON_MAX: usize = 1024;

/// A JSON body and its sender. An empty body is read as `{}`.
///
/// Content-Type must be JSON, which forces a CORS preflight for a cross-site request.
#[derive(Debug)]
pub(crate) struct Body<T> {
    pub(crate) content: T,
    pub(crate) caller: audit::Actor,
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        let content_type = parts.headers.get(CONTENT_TYPE);
        let content_type = content_type
            .and_then(|value| value.to_str().ok())
            .unwrap_or("");
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/json") {
            return Err(Problem::unsupported_media());
        }
        let bytes: Bytes = to_bytes(body, BODY_MAX)
            .await
            .map_err(|_| Problem::too_large())?;
        // Windows editors and shells start a file with a byte order mark.
        let text = match &bytes[..] {
            [] => b"{}",
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..] => {
                let reason = "the request body is UTF-16; send it as UTF-8";
                return Err(Problem::bad_request(reason.to_owned()));
            }
            [0xef, 0xbb, 0xbf, text @ ..] | text => text,
        };
        let content = serde_json::from_slice(text);
        let content = content
            .map_err(|error| Problem::bad_request(format!("invalid request body: {error}")))?;
        Ok(Self {
            content,
            caller: audit::caller(&parts),
        })
    }
}

/// Validates a reason for the audit log. A blank one counts as absent.
pub(crate) fn validate_reason(text: Option<String>) -> Result<Option<String>, Problem> {
    let text = text.filter(|reason| !reason.trim().is_empty());
    if text
        .as_ref()
        .is_some_and(|reason| reason.len() > REASON_MAX)
    {
        let message = format!("must be at most {REASON_MAX} bytes");
        return Err(Problem::invalid("reason", message));
    }
    Ok(text)
}
