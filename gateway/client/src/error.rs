//! The errors of the client, and the messages for Kafka's error codes.

use gateway_formats::error_name;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The broker rejected the request, or its response cannot be used.
    #[error("{0}")]
    Rejected(String),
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

    /// Whether [`check`] created this error from `error`.
    pub fn is(&self, error: ResponseError) -> bool {
        let (name, code) = (error_name::name(error.code()), error.code());
        matches!(self, Self::Rejected(text) if text.contains(&format!(": {name} ({code})")))
    }
}

/// Converts a Kafka error code to an error. `context` describes the request.
pub fn check(code: i16, context: impl FnOnce() -> String) -> Result<(), ClientError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error) => {
            let name = error_name::name(code);
            let advice = match error {
                ResponseError::UnknownTopicOrPartition => "; see `fencepost topic list`",
                ResponseError::TransactionalIdNotFound => "; see `fencepost txn list`",
                ResponseError::InvalidTopicException => {
                    "; a name has 1 to 249 letters, digits, '.', '_' or '-'"
                }
                _ => "",
            };
            Err(ClientError::Rejected(format!(
                "{}: {name} ({code}){advice}",
                context()
            )))
        }
    }
}

/// Like [`check`], but includes the broker's error message.
pub fn check_with_message(
    code: i16,
    message: Option<&StrBytes>,
    context: impl FnOnce() -> String,
) -> Result<(), ClientError> {
    let detail = message.map(StrBytes::as_str).unwrap_or_default();
    check(code, context).map_err(|error| match error {
        // The broker's message replaces the generic advice, unless it is a single word, which only
        // repeats the error code.
        ClientError::Rejected(text) if detail.contains(' ') => {
            let end = format!("({code})");
            let head = text.rsplit_once(&end).map_or(&*text, |(head, _)| head);
            ClientError::Rejected(format!("{head}{end}: {detail}"))
        }
        other => other,
    })
}
