//! The errors of PostgreSQL as failures of a command.

use store_adapter::postgres::error_text;
use tokio_postgres::Error;

use crate::output::Failure;

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let detail = error.as_db_error().and_then(|it| it.detail());
        let detail =
            detail.map_or_else(String::new, |it| format!(" ({})", it.trim_end_matches('.')));
        let text = format!("PostgreSQL: {}{detail}", error_text(&error));
        match error.code() {
            Some(state) => Self::Sql {
                state: state.code().to_owned(),
                text,
            },
            None => Self::Unreachable(text),
        }
    }
}
