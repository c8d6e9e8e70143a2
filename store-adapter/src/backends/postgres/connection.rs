//! Pooled connections, and what their errors mean.

use std::error::Error as _;

use deadpool_postgres::{Manager, Object, Pool, PoolError};
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::PostgresConfig;
use crate::store::StoreError;

/// The message of an error with its causes.
fn text(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) if cause.to_string() == "password missing" => {
            "the server needs a password; set PGPASSWORD or password_file".to_owned()
        }
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// The error of a statement that can be repeated, or that the server has rejected.
#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(super) fn failed(error: Error) -> StoreError {
    if error.code() == Some(&SqlState::DISK_FULL) {
        return StoreError::Full {
            path: "PostgreSQL".to_owned(),
        };
    }
    StoreError::Unavailable(format!("PostgreSQL: {}", text(&error)))
}

/// The error of a commit. A session that is terminated may have committed first.
pub(super) fn failed_commit(error: Error) -> StoreError {
    if error.as_db_error().and_then(DbError::parsed_severity) == Some(Severity::Error) {
        return failed(error);
    }
    tracing::debug!(
        error = text(&error),
        "lost the connection to PostgreSQL during a commit"
    );
    StoreError::Uncertain { fenced: false }
}

#[derive(Debug)]
pub(super) struct Connections(Pool);

/// Closes its connection when it is dropped: a statement may still be running on it.
struct Busy(Option<Object>);

impl Drop for Busy {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

impl Connections {
    /// They are opened when they are needed.
    pub(super) fn new(config: &PostgresConfig, max: usize) -> Result<Self, StoreError> {
        let tls = MakeRustlsConnect::new(config.tls.clone());
        let pool = Pool::builder(Manager::new(config.driver.clone(), tls)).max_size(max);
        let pool = pool
            .build()
            .map_err(|it| StoreError::Offline(it.to_string()))?;
        Ok(Self(pool))
    }

    /// The connection returns to the pool only if `work` succeeds.
    pub(super) async fn with<T>(
        &self,
        work: impl AsyncFnOnce(&mut Object) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let client = self.0.get().await.map_err(|error| match error {
            PoolError::Backend(error) => failed(error),
            error => StoreError::Unavailable(error.to_string()),
        })?;
        let mut busy = Busy(None);
        let outcome = work(busy.0.insert(client)).await?;
        drop(busy.0.take());
        Ok(outcome)
    }
}
