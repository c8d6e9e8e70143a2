//! Wraps all of the kv store's calls to sled, which panics on some errors, so that a panic becomes
//! a [`StoreError`]. The calls block, so only I/O tasks may make them.

use std::fmt;
use std::ops::RangeBounds;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::keys::{self, BatchMeta};
use super::state::BatchLookup;
use crate::backends::guard::try_drop;
use crate::store::StoreError;

/// The size of a sled segment. It is part of the format: if a power cut has emptied a database's
/// configuration file, sled uses the size that the caller passes.
const SEGMENT_BYTES: usize = 16 << 20;
/// Interval of sled's background flush, which also reclaims segments.
const FLUSH_INTERVAL_MS: u64 = 200;

/// Inserts and removals that are applied to the tree atomically.
#[derive(Debug, Default)]
pub(super) struct Changes {
    batch: sled::Batch,
    len: usize,
}

impl Changes {
    /// Sets a key.
    pub(super) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.batch.insert(key, value);
        self.len += 1;
    }

    /// Removes a key.
    pub(super) fn remove(&mut self, key: Vec<u8>) {
        self.batch.remove(key);
        self.len += 1;
    }

    /// The number of inserts and removals.
    pub(super) fn len(&self) -> usize {
        self.len
    }
}

/// Why a database failed to open.
#[derive(Debug)]
pub(super) enum OpenError {
    /// Another process still holds its lock.
    Busy,
    /// Any other failure; not retried.
    Failed(StoreError),
}

/// An open database.
pub(super) struct Db {
    /// `None` only during drop.
    tree: Option<sled::Db>,
    /// The path to report in errors.
    path: String,
    /// Set once sled has panicked. It is then never called again, not even to close it.
    has_panicked: AtomicBool,
}

impl fmt::Debug for Db {
    // sled's own `Debug` would print the whole database.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Db")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl Db {
    /// Opens the database in `dir`, creating it if necessary.
    pub(super) fn open(dir: PathBuf, path: String, cache_bytes: u64) -> Result<Self, OpenError> {
        let config = sled::Config::new()
            .path(dir)
            .segment_size(SEGMENT_BYTES)
            .cache_capacity(cache_bytes)
            .flush_every_ms(Some(FLUSH_INTERVAL_MS));
        let opened = catch_unwind(AssertUnwindSafe(|| config.open()));
        match opened {
            Ok(Ok(db)) => Ok(Self {
                tree: Some(db),
                path,
                has_panicked: AtomicBool::new(false),
            }),
            Ok(Err(sled::Error::Io(error))) if is_busy(&error) => Err(OpenError::Busy),
            Ok(Err(error)) => Err(OpenError::Failed(store_error(&path, &error))),
            Err(_) => Err(OpenError::Failed(panic_error(&path))),
        }
    }

    fn catching_panics<T>(
        &self,
        call: impl FnOnce(&sled::Db) -> Result<T, sled::Error>,
    ) -> Result<T, StoreError> {
        let Some(db) = self.tree.as_ref().filter(|_| !self.has_panicked()) else {
            return Err(panic_error(&self.path));
        };
        match catch_unwind(AssertUnwindSafe(|| call(db))) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => Err(store_error(&self.path, &error)),
            Err(_) => {
                self.has_panicked.store(true, Ordering::SeqCst);
                Err(panic_error(&self.path))
            }
        }
    }

    fn has_panicked(&self) -> bool {
        self.has_panicked.load(Ordering::SeqCst)
    }

    /// Applies and flushes `changes`. They are visible immediately, but not yet durable.
    ///
    /// Unflushed batches would pile up on a slow disk, occupy all of sled's I/O threads, and
    /// deadlock it.
    pub(super) fn apply(&self, changes: Changes) -> Result<(), StoreError> {
        self.catching_panics(|db| db.apply_batch(changes.batch))?;
        self.flush()
    }

    /// Writes the applied changes to the operating system; does not make them durable.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        self.catching_panics(|db| db.flush().map(drop))
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.catching_panics(|db| db.get(key))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Calls `visit` on each entry of `range`, in key order, until it returns `false`.
    pub(super) fn scan(
        &self,
        range: impl RangeBounds<Vec<u8>>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let mut visit_result = Ok(());
        self.catching_panics(|db| {
            for entry in db.range::<Vec<u8>, _>(range) {
                let (key, value) = entry?;
                match visit(&key, &value) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        visit_result = Err(error);
                        break;
                    }
                }
            }
            Ok(())
        })?;
        visit_result
    }

    /// Builds a corruption error with this database's path.
    pub(super) fn corruption(&self, reason: String) -> StoreError {
        StoreError::Corrupt {
            path: self.path.clone(),
            why: reason,
        }
    }
}

// Batch keys consist of the log's creation sequence number and an offset.
impl BatchLookup for Db {
    fn floor(
        &self,
        creation_seq: u64,
        offset: i64,
    ) -> Result<Option<(i64, BatchMeta)>, StoreError> {
        let range = keys::batch_prefix(creation_seq)..=keys::batch_key(creation_seq, offset);
        let found =
            self.catching_panics(|db| db.range::<Vec<u8>, _>(range).next_back().transpose())?;
        let Some((key, value)) = found else {
            return Ok(None);
        };
        match (keys::parse_batch_key(&key), BatchMeta::decode(&key, &value)) {
            (Some((_, base)), Some(meta)) => Ok(Some((base, meta))),
            _ => Err(self.corruption(format!("corrupt batch entry at or before offset {offset}"))),
        }
    }

    fn bytes(&self, creation_seq: u64, from: i64, upto: i64) -> Result<u64, StoreError> {
        let mut sum = 0_u64;
        let range = keys::batch_key(creation_seq, from)..keys::batch_key(creation_seq, upto);
        self.scan(range, |key, value| {
            let meta = BatchMeta::decode(key, value);
            let meta = meta.ok_or_else(|| self.corruption("corrupt batch entry".to_owned()))?;
            sum = sum.saturating_add(u64::from(meta.len));
            Ok(true)
        })?;
        Ok(sum)
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        let db = self.tree.take();
        if self.has_panicked() {
            // Closing waits for a thread that may have died. The lock is held until process exit.
            tracing::warn!(
                path = self.path,
                "leaving the database open because sled panicked"
            );
            std::mem::forget(db);
        } else if !try_drop(db) {
            tracing::warn!(
                path = self.path,
                "failed to write the database while closing it"
            );
        }
    }
}

fn panic_error(path: &str) -> StoreError {
    StoreError::Corrupt {
        path: path.to_owned(),
        why: "sled panicked".to_owned(),
    }
}

fn store_error(path: &str, error: &sled::Error) -> StoreError {
    let text = format!("{path}: {error}");
    match error {
        sled::Error::Io(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            StoreError::Full {
                path: path.to_owned(),
            }
        }
        sled::Error::Io(_) => StoreError::Offline(text),
        error => StoreError::Corrupt {
            path: path.to_owned(),
            why: error.to_string(),
        },
    }
}

/// Whether sled failed to take its file lock. It reports that only in the error message.
fn is_busy(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::WouldBlock || error.to_string().contains("WouldBlock")
}
