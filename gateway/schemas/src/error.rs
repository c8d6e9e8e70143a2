//! Why a record could not be converted.

use std::fmt::Display;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The record or its schema is invalid, or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    #[error("the schema registry has no {0}")]
    NotFound(String),
    /// A retry may succeed.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
    /// The URL or the credentials are wrong.
    #[error("the schema registry rejected the request: {0}")]
    Rejected(String),
}

impl Error {
    /// Whether the registry failed, so that nothing is known about the record.
    pub fn is_registry_failure(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Rejected(_))
    }
}

/// A fault in a value or schema.
#[derive(Debug, Clone)]
pub(crate) struct Invalid {
    reason: String,
    /// The names of the fields around it, from the innermost.
    pub(crate) path: Vec<String>,
}

pub(crate) type Result<T = (), E = Invalid> = std::result::Result<T, E>;

impl<T: Display> From<T> for Invalid {
    fn from(reason: T) -> Self {
        Self {
            reason: shorten(&reason.to_string()),
            path: Vec::new(),
        }
    }
}

impl Invalid {
    pub(crate) fn within(mut self, field: &str) -> Self {
        self.path.push(shorten(field));
        self
    }

    pub(crate) fn about(mut self, subject: impl Display) -> Error {
        self.path.reverse();
        Error::Invalid(match shorten(&self.path.join(".")).as_str() {
            "" => format!("{subject}: {}", self.reason),
            path => format!("{subject}: field {path}: {}", self.reason),
        })
    }
}

/// One short line, because a reason may quote a record or a schema.
pub(crate) fn shorten(text: &str) -> String {
    text.chars()
        .filter(|it| !it.is_control())
        .take(200)
        .collect()
}

pub(crate) fn ensure(condition: bool, reason: impl Display) -> Result {
    if condition {
        Ok(())
    } else {
        Err(reason.into())
    }
}
