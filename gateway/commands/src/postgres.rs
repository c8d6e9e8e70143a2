//! The errors of PostgreSQL as failures of a command.

use store_adapter::postgres::error_text;
use tokio_postgres::Error;

use crate::output::Failure;

/// SQLSTATE prefixes: lost connections, conflicts, exhausted resources, shutdowns, I/O errors, lock
/// and idle timeouts, and a server that has become read-only.
const TRANSIENT: [&str; 8] = ["08", "40", "53", "57", "58", "55P03", "25P03", "25006"];

pub fn has_state(error: &Error, prefixes: &[&str]) -> bool {
    (error.code()).is_some_and(|state| prefixes.iter().any(|it| state.code().starts_with(it)))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let detail = error.as_db_error().and_then(|it| it.detail());
        let detail =
            detail.map_or_else(String::new, |it| format!(" ({})", it.trim_end_matches('.')));
        let text = format!("PostgreSQL: {}{detail}", error_text(&error));
        if error.code().is_none() || has_state(&error, &TRANSIENT) {
            Self::Unreachable(text)
        } else {
            Self::Rejected(text)
        }
    }
}
