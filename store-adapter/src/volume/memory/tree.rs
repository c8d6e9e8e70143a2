//! The directory tree of the simulated file system. It tracks both the visible (*live*) and the
//! durable entries, so that a simulated power cut can undo changes that were not synced.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::content::Content;
use super::hook::{Step, StepOp};
use crate::volume::{DirEntry, Space, VolumeError, VolumePath};

/// Maximum file size in bytes.
const FILE_MAX: u64 = 1 << 32;
/// Maximum number of unsynced directory changes. Above it, the older half becomes durable, as with
/// a kernel's write-back.
const UNSYNCED_MAX: usize = 4096;
/// Default size of the file system in bytes.
const TOTAL: u64 = 1 << 40;

type DirId = u64;
/// A name in a directory.
type Name = (DirId, String);

/// A file independent of its names, like an inode.
#[derive(Debug, Default)]
pub(super) struct File {
    content: Content,
    /// How many names it has. Without any, its bytes do not count as used.
    links: usize,
    /// How many times it is open.
    pub(super) handles: usize,
}

pub(super) type FileRef = Arc<Mutex<File>>;

#[derive(Debug, Clone)]
enum Node {
    File(FileRef),
    Dir(DirId),
}

#[derive(Debug, Default)]
struct Dir {
    live: BTreeMap<String, Node>,
    durable: BTreeMap<String, Node>,
}

/// A change of names that is not durable yet; `None` removes a name. A rename is one change: a
/// crash leaves the state before it or after it.
#[derive(Debug)]
struct Change(Vec<(Name, Option<Node>)>);

impl Change {
    fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.iter().map(|(name, _)| name)
    }

    /// Applies it to the live or the durable names.
    fn apply(
        &self,
        dirs: &mut BTreeMap<DirId, Dir>,
        side: fn(&mut Dir) -> &mut BTreeMap<String, Node>,
    ) {
        for ((dir, name), node) in &self.0 {
            if let Some(names) = dirs.get_mut(dir).map(side) {
                match node {
                    Some(node) => names.insert(name.clone(), node.clone()),
                    None => names.remove(name),
                };
            }
        }
    }
}

/// The complete state of a memory volume.
#[derive(Debug)]
pub(super) struct Tree {
    dirs: BTreeMap<DirId, Dir>,
    next_dir: DirId,
    unsynced: VecDeque<Change>,
    /// Renames and removals that returned an error but may still be executed.
    pub(super) delayed: Vec<Step>,
    /// Grows with each power cut.
    pub(super) generation: u64,
    total: u64,
    used: u64,
}

const ROOT: DirId = 0;

impl Tree {
    pub(super) fn new() -> Self {
        Self {
            dirs: BTreeMap::from([(ROOT, Dir::default())]),
            next_dir: ROOT + 1,
            unsynced: VecDeque::new(),
            delayed: Vec::new(),
            generation: 0,
            total: TOTAL,
            used: 0,
        }
    }

    pub(super) fn set_total(&mut self, total: u64) {
        self.total = total;
    }

    pub(super) fn space(&self) -> Space {
        Space {
            free: self.total.saturating_sub(self.used),
            total: self.total,
        }
    }

    fn live(&self, dir: DirId) -> Option<&BTreeMap<String, Node>> {
        self.dirs.get(&dir).map(|dir| &dir.live)
    }

    fn lookup(&self, path: &VolumePath) -> Result<Node, VolumeError> {
        let mut node = Node::Dir(ROOT);
        for name in path.as_str().split('/').filter(|name| !name.is_empty()) {
            let Node::Dir(id) = node else {
                return Err(io(path, "look up", "not a directory"));
            };
            let found = self.live(id).and_then(|names| names.get(name)).cloned();
            node = found.ok_or_else(|| not_found(path))?;
        }
        Ok(node)
    }

    fn lookup_dir(&self, path: &VolumePath) -> Result<DirId, VolumeError> {
        match self.lookup(path)? {
            Node::Dir(id) => Ok(id),
            Node::File(_) => Err(io(path, "look up", "not a directory")),
        }
    }

    pub(super) fn file(&self, path: &VolumePath) -> Result<FileRef, VolumeError> {
        match self.lookup(path)? {
            Node::File(file) => Ok(file),
            Node::Dir(_) => Err(io(path, "open", "is a directory")),
        }
    }

    fn split(&self, path: &VolumePath) -> Result<Name, VolumeError> {
        match self.lookup_dir(&path.parent()) {
            Ok(dir) => Ok((dir, path.file_name().to_owned())),
            Err(VolumeError::NotFound { .. }) => Err(not_found(path)),
            Err(error) => Err(error),
        }
    }

    /// Applies a change to the live entries, and queues it for the next sync.
    fn change(&mut self, names: Vec<(Name, Option<Node>)>) {
        let change = Change(names);
        change.apply(&mut self.dirs, |dir| &mut dir.live);
        self.unsynced.push_back(change);
        if self.unsynced.len() > UNSYNCED_MAX {
            for change in self.unsynced.drain(..UNSYNCED_MAX / 2) {
                change.apply(&mut self.dirs, |dir| &mut dir.durable);
            }
        }
    }

    /// Gives `file` one more name.
    pub(super) fn link(&mut self, file: &FileRef, path: &VolumePath) -> Result<(), VolumeError> {
        let name = self.split(path)?;
        if self.lookup(path).is_ok() {
            let path = path.to_string();
            return Err(VolumeError::AlreadyExists { path });
        }
        file.lock().links += 1;
        self.change(vec![(name, Some(Node::File(file.clone())))]);
        Ok(())
    }

    fn drop_link(&mut self, file: &FileRef) {
        let mut file = file.lock();
        file.links -= 1;
        if file.links == 0 {
            self.used = self.used.saturating_sub(file.content.len() as u64);
        }
    }

    pub(super) fn rename(&mut self, from: &VolumePath, to: &VolumePath) -> Result<(), VolumeError> {
        self.swap(from, to, false).map(drop)
    }

    /// Renames. If it `exchanges`, a replaced file gets the name `from`; returns whether one did.
    pub(super) fn swap(
        &mut self,
        from: &VolumePath,
        to: &VolumePath,
        exchanges: bool,
    ) -> Result<bool, VolumeError> {
        let file = self.file(from)?;
        let (old, new) = (self.split(from)?, self.split(to)?);
        if old == new {
            return Ok(false);
        }
        let mut displaced = None;
        match self.lookup(to) {
            Ok(Node::Dir(_)) => return Err(io(to, "rename", "is a directory")),
            Ok(replaced) if exchanges => displaced = Some(replaced),
            Ok(Node::File(replaced)) => self.drop_link(&replaced),
            Err(_) => {}
        }
        let exchanged = displaced.is_some();
        self.change(vec![(old, displaced), (new, Some(Node::File(file)))]);
        Ok(exchanged)
    }

    /// Shortens a linked file to at most `len` bytes.
    pub(super) fn truncate(&mut self, file: &FileRef, len: u64) {
        let mut file = file.lock();
        if let Some(excess @ 1..) = file.len().checked_sub(len) {
            file.content.truncate(usize::try_from(len).unwrap_or(0));
            self.used = self.used.saturating_sub(excess);
        }
    }

    pub(super) fn remove(&mut self, path: &VolumePath) -> Result<(), VolumeError> {
        let file = self.file(path)?;
        let name = self.split(path)?;
        self.drop_link(&file);
        self.change(vec![(name, None)]);
        Ok(())
    }

    pub(super) fn remove_dir(&mut self, path: &VolumePath) -> Result<(), VolumeError> {
        let dir = self.lookup_dir(path)?;
        if dir == ROOT || self.live(dir).is_some_and(|names| !names.is_empty()) {
            return Err(io(path, "remove directory", "not empty"));
        }
        let name = self.split(path)?;
        self.change(vec![(name, None)]);
        Ok(())
    }

    pub(super) fn list(&self, path: &VolumePath) -> Result<Vec<DirEntry>, VolumeError> {
        let dir = self.lookup_dir(path)?;
        let names = self.live(dir).into_iter().flatten();
        Ok(names
            .map(|(name, node)| DirEntry {
                name: name.clone(),
                is_dir: matches!(node, Node::Dir(_)),
            })
            .collect())
    }

    pub(super) fn create_dirs(&mut self, path: &VolumePath) -> Result<(), VolumeError> {
        let mut parent = VolumePath::root();
        for name in path.as_str().split('/').filter(|name| !name.is_empty()) {
            let next = parent.join(name);
            match self.lookup_dir(&next) {
                Ok(_) => {}
                Err(VolumeError::NotFound { .. }) => {
                    let id = self.next_dir;
                    self.next_dir += 1;
                    self.dirs.insert(id, Dir::default());
                    let name = self.split(&next)?;
                    self.change(vec![(name, Some(Node::Dir(id)))]);
                }
                Err(error) => return Err(error),
            }
            self.sync_dir(&parent)?;
            parent = next;
        }
        Ok(())
    }

    /// Makes the changes in `path` durable, along with the changes that they depend on.
    pub(super) fn sync_dir(&mut self, path: &VolumePath) -> Result<(), VolumeError> {
        let dir = self.lookup_dir(path)?;
        self.persist(|change| change.names().any(|(id, _)| *id == dir));
        Ok(())
    }

    /// Persists the changes that `chosen` selects, and all earlier changes to the same names.
    fn persist(&mut self, mut chosen: impl FnMut(&Change) -> bool) {
        let mut needed: BTreeSet<Name> = BTreeSet::new();
        let mut durable = vec![false; self.unsynced.len()];
        for (index, change) in self.unsynced.iter().enumerate().rev() {
            if chosen(change) || change.names().any(|name| needed.contains(name)) {
                durable[index] = true;
                needed.extend(change.names().cloned());
            }
        }
        if needed.is_empty() {
            return;
        }
        for (index, change) in std::mem::take(&mut self.unsynced).into_iter().enumerate() {
            if durable[index] {
                change.apply(&mut self.dirs, |dir| &mut dir.durable);
            } else {
                self.unsynced.push_back(change);
            }
        }
    }

    /// Writes at most `limit` bytes of `parts`.
    pub(super) fn write(
        &mut self,
        path: &VolumePath,
        file: &FileRef,
        offset: u64,
        parts: &[Bytes],
        limit: u64,
    ) -> Result<(), VolumeError> {
        let mut file = file.lock();
        let (mut at, mut left) = (offset, limit);
        for part in parts {
            let take = left.min(part.len() as u64);
            let end = at.checked_add(take).filter(|end| *end <= FILE_MAX);
            let (Some(end), Ok(start)) = (end, usize::try_from(at)) else {
                return Err(io(path, "write", "file too large"));
            };
            let growth = end.saturating_sub(file.content.len() as u64);
            if file.links > 0 && self.used.saturating_add(growth) > self.total {
                let path = path.to_string();
                return Err(VolumeError::NoSpace { path });
            }
            if take > 0 {
                let len = usize::try_from(take).unwrap_or(usize::MAX);
                file.content.write(start, part.slice(..len));
                self.used += if file.links > 0 { growth } else { 0 };
            }
            (at, left) = (end, left - take);
        }
        Ok(())
    }

    pub(super) fn allocate(
        &self,
        path: &VolumePath,
        file: &FileRef,
        len: u64,
    ) -> Result<(), VolumeError> {
        let more = len.saturating_sub(file.lock().content.len() as u64);
        if self.used.saturating_add(more) > self.total {
            let path = path.to_string();
            return Err(VolumeError::NoSpace { path });
        }
        Ok(())
    }

    /// Executes a delayed rename or removal.
    pub(super) fn run_delayed(&mut self, index: usize) -> Result<(), VolumeError> {
        if index >= self.delayed.len() {
            return Err(not_found(&VolumePath::root()));
        }
        let step = self.delayed.remove(index);
        match (step.op, &step.to) {
            (StepOp::Rename, Some(to)) => self.rename(&step.path, to),
            _ => self.remove(&step.path),
        }
    }

    /// Simulates a power loss. `seed` selects which unsynced changes survive. The new generation
    /// invalidates existing mounts and handles.
    pub(super) fn power_cut(&mut self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        // Keep none of the unsynced changes, all, a prefix, or a random subset.
        match rng.u8(0..4) {
            0 => {}
            1 => self.persist(|_| true),
            2 => {
                // `persist` iterates from the newest change to the oldest.
                let mut lost = rng.usize(0..=self.unsynced.len());
                self.persist(|_| {
                    let survives = lost == 0;
                    lost = lost.saturating_sub(1);
                    survives
                });
            }
            _ => self.persist(|_| rng.bool()),
        }
        self.unsynced.clear();
        self.delayed.clear();
        self.generation += 1;
        self.used = 0;
        let mut old = std::mem::take(&mut self.dirs);
        let mut to_visit = VecDeque::from([ROOT]);
        while let Some(id) = to_visit.pop_front() {
            let names = old.remove(&id).unwrap_or_default().durable;
            let names: BTreeMap<String, Node> = names
                .into_iter()
                .map(|(name, node)| (name, self.after_power_cut(node, &mut rng)))
                .collect();
            to_visit.extend(names.values().filter_map(|node| match node {
                Node::Dir(id) => Some(*id),
                Node::File(_) => None,
            }));
            let dir = Dir {
                live: names.clone(),
                durable: names,
            };
            self.dirs.insert(id, dir);
        }
    }

    fn after_power_cut(&mut self, node: Node, rng: &mut fastrand::Rng) -> Node {
        let Node::File(file) = node else {
            return node;
        };
        let disk = file.lock().content.after_power_cut(rng);
        self.used += disk.len() as u64;
        Node::File(Arc::new(Mutex::new(File {
            content: Content::durable(disk),
            links: 1,
            handles: 0,
        })))
    }

    /// A hash of all live names and content, and of the delayed operations.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash_dir(ROOT, &mut hasher);
        self.delayed.hash(&mut hasher);
        hasher.finish()
    }

    fn hash_dir(&self, dir: DirId, hasher: &mut DefaultHasher) {
        for (name, node) in self.live(dir).into_iter().flatten() {
            name.hash(hasher);
            match node {
                Node::File(file) => file.lock().content.bytes().hash(hasher),
                Node::Dir(id) => self.hash_dir(*id, hasher),
            }
        }
        // Marks the end of the directory.
        0xff_u8.hash(hasher);
    }
}

impl File {
    pub(super) fn len(&self) -> u64 {
        self.content.len() as u64
    }

    pub(super) fn read(&self, offset: u64, len: usize) -> Bytes {
        self.content
            .read(usize::try_from(offset).unwrap_or(usize::MAX), len)
    }

    pub(super) fn sync(&mut self) {
        self.content.sync();
    }

    pub(super) fn fail_sync(&mut self) {
        self.content.fail_sync();
    }
}

pub(super) fn not_found(path: &VolumePath) -> VolumeError {
    VolumeError::NotFound {
        path: path.to_string(),
    }
}

pub(super) fn io(path: &VolumePath, operation: &'static str, cause: &str) -> VolumeError {
    VolumeError::Io {
        path: path.to_string(),
        what: operation,
        cause: cause.to_owned(),
    }
}
