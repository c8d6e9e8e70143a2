//! Values that are built from files outside the volume, such as passwords and certificates, and
//! are built again when those files change.
//!
//! One file often names others, so a value does not list its files. [`read`] records them for the
//! value that the calling thread is building.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Runtime;

/// No secret or certificate file is larger.
const WATCHED_MIB_MAX: u64 = 8;

/// What a path held when a value was built. Modification times are too coarse to compare.
#[derive(Clone, PartialEq)]
enum Content {
    Unreadable,
    File(Vec<u8>),
    Directory(Files),
    /// It can be read only once, so it never changes.
    Pipe(Vec<u8>),
}

type Files = BTreeMap<PathBuf, Content>;

thread_local! {
    /// The files of the value that this thread is building.
    static RECORDED: RefCell<Option<Files>> = const { RefCell::new(None) };
}

impl Content {
    /// Never opens a pipe.
    fn of(path: &Path) -> Self {
        if path.is_file() {
            return read_limited(path, WATCHED_MIB_MAX).map_or(Self::Unreadable, Self::File);
        }
        path.read_dir().map_or(Self::Unreadable, |entries| {
            let files = entries.flatten().map(|it| it.path());
            let files = files.filter(|it| it.is_file());
            Self::Directory(files.map(|it| (it.clone(), Self::of(&it))).collect())
        })
    }

    fn is_pipe(&self) -> bool {
        matches!(self, Self::Pipe(_))
    }
}

fn read_limited(path: &Path, max_mib: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, max) = (Vec::new(), max_mib << 20);
    File::open(path)?.take(max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        let message = format!("the file is larger than {max_mib} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

fn record(path: &Path, content: impl FnOnce() -> Content) {
    RECORDED.with_borrow_mut(|files| {
        if let Some(files) = files {
            files.entry(path.to_owned()).or_insert_with(content);
        }
    });
}

/// Reads a file of at most `max_mib` MiB. The value that is being built, if any, depends on it.
pub fn read(path: &Path, max_mib: u64) -> io::Result<Vec<u8>> {
    let recorded = RECORDED.with_borrow(|files| files.as_ref()?.get(path).cloned());
    if let Some(Content::Pipe(bytes)) = recorded {
        return Ok(bytes);
    }
    let outcome = read_limited(path, max_mib);
    record(path, || match &outcome {
        Ok(bytes) if path.metadata().is_ok_and(|it| !it.is_file()) => Content::Pipe(bytes.clone()),
        Ok(bytes) => Content::File(bytes.clone()),
        Err(_) => Content::Unreadable,
    });
    outcome
}

/// Makes the value that is being built depend on a file or directory that a library will read.
pub fn watch(path: &Path) {
    record(path, || Content::of(path));
}

/// Runs `build`, and adds the files that it reads to `pipes`.
fn recording<T>(pipes: Files, build: impl FnOnce() -> T) -> (T, Files) {
    let outer = RECORDED.replace(Some(pipes));
    (build(), RECORDED.replace(outer).unwrap_or_default())
}

struct State<T> {
    /// The last value that could be built.
    value: Arc<T>,
    /// The files of the last attempt, and why it failed.
    files: Files,
    error: Option<String>,
}

type Build<T> = dyn Fn(&T) -> Result<T, String> + Send + Sync;

/// A value that follows its files, and stays as it is while they are missing or invalid. Clones
/// share it.
pub struct Reloading<T> {
    name: &'static str,
    build: Arc<Build<T>>,
    state: Arc<Mutex<Arc<State<T>>>>,
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Builds the first value. Later calls of `build` get the value in use. `name` is for the log.
    pub fn new<E: Display>(
        name: &'static str,
        build: impl Fn(Option<&T>) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let (value, files) = recording(Files::new(), || build(None));
        let state = State {
            value: Arc::new(value?),
            files,
            error: None,
        };
        Ok(Self {
            name,
            build: Arc::new(move |old| build(Some(old)).map_err(|it| it.to_string())),
            state: Arc::new(Mutex::new(Arc::new(state))),
        })
    }

    fn state(&self) -> Arc<State<T>> {
        Arc::clone(&self.state.lock())
    }

    /// The value in use.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.state().value)
    }

    /// Why the value is out of date.
    pub fn error(&self) -> Option<String> {
        self.state().error.clone()
    }

    /// The value, built again if a file has changed. Blocks. If another value is being built from
    /// this one, it depends on the same files.
    pub fn reload(&self) -> Arc<T> {
        let mut state = self.state();
        if (state.files.iter()).any(|(path, old)| !old.is_pipe() && *old != Content::of(path)) {
            state = Arc::new(self.rebuild(&state));
            // If this overwrites the newer state of a concurrent call, the next call corrects it.
            *self.state.lock() = Arc::clone(&state);
        }
        for (path, content) in &state.files {
            record(path, || content.clone());
        }
        Arc::clone(&state.value)
    }

    /// [`Self::reload`] for async workers.
    pub async fn reload_on(&self, runtime: &dyn Runtime) -> Arc<T> {
        if !self.state().files.is_empty() {
            let this = self.clone();
            let task = async move { drop(this.reload()) };
            runtime.spawn_io("reload", Box::pin(task)).await;
        }
        self.get()
    }

    fn rebuild(&self, old: &State<T>) -> State<T> {
        let (name, mut pipes) = (self.name, old.files.clone());
        pipes.retain(|_, it| it.is_pipe());
        let (built, files) = recording(pipes, || (self.build)(&old.value));
        let error = built.as_ref().err().cloned();
        if error.is_none() {
            tracing::info!("reloaded {name}");
        } else if error != old.error {
            tracing::error!(
                error,
                "failed to reload {name}; keeping the last good version"
            );
        }
        State {
            value: built.map_or_else(|_| Arc::clone(&old.value), Arc::new),
            files,
            error,
        }
    }
}

impl<T> Clone for Reloading<T> {
    fn clone(&self) -> Self {
        Self {
            name: self.name,
            build: Arc::clone(&self.build),
            state: Arc::clone(&self.state),
        }
    }
}

/// Omits the value, which is a secret.
impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

// The state is replaced as a whole, so a panic cannot leave it inconsistent.
impl<T: RefUnwindSafe> UnwindSafe for Reloading<T> {}
impl<T: RefUnwindSafe> RefUnwindSafe for Reloading<T> {}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn value_follows_the_last_valid_files_and_reads_a_pipe_once() {
        let (dir, (reader, mut writer)) = (tempfile::tempdir().unwrap(), io::pipe().unwrap());
        let pipe = PathBuf::from(format!("/proc/self/fd/{}", reader.as_raw_fd()));
        writer.write_all(&[7]).unwrap();
        drop(writer);
        let path = dir.path().join("secret");
        let write = |bytes: &[u8]| File::create(&path).unwrap().write_all(bytes).unwrap();
        write(&[0]);
        let paths = [path.clone(), pipe];
        let inner = Reloading::new("inner", move |_| {
            let byte = |path: &Path| read(path, 1).unwrap_or_default().pop().ok_or("empty");
            Ok::<_, &str>([byte(&paths[0])?, byte(&paths[1])?])
        });
        let inner = inner.unwrap();
        let source = inner.clone();
        let outer = Reloading::new("outer", move |_| Ok::<_, &str>(*source.reload())).unwrap();
        let (mut random, mut valid) = (fastrand::Rng::with_seed(1), 0);
        for _ in 0..200 {
            let step = random.u8(..5);
            match step {
                0 => drop(std::fs::remove_file(&path)),
                1 => write(&[]),
                _ => {
                    valid = step;
                    write(&[valid]);
                }
            }
            let value = outer.reload();
            assert_eq!((*value, inner.error().is_some()), ([valid, 7], step < 2));
            assert!(Arc::ptr_eq(&value, &outer.reload()));
        }
    }
}
