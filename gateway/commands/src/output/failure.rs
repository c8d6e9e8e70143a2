//! Why a command failed, and what follows from that: its exit code, and whether to retry.

use gateway_client::error::{self, ClientError};
use gateway_client::is_retriable;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// SQLSTATE prefixes: lost connections, conflicts, exhausted resources, shutdowns, I/O errors,
/// lock, idle and transaction timeouts, and a server that has become read-only.
const TRANSIENT_STATES: [&str; 9] = [
    "08", "40", "53", "57", "58", "55P03", "25P03", "25P04", "25006",
];

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The broker responded with an error code.
    #[error("{text}")]
    Kafka { error: ResponseError, text: String },
    /// PostgreSQL responded with this SQLSTATE.
    #[error("{text}")]
    Sql { state: String, text: String },
    /// A request was rejected without an error code, or a check found a problem.
    #[error("{0}")]
    Rejected(String),
    /// Findings in a store or a record. They may span lines.
    #[error("{0}")]
    Report(String),
    /// An argument or the configuration is invalid.
    #[error("{0}")]
    Usage(String),
    /// The connection failed or was lost.
    #[error("{0}")]
    Unreachable(String),
    /// A request timed out.
    #[error("{0}")]
    TimedOut(String),
    /// A check could neither pass nor fail.
    #[error("{0}")]
    Inconclusive(String),
    /// The command failed, but has output to print.
    #[error("{reason}")]
    WithOutput {
        /// The output.
        output: String,
        /// What went wrong.
        reason: Box<Failure>,
    },
}

impl Failure {
    /// Attaches output to print despite this failure.
    pub fn with_output(self, output: String) -> Self {
        Self::WithOutput {
            output,
            reason: Box::new(self),
        }
    }

    /// Whether this is a connection failure or timeout, which would affect other requests too.
    pub fn is_connection_error(&self) -> bool {
        match self {
            Self::Sql { state, .. } => TRANSIENT_STATES.iter().any(|it| state.starts_with(it)),
            other => matches!(other, Self::Unreachable(_) | Self::TimedOut(_)),
        }
    }

    /// Whether a retry may succeed without a change to the command or the topics.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Kafka { error, .. } => is_retriable(error.code()),
            Self::Inconclusive(_) => true,
            other => other.is_connection_error(),
        }
    }

    /// Whether the broker responded with this error.
    pub fn is(&self, wanted: ResponseError) -> bool {
        matches!(self, Self::Kafka { error, .. } if *error == wanted)
    }

    /// The same failure, with its error code, in other words.
    pub fn with_text(&self, text: String) -> Self {
        match self {
            &Self::Kafka { error, .. } => Self::Kafka { error, text },
            Self::Sql { state, .. } => Self::Sql {
                state: state.clone(),
                text,
            },
            Self::Usage(_) => Self::Usage(text),
            Self::Unreachable(_) => Self::Unreachable(text),
            Self::Inconclusive(_) => Self::Inconclusive(text),
            Self::TimedOut(_) => Self::TimedOut(text),
            Self::Rejected(_) | Self::Report(_) | Self::WithOutput { .. } => Self::Rejected(text),
        }
    }

    pub(super) fn code(&self) -> u8 {
        match self {
            Self::WithOutput { reason, .. } => reason.code(),
            Self::Sql { .. } if self.is_connection_error() => 3,
            Self::Kafka { .. } | Self::Sql { .. } | Self::Rejected(_) | Self::Report(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable(_) => 3,
            Self::TimedOut(_) | Self::Inconclusive(_) => 4,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Kafka { error, text } => Self::Kafka { error, text },
            ClientError::Rejected(reason) | ClientError::NotFound(reason) => Self::Rejected(reason),
            ClientError::Usage(reason) => Self::Usage(reason),
            ClientError::Unreachable(reason) => Self::Unreachable(reason),
            ClientError::TimedOut(reason) => Self::TimedOut(reason),
        }
    }
}

impl From<gateway_schemas::Error> for Failure {
    fn from(error: gateway_schemas::Error) -> Self {
        match error {
            gateway_schemas::Error::Unavailable(_) => Self::Unreachable(error.to_string()),
            _ => Self::Rejected(error.to_string()),
        }
    }
}

/// Converts a Kafka error code to a failure. `context` describes the request.
pub fn check(code: i16, context: impl FnOnce() -> String) -> Result<(), Failure> {
    Ok(error::check(code, context)?)
}

/// Like [`check`], but includes the broker's error message.
pub fn check_with_message(
    code: i16,
    message: Option<&StrBytes>,
    context: impl FnOnce() -> String,
) -> Result<(), Failure> {
    Ok(error::check_with_message(code, message, context)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_are_printed_by_name() {
        assert_eq!(check(0, String::new), Ok(()));
        let failure = check(25, || "group g".to_owned()).unwrap_err();
        assert_eq!(failure.to_string(), "group g: UNKNOWN_MEMBER_ID (25)");
        let unknown = check(9999, || "group g".to_owned()).unwrap_err();
        assert_eq!(unknown.to_string(), "group g: UNKNOWN (9999)");
    }

    #[test]
    fn a_permanent_error_that_quotes_a_retriable_one_is_not_retried() {
        let retriable = check(16, || "group g".to_owned()).unwrap_err();
        let quote = StrBytes::from_string(retriable.to_string());
        for permanent in [
            check(30, || retriable.to_string()).unwrap_err(),
            check_with_message(30, Some(&quote), String::new).unwrap_err(),
            Failure::Rejected(retriable.to_string()),
        ] {
            assert!(!permanent.is_transient(), "{permanent}");
            assert!(!permanent.is(ResponseError::NotCoordinator), "{permanent}");
        }
        let reworded = retriable.with_text("other words".to_owned());
        assert!(reworded.is_transient() && reworded.is(ResponseError::NotCoordinator));
    }

    #[test]
    fn the_sqlstate_decides_the_retry_and_the_exit_code() {
        for (state, is_transient, code) in [("57P01", true, 3), ("23505", false, 1)] {
            let failure = Failure::Sql {
                state: state.to_owned(),
                text: "key: NOT_COORDINATOR (16)".to_owned(),
            };
            assert_eq!(
                (failure.is_transient(), failure.code()),
                (is_transient, code)
            );
        }
    }
}
