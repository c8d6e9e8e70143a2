//! A temporary directory for `fencepost store`, removed when the command ends. A `layout=kv`
//! database is read from a copy in it, so that the original is never modified.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::mem;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use gateway_commands::output::Failure;
use parking_lot::Mutex;

/// Prefix of the directory's name.
const PREFIX: &str = "fencepost-store-";
/// A file in the directory that is locked as long as the process lives.
const LOCK: &str = "in-use";
/// Maximum number of directory names to try.
const NAMES_MAX: u32 = 100;
/// Maximum removal attempts while another thread is still creating files.
const REMOVALS_MAX: u32 = 1000;

/// A private directory of this process, created on demand.
#[derive(Debug, Default)]
pub(super) struct Scratch(Mutex<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unused,
    /// The directory and its locked file.
    Created(
        PathBuf,
        #[allow(dead_code, reason = "keeps the file locked")] File,
    ),
    Removed,
}

impl Scratch {
    /// Creates the directory. Call it only once.
    pub(super) fn create(&self) -> Result<PathBuf, Failure> {
        let mut state = self.0.lock();
        if matches!(*state, State::Removed) {
            return Err(Failure::Rejected("the command was interrupted".to_owned()));
        }
        let parent = std::env::temp_dir();
        remove_stale(&parent);
        let mut last_error = None;
        for n in 0..NAMES_MAX {
            let name = format!("{PREFIX}{}-{n}", std::process::id());
            let path = parent.join(name);
            let created = fs::DirBuilder::new().mode(0o700).create(&path);
            match created.and_then(|()| lock(&path)) {
                Ok(lock) => {
                    *state = State::Created(path.clone(), lock);
                    return Ok(path);
                }
                Err(error) => last_error = Some((path, error)),
            }
            let error_kind = last_error.as_ref().map(|(_, error)| error.kind());
            if error_kind != Some(io::ErrorKind::AlreadyExists) {
                break;
            }
        }
        let reason = last_error.map(|(path, error)| format!("{}: {error}", path.display()));
        Err(Failure::Rejected(format!(
            "failed to create a directory for a temporary copy of the database: {}; set TMPDIR to \
             a writable directory",
            reason.unwrap_or_default()
        )))
    }

    /// Removes the directory, even if another thread is writing to it. Later calls to `create`
    /// fail.
    pub(super) fn remove(&self) {
        let State::Created(path, _lock) = mem::replace(&mut *self.0.lock(), State::Removed) else {
            return;
        };
        let mut removed = Ok(());
        for _ in 0..REMOVALS_MAX {
            removed = fs::remove_dir_all(&path);
            let is_not_empty = |error: &io::Error| error.kind() == io::ErrorKind::DirectoryNotEmpty;
            if !removed.as_ref().is_err_and(is_not_empty) {
                break;
            }
        }
        if let Err(error) = removed {
            let path = path.display();
            writeln!(io::stderr(), "failed to remove {path}: {error}").unwrap_or_default();
        }
    }
}

/// Creates and locks the lock file of a new directory.
#[allow(
    clippy::disallowed_methods,
    reason = "it is in a local directory for temporary files"
)]
fn lock(dir: &Path) -> io::Result<File> {
    let temp_path = dir.join("begun");
    let file = File::create_new(&temp_path)?;
    file.try_lock()?;
    // Rename after locking, so that other processes never see the lock file unlocked.
    fs::rename(temp_path, dir.join(LOCK))?;
    Ok(file)
}

/// Removes directories left by killed processes, where permissions allow.
fn remove_stale(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        let path = entry.path();
        // If the lock is free, its owner has exited.
        let is_stale = File::open(path.join(LOCK)).is_ok_and(|file| file.try_lock().is_ok());
        if is_stale && let Err(error) = fs::remove_dir_all(&path) {
            let path = path.display();
            writeln!(io::stderr(), "failed to remove {path}: {error}").unwrap_or_default();
        }
    }
}
