//! The local index, a cache that speeds up journal recovery, implemented on sled with one database,
//! one tree and only small values.
//!
//! sled 0.34 does not survive power loss and panics on corrupt data. After any error or panic, the
//! database is therefore quarantined as `index.bad-<n>` and replaced with an empty one, and
//! recovery scans the journal instead. Only this module accesses the index directory, which is
//! local and not part of the shared data volume. All calls except `open` block and belong in I/O
//! tasks.

use std::fs::{File, TryLockError};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::local_index::{IndexChange, IndexError, IndexStore};
use super::sled_chunks;
use crate::backends::guard::try_drop;
use crate::runtime::{BoxFuture, Env};

/// How long to wait for an exiting process to release its lock.
const LOCK_WAIT: Duration = Duration::from_secs(5);
const LOCK_PAUSE: Duration = Duration::from_millis(50);
/// Size of sled's page cache.
const CACHE_BYTES: u64 = 16 << 20;
/// Maximum number of `index.bad-<n>` directories. At the limit, the last one is replaced.
const QUARANTINED_MAX: u32 = 8;

/// Why the database failed to open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OpenError {
    /// Another process has locked it.
    Busy,
    /// Even a new, empty database failed to open.
    Broken,
}

/// An index in a local directory.
#[derive(Debug)]
pub struct SledIndex {
    /// Serializes `open`: journals open concurrently, and only the first may take the lock file.
    open_lock: tokio::sync::Mutex<()>,
    env: Env,
    dir: PathBuf,
    state: Mutex<Option<OpenIndex>>,
}

/// The state of an open index.
#[derive(Debug)]
struct OpenIndex {
    /// `None` if even an empty database failed to open.
    db: Option<sled::Db>,
    /// Holds the lock of the directory.
    _lock: File,
}

impl Drop for OpenIndex {
    fn drop(&mut self) {
        close(self.db.take());
    }
}

/// Closes a database. sled writes on close and panics if that fails, so the panic is caught.
fn close(db: Option<sled::Db>) {
    if !try_drop(db) {
        tracing::warn!(
            "failed to write the index on close; if it is corrupt, recovery will replay the journal"
        );
    }
}

impl SledIndex {
    /// An index in `dir`. [`IndexStore::open`] creates the directory if needed and opens the
    /// database when the first journal opens.
    pub fn new(env: Env, dir: impl Into<PathBuf>) -> Self {
        Self {
            open_lock: tokio::sync::Mutex::default(),
            env,
            dir: dir.into(),
            state: Mutex::new(None),
        }
    }

    /// Opens the database unless it is already open, waiting up to [`LOCK_WAIT`] for its locks. A
    /// database that sled cannot open is quarantined.
    async fn open_once(&self) -> Result<(), IndexError> {
        let _one_at_a_time = self.open_lock.lock().await;
        if self.state.lock().is_some() {
            return Ok(());
        }
        let deadline = self.env.clock.monotonic() + LOCK_WAIT;
        let lock = lock(&self.env, &self.dir, deadline).await?;
        let mut opened = open_on_thread(&self.env, &self.dir).await;
        // An exiting process may release `index.lock` before sled's own lock.
        while matches!(opened, Err(OpenError::Busy)) && self.env.clock.monotonic() < deadline {
            self.env.clock.sleep(LOCK_PAUSE).await;
            opened = open_on_thread(&self.env, &self.dir).await;
        }
        if matches!(opened, Err(OpenError::Busy)) {
            return Err(locked_error(&self.dir));
        }
        *self.state.lock() = Some(OpenIndex {
            db: opened.ok(),
            _lock: lock,
        });
        Ok(())
    }

    /// Runs `call`. After an error or panic, quarantines the database and opens an empty one.
    fn call_or_reset<T>(
        &self,
        call: impl FnOnce(&sled::Db) -> Result<T, sled::Error>,
    ) -> Result<T, IndexError> {
        let mut state = self.state.lock();
        let current_db = state.as_mut().map(|state| &mut state.db);
        let Some(current_db) = current_db else {
            return Err(IndexError("the database is not open".to_owned()));
        };
        let Some(db) = current_db.as_ref() else {
            return Err(IndexError("failed to open the database".to_owned()));
        };
        let error = match catch_unwind(AssertUnwindSafe(|| call(db))) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "sled panicked".to_owned(),
        };
        close(current_db.take());
        quarantine(&self.dir, &error);
        *current_db = open_or_quarantine(&self.dir).ok();
        Err(IndexError(error))
    }
}

impl IndexStore for SledIndex {
    fn open(&self) -> BoxFuture<'_, Result<(), IndexError>> {
        Box::pin(self.open_once())
    }

    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, IndexError> {
        self.call_or_reset(|db| sled_chunks::scan(db, prefix))
    }

    fn apply(&self, changes: &[IndexChange]) -> Result<(), IndexError> {
        self.call_or_reset(|db| sled_chunks::apply(db, changes))
    }
}

fn locked_error(dir: &Path) -> IndexError {
    IndexError(format!("{}: in use by another process", dir.display()))
}

/// Opens the database on its own thread, because that may block for a long time or panic.
async fn open_on_thread(env: &Env, dir: &Path) -> Result<sled::Db, OpenError> {
    let (reply, outcome) = oneshot::channel();
    let path = dir.to_owned();
    let task = Box::pin(async move {
        if reply.send(open_or_quarantine(&path)).is_err() {
            tracing::debug!("opened index dropped; the caller is gone");
        }
    });
    env.runtime.spawn_io("index-open", task).await;
    outcome.await.unwrap_or(Err(OpenError::Broken))
}

async fn lock(env: &Env, dir: &Path, deadline: Duration) -> Result<File, IndexError> {
    let failed = |error| IndexError(format!("{}: {error}", dir.display()));
    std::fs::create_dir_all(dir).map_err(failed)?;
    let path = dir.join("index.lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path);
    let file = file.map_err(failed)?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => {
                return Err(IndexError(format!(
                    "failed to lock {}: {error}; set --index-dir to a directory on a local disk",
                    dir.display()
                )));
            }
            Err(TryLockError::WouldBlock) if env.clock.monotonic() >= deadline => {
                return Err(locked_error(dir));
            }
            Err(TryLockError::WouldBlock) => env.clock.sleep(LOCK_PAUSE).await,
        }
    }
}

/// Opens the database. If that fails, quarantines it and retries once with an empty one.
fn open_or_quarantine(dir: &Path) -> Result<sled::Db, OpenError> {
    for _ in 0..2 {
        let path = dir.join("index");
        let config = sled::Config::new().path(path).cache_capacity(CACHE_BYTES);
        // Each change is flushed. Sled's own flusher would sync twice a second while idle.
        let config = config.flush_every_ms(None);
        let error = match catch_unwind(AssertUnwindSafe(|| config.open())) {
            Ok(Ok(db)) => return Ok(db),
            Ok(Err(sled::Error::Io(error))) if is_busy(&error) => return Err(OpenError::Busy),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "sled panicked".to_owned(),
        };
        quarantine(dir, &error);
    }
    Err(OpenError::Broken)
}

/// Whether sled's own lock is held. sled may report this only in the error message.
fn is_busy(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::WouldBlock || error.to_string().contains("WouldBlock")
}

#[allow(
    clippy::disallowed_methods,
    reason = "the index is not part of the volume"
)]
fn quarantine(dir: &Path, reason: &str) {
    let name = |n: u32| dir.join(format!("index.bad-{n}"));
    let free = (1..QUARANTINED_MAX).find(|n| !name(*n).exists());
    let target = name(free.unwrap_or(QUARANTINED_MAX));
    let moved = if free.is_none() && target.exists() {
        std::fs::remove_dir_all(&target)
    } else {
        Ok(())
    };
    let moved = moved.and_then(|()| std::fs::rename(dir.join("index"), &target));
    // The field cannot be named `target`, which every JSON log line already has.
    let aside = target.display();
    match moved {
        Ok(()) => tracing::error!(
            why = reason,
            %aside,
            "moved the unusable index aside; it will be rebuilt from the journal"
        ),
        Err(error) => tracing::error!(
            why = reason,
            %aside,
            %error,
            "failed to move the unusable index aside"
        ),
    }
}
