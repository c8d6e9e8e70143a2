//! An in-memory file system ([`Volume`]) with realistic crashes, for tests and the simulation.
//!
//! Killing a process loses nothing, because the simulated page cache survives. A power cut keeps
//! synced data and a seeded random part of the rest: see [`MemoryVolume::power_cut`]. Each
//! [`MemoryVolume::mount`] is one broker's view of the same tree, with a hook that can delay, fail
//! or stop each operation (*step*). Nothing depends on real time, addresses or hash order.

mod content;
mod database;
mod file;
mod hook;
mod stale;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

pub use hook::{Step, StepFault, StepHook, StepOp, StepOutcome, StepResult};

use crate::runtime::Clock;
use crate::volume::{
    Database, DirEntry, Space, Volume, VolumeError, VolumeFile, VolumeFuture, VolumePath,
};
use file::MemoryFile;
use stale::ClientCaches;
use tree::{FileRef, Tree};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::StepResult as StepAnswer;

/// A tree in memory, as one mount sees it. Clones are the same mount.
#[derive(Debug, Clone)]
pub struct MemoryVolume {
    tree: Arc<Mutex<Tree>>,
    mount: Arc<Mount>,
    is_database: bool,
}

struct Mount {
    hook: Option<Arc<dyn StepHook>>,
    /// The mount fails once a power cut has changed the tree's generation. With `None`, it survives
    /// power cuts.
    generation: Option<u64>,
    caches: Option<Mutex<ClientCaches>>,
}

impl fmt::Debug for Mount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mount")
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

/// Makes a mount cache listings and failed lookups, as a network file system does.
#[derive(Debug, Clone)]
pub struct Staleness {
    /// The clock for cache expiry.
    pub clock: Arc<dyn Clock>,
    /// The maximum lifetime of a cache entry.
    pub age_max: Duration,
    /// The seed for each entry's random lifetime.
    pub seed: u64,
}

impl Default for MemoryVolume {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryVolume {
    /// An empty tree. This mount has no hook and no stale cache, and survives power cuts.
    pub fn new() -> Self {
        Self {
            tree: Arc::new(Mutex::new(Tree::new())),
            is_database: false,
            mount: Arc::new(Mount {
                hook: None,
                generation: None,
                caches: None,
            }),
        }
    }

    /// Another mount of the same tree, for one broker instance. It works until the next power cut.
    pub fn mount(&self, hook: Arc<dyn StepHook>, staleness: Option<Staleness>) -> Self {
        let generation = Some(self.tree.lock().generation);
        let caches = staleness.map(|s| Mutex::new(ClientCaches::new(s.clock, s.age_max, s.seed)));
        Self {
            tree: self.tree.clone(),
            is_database: false,
            mount: Arc::new(Mount {
                hook: Some(hook),
                generation,
                caches,
            }),
        }
    }

    /// Simulates a power loss. Synced data survives. `seed` selects which unsynced writes and
    /// directory changes survive: none, all, a prefix, or a random subset. Existing open files and
    /// mounts from [`MemoryVolume::mount`] fail from then on.
    pub fn power_cut(&self, seed: u64) {
        self.tree.lock().power_cut(seed);
    }

    /// Sets the size of the file system in bytes. Writes beyond it fail with `NoSpace`.
    pub fn set_total(&self, total: u64) {
        self.tree.lock().set_total(total);
    }

    /// The pending renames and removals that [`StepOutcome::Late`] delayed.
    pub fn delayed_steps(&self) -> Vec<Step> {
        self.tree.lock().delayed.clone()
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn late(&self) -> Vec<Step> {
        self.delayed_steps()
    }

    /// Executes the rename or removal at `index` of [`MemoryVolume::delayed_steps`].
    ///
    /// # Errors
    /// The operation's error: `NotFound` if its source is gone, or if `index` is out of range.
    pub fn run_delayed(&self, index: usize) -> Result<(), VolumeError> {
        self.tree.lock().run_delayed(index)
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn run_late(&self, index: usize) -> Result<(), VolumeError> {
        self.run_delayed(index)
    }

    /// A hash of all visible names and content, and of the delayed operations. Equal trees have
    /// equal hashes within one build.
    pub fn fingerprint(&self) -> u64 {
        self.tree.lock().fingerprint()
    }

    /// Runs one step with the outcome that the hook chooses. `operation` receives a limit on the
    /// bytes it may write.
    async fn step<T: Send>(
        &self,
        step: Step,
        to_result: fn(&T) -> StepResult<'_>,
        operation: impl FnOnce(&mut Tree, u64) -> Result<T, VolumeError> + Send,
    ) -> Result<T, VolumeError> {
        let opens = matches!(step.op, StepOp::Open | StepOp::Read);
        let _in_use = opens.then(|| self.use_name(&step.path));
        let outcome = match &self.mount.hook {
            Some(hook) => hook.before(&step).await,
            None => StepOutcome::Proceed,
        };
        let result = self.apply_outcome(&step, outcome, operation);
        // These simulate a crash before or after the step, so the call never returns.
        if matches!(outcome, StepOutcome::Stop | StepOutcome::StopAfter) {
            return std::future::pending().await;
        }
        if result.is_ok() {
            self.invalidate_caches(&step);
        }
        if let Some(hook) = &self.mount.hook {
            hook.after(
                &step,
                result.as_ref().map_or_else(StepResult::Failed, to_result),
            );
        }
        result
    }

    fn apply_outcome<T>(
        &self,
        step: &Step,
        outcome: StepOutcome,
        operation: impl FnOnce(&mut Tree, u64) -> Result<T, VolumeError>,
    ) -> Result<T, VolumeError> {
        let mut tree = self.tree.lock();
        if self.mount.generation.is_some_and(|g| g != tree.generation) {
            return Err(power_was_cut(&step.path));
        }
        // Without a limit, the operation does not run at all.
        let (limit, fault) = match outcome {
            StepOutcome::Proceed | StepOutcome::StopAfter => (Some(u64::MAX), None),
            StepOutcome::FailAfter(fault) => (Some(u64::MAX), Some(fault)),
            StepOutcome::FailPartly { bytes, fault } if step.op == StepOp::WriteAt => {
                (Some(bytes), Some(fault))
            }
            // A limit of 0 tells a sync to simulate a failure.
            StepOutcome::Fail(fault) | StepOutcome::FailPartly { fault, .. } => {
                ((step.op == StepOp::SyncData).then_some(0), Some(fault))
            }
            StepOutcome::Late(fault) => {
                if matches!(step.op, StepOp::Rename | StepOp::Remove) {
                    tree.delayed.push(step.clone());
                }
                (None, Some(fault))
            }
            StepOutcome::Stop => (None, Some(StepFault::Io)),
        };
        let done = limit.map(|limit| operation(&mut tree, limit));
        match (done, fault) {
            (Some(Err(error)), _) => Err(error),
            (Some(Ok(value)), None) => Ok(value),
            (_, fault) => Err(fault.unwrap_or(StepFault::Io).error(&step.path)),
        }
    }

    /// Invalidates this mount's caches, so that it sees its own changes immediately.
    fn invalidate_caches(&self, step: &Step) {
        let Some(caches) = &self.mount.caches else {
            return;
        };
        let mut caches = caches.lock();
        match step.op {
            StepOp::CreateNew | StepOp::Remove | StepOp::RemoveDir => caches.invalidate(&step.path),
            StepOp::Rename => {
                caches.invalidate(&step.path);
                step.to.iter().for_each(|to| caches.invalidate(to));
            }
            StepOp::CreateDirAll => {
                let mut dir = step.path.clone();
                while dir != VolumePath::root() {
                    caches.invalidate(&dir);
                    dir = dir.parent();
                }
            }
            _ => {}
        }
    }

    /// Looks up a file. A cached failed lookup may hide a file that now exists.
    fn find(&self, tree: &Tree, path: &VolumePath) -> Result<FileRef, VolumeError> {
        let Some(caches) = &self.mount.caches else {
            return tree.file(path);
        };
        let mut caches = caches.lock();
        if caches.is_missing(path) {
            return Err(tree::not_found(path));
        }
        tree.file(path).inspect_err(|error| {
            if error.is_not_found() {
                caches.cache_missing(path);
            }
        })
    }

    fn names(&self, tree: &Tree, dir: &VolumePath) -> Result<Vec<DirEntry>, VolumeError> {
        let Some(caches) = &self.mount.caches else {
            return tree.list(dir);
        };
        let mut caches = caches.lock();
        if let Some(names) = caches.listing(dir) {
            return Ok(names);
        }
        let names = tree.list(dir)?;
        caches.cache_listing(dir, &names);
        Ok(names)
    }

    /// On a network mount, the name counts as open until the result is dropped.
    fn use_name(&self, path: &VolumePath) -> Option<Arc<VolumePath>> {
        Some(self.mount.caches.as_ref()?.lock().open(path))
    }

    /// As on NFS, a network mount first removes a target that it has open, in a step of its own.
    async fn replace(
        &self,
        (from, to): (&VolumePath, &VolumePath),
        exchanges: bool,
    ) -> Result<bool, VolumeError> {
        let is_open = (self.mount.caches.as_ref()).is_some_and(|caches| caches.lock().is_open(to));
        if is_open
            && [from, to]
                .iter()
                .all(|path| self.tree.lock().file(path).is_ok())
        {
            self.remove(to).await?;
        }
        let step = Step {
            to: Some(to.clone()),
            ..Step::new(StepOp::Rename, from)
        };
        self.step(step, unit_result, move |tree, _| {
            tree.swap(from, to, exchanges)
        })
        .await
    }

    fn open_as<'a>(&'a self, path: &'a VolumePath, writable: bool) -> VolumeFuture<'a, Handle> {
        let step = Step::new(StepOp::Open, path);
        Box::pin(self.step(step, unit_result, move |tree, _| {
            let file = self.find(tree, path)?;
            Ok(MemoryFile::handle(self, tree, (path, file), writable))
        }))
    }
}

type Handle = Arc<dyn VolumeFile>;

fn unit_result<T>(_: &T) -> StepResult<'_> {
    StepResult::Done
}

fn bytes_result(bytes: &Bytes) -> StepResult<'_> {
    StepResult::Bytes(bytes)
}

#[allow(clippy::ptr_arg, reason = "the result type of the step is a Vec")]
fn names_result(names: &Vec<DirEntry>) -> StepResult<'_> {
    StepResult::Names(names)
}

fn power_was_cut(path: &VolumePath) -> VolumeError {
    tree::io(path, "use", "the power was cut")
}

impl Volume for MemoryVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        let step = Step::new(StepOp::CreateNew, path);
        Box::pin(self.step(step, unit_result, move |tree, _| {
            let file = FileRef::default();
            tree.link(&file, path)?;
            Ok(MemoryFile::handle(self, tree, (path, file), true))
        }))
    }

    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        self.open_as(path, false)
    }

    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Handle> {
        self.open_as(path, true)
    }

    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        let step = Step::new(StepOp::Read, path);
        Box::pin(self.step(step, bytes_result, move |tree, _| {
            let file = self.find(tree, path)?;
            let file = file.lock();
            let len = file.len();
            if len > max {
                let path = path.to_string();
                return Err(VolumeError::TooLarge { path, len, max });
            }
            Ok(file.read(0, usize::MAX))
        }))
    }

    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(async move { self.replace((from, to), false).await.map(drop) })
    }

    fn swap<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, bool> {
        // A mount with stale caches stands for a network file system, which cannot exchange.
        Box::pin(self.replace((from, to), self.mount.caches.is_none()))
    }

    fn link<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let step = Step::new(StepOp::CreateNew, to);
        Box::pin(self.step(step, unit_result, move |tree, _| {
            tree.link(&tree.file(from)?, to)
        }))
    }

    /// Opens a file to overwrite it, shortened to at most `len` bytes; `None` if it is open.
    fn recycle<'a>(&'a self, path: &'a VolumePath, len: u64) -> VolumeFuture<'a, Option<Handle>> {
        let step = Step::new(StepOp::CreateNew, path);
        Box::pin(self.step(step, unit_result, move |tree, _| {
            let file = self.find(tree, path)?;
            if file.lock().handles > 0 {
                return Ok(None);
            }
            tree.truncate(&file, len);
            Ok(Some(MemoryFile::handle(self, tree, (path, file), true)))
        }))
    }

    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let step = Step::new(StepOp::Remove, path);
        Box::pin(self.step(step, unit_result, move |tree, _| tree.remove(path)))
    }

    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let step = Step::new(StepOp::RemoveDir, path);
        Box::pin(self.step(step, unit_result, move |tree, _| tree.remove_dir(path)))
    }

    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        let step = Step::new(StepOp::List, dir);
        Box::pin(self.step(step, names_result, move |tree, _| self.names(tree, dir)))
    }

    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let step = Step::new(StepOp::CreateDirAll, dir);
        Box::pin(self.step(step, unit_result, move |tree, _| tree.create_dirs(dir)))
    }

    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        let step = Step::new(StepOp::SyncDir, dir);
        Box::pin(self.step(step, unit_result, move |tree, _| tree.sync_dir(dir)))
    }

    fn space(&self) -> VolumeFuture<'_, Space> {
        let step = Step::new(StepOp::Space, &VolumePath::root());
        let to_result = |space: &Space| StepResult::Number(space.free);
        Box::pin(self.step(step, to_result, |tree, _| Ok(tree.space())))
    }

    fn database(&self) -> Option<&dyn Database> {
        self.is_database.then_some(self)
    }
}
