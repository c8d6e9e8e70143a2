//! The errors of the client, and the messages for Kafka's error codes.

use gateway_formats::error_name;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The broker responded with an error code.
    #[error("{text}")]
    Kafka { error: ResponseError, text: String },
    /// The request was rejected without an error code, or its response cannot be used.
    #[error("{0}")]
    Rejected(String),
    /// The broker does not have the API, or the admin API does not have the path.
    #[error("{0}")]
    NotFound(String),
    /// The caller's input is invalid.
    #[error("{0}")]
    Usage(String),
    /// The connection failed or was lost.
    #[error("{0}")]
    Unreachable(String),
    /// The request timed out.
    #[error("{0}")]
    TimedOut(String),
}

impl ClientError {
    /// Whether this is a connection failure or timeout, which would affect other requests too.
    pub fn is_connection_error(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::TimedOut(_))
    }

    /// Whether the broker responded with this error.
    pub fn is(&self, wanted: ResponseError) -> bool {
        matches!(self, Self::Kafka { error, .. } if *error == wanted)
    }

    /// Whether this client can never get a response: the API or an ACL is missing.
    pub fn is_withheld(&self) -> bool {
        matches!(self, Self::NotFound(_))
            || self.is(ResponseError::UnsupportedVersion)
            || self.is_unauthorized()
    }

    /// Whether an ACL is missing.
    pub fn is_unauthorized(&self) -> bool {
        let errors = [
            ResponseError::TopicAuthorizationFailed,
            ResponseError::GroupAuthorizationFailed,
            ResponseError::ClusterAuthorizationFailed,
            ResponseError::TransactionalIdAuthorizationFailed,
        ];
        errors.into_iter().any(|it| self.is(it))
    }
}

/// Converts a Kafka error code to an error. `context` describes the request.
pub fn check(code: i16, context: impl FnOnce() -> String) -> Result<(), ClientError> {
    check_with_message(code, None, context)
}

/// Like [`check`], but includes the broker's error message.
pub fn check_with_message(
    code: i16,
    message: Option<&StrBytes>,
    context: impl FnOnce() -> String,
) -> Result<(), ClientError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error) => Err(describe(error, message, &context())),
    }
}

fn describe(error: ResponseError, message: Option<&StrBytes>, context: &str) -> ClientError {
    let message = message.map(StrBytes::as_str).unwrap_or_default();
    let detail = match error {
        // A single word only repeats the error code.
        _ if message.contains(' ') => &format!(": {message}"),
        ResponseError::UnknownTopicOrPartition => "; see `fencepost topic list`",
        ResponseError::TransactionalIdNotFound => "; see `fencepost txn list`",
        ResponseError::InvalidTopicException => {
            "; a name has 1 to 249 letters, digits, '.', '_' or '-'"
        }
        _ => "",
    };
    let code = error.code();
    let text = format!("{context}: {} ({code}){detail}", error_name::name(code));
    ClientError::Kafka { error, text }
}
