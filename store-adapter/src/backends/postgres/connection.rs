//! One PostgreSQL connection, and the mapping of its errors to store errors.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Error, SimpleQueryMessage, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::runtime::Env;
use crate::store::StoreError;

/// The message of an error with its causes.
pub fn error_text(error: &Error) -> String {
    match (error.as_db_error(), error.source().map(ToString::to_string)) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) if cause == "password missing" => {
            "the server needs a password; set PGPASSWORD or password_file".to_owned()
        }
        (None, Some(cause)) if cause.ends_with("UnknownIssuer") => {
            format!("{error}: {cause}; set sslrootcert to a file with the server's CA")
        }
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Maps the error of a statement that is safe to retry, or that the server has rejected.
#[allow(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(super) fn store_error(error: Error) -> StoreError {
    if error.code() == Some(&SqlState::DISK_FULL) {
        return StoreError::Full {
            path: "PostgreSQL".to_owned(),
        };
    }
    StoreError::Unavailable(format!("PostgreSQL: {}", error_text(&error)))
}

/// Maps the error of a commit. The outcome is unknown if the session was terminated, or if a pooler
/// lost it, which the pooler reports with SQLSTATE class 08, "connection exception".
pub(super) fn commit_error(error: Error) -> StoreError {
    let is_rejection = |db_error: &DbError| {
        db_error.parsed_severity() == Some(Severity::Error)
            && !db_error.code().code().starts_with("08")
    };
    if error.as_db_error().is_some_and(is_rejection) {
        return store_error(error);
    }
    tracing::debug!(
        error = error_text(&error),
        "lost the connection to PostgreSQL during a commit"
    );
    StoreError::Uncertain { fenced: false }
}

/// A database session. Dropping it closes the connection, even while a statement runs.
#[derive(Debug)]
pub struct Session {
    client: Client,
    statements: Mutex<BTreeMap<String, Statement>>,
    is_unreplicated: Arc<AtomicBool>,
    _close: DropGuard,
}

impl Session {
    pub(super) async fn connect(
        env: &Env,
        driver: &Config,
        tls: MakeRustlsConnect,
    ) -> Result<Self, Error> {
        let (client, mut connection) = driver.connect(tls).await?;
        let (is_unreplicated, close) = (Arc::<AtomicBool>::default(), CancellationToken::new());
        let (flag, closed) = (Arc::clone(&is_unreplicated), close.clone());
        // A notice is handled before the response that follows it is passed on.
        let drive = async move {
            while let Some(Ok(message)) = poll_fn(|it| connection.poll_message(it)).await {
                if let AsyncMessage::Notice(notice) = message {
                    tracing::debug!(notice = notice.message(), "PostgreSQL sent a warning");
                    // The warning has no code of its own, and its text is translated.
                    if notice.file() == Some("syncrep.c") {
                        flag.store(true, Ordering::SeqCst);
                    }
                }
            }
        };
        let task = async move {
            tokio::select! {
                biased;
                () = drive => {}
                () = closed.cancelled() => {}
            }
        };
        drop(env.runtime.spawn("postgres-connection", Box::pin(task)));
        Ok(Self {
            client,
            statements: Mutex::default(),
            is_unreplicated,
            _close: close.drop_guard(),
        })
    }

    /// Prepares a statement once for the life of the session.
    pub async fn prepare_cached(&self, sql: &str) -> Result<Statement, Error> {
        let cached = self.statements.lock().get(sql).cloned();
        if let Some(statement) = cached {
            return Ok(statement);
        }
        let statement = self.client.prepare(sql).await?;
        self.statements
            .lock()
            .insert(sql.to_owned(), statement.clone());
        Ok(statement)
    }

    /// Whether a condition is true. It prepares no statement, so it works through any pooler.
    pub(super) async fn is_true(&self, condition: &str) -> Result<bool, StoreError> {
        let sql = format!("SELECT {condition}");
        let messages = self.client.simple_query(&sql).await.map_err(store_error)?;
        let is_true = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => row.get(0) == Some("t"),
            _ => false,
        };
        Ok(messages.iter().any(is_true))
    }

    /// Whether a wait for the synchronous standby was canceled since the last call. The server
    /// reports such a commit as a success, with only a warning.
    pub(super) fn take_unreplicated(&self) -> bool {
        let is_unreplicated = self.is_unreplicated.swap(false, Ordering::SeqCst);
        if is_unreplicated {
            tracing::warn!("a wait for PostgreSQL's synchronous standby was canceled; retrying");
        }
        is_unreplicated
    }
}

impl Deref for Session {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl DerefMut for Session {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client
    }
}
