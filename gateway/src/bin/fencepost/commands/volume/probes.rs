//! Experiments on a file system. Each changes files through one mount and reads them through the
//! other, which has looked at them before and may have cached them.

use std::sync::Barrier;

use bytes::Bytes;
use store_adapter::volume::{Volume, VolumeError, VolumePath, block_on};

use crate::commands::health::{Checked, State};

/// How often each experiment is repeated.
const ROUNDS: u32 = 100;

/// Whether the guarantee held.
type Outcome = Result<bool, VolumeError>;

struct Lab<'a> {
    own: &'a dyn Volume,
    other: &'a dyn Volume,
    dir: VolumePath,
}

type Probe<'a> = fn(&Lab<'a>, &VolumePath) -> Outcome;

/// Each experiment's name, and how serious its failure is and what it means.
fn probes<'a>() -> [(&'static str, Probe<'a>, State, &'static str); 8] {
    [
        (
            "sync",
            Lab::sync,
            State::Failed,
            "a synced file cannot be read back; are both paths the same directory?",
        ),
        (
            "exclusive-create",
            Lab::race,
            State::Failed,
            "two creations of one file both succeeded",
        ),
        (
            "new-file",
            Lab::appear,
            State::Failed,
            "a new file still appears to be missing",
        ),
        (
            "replace",
            Lab::replace,
            State::Failed,
            "a replaced file still has its old content",
        ),
        (
            "overwrite",
            Lab::overwrite,
            State::Failed,
            "a closed file still has its old content",
        ),
        (
            "remove",
            Lab::remove,
            State::Failed,
            "a removed file can still be renamed",
        ),
        (
            "listing",
            Lab::list,
            State::Failed,
            "a listing after a change lacks a file",
        ),
        (
            "case",
            Lab::case,
            State::Degraded,
            "names ignore case; in a cluster, no two group ids may differ only by case",
        ),
    ]
}

/// Runs every experiment in a new directory, and removes it.
pub(super) fn run(own: &dyn Volume, other: &dyn Volume) -> Result<Vec<Checked>, VolumeError> {
    // Brokers ignore names that begin with a tilde.
    let dir = VolumePath::root().join(&format!("~check-{}", getrandom::u64().unwrap_or(0)));
    block_on(own.create_dir_all(&dir))?;
    let lab = Lab { own, other, dir };
    let checks = probes().map(|(name, probe, severity, broken)| {
        let rounds =
            (0..ROUNDS).map(|round| probe(&lab, &lab.dir.join(&format!("{name}-{round}"))));
        let (state, reason) = match rounds.into_iter().find(|outcome| *outcome != Ok(true)) {
            None => (State::Ok, None),
            Some(Ok(_)) => (severity, Some(broken.to_owned())),
            Some(Err(error)) => (State::Failed, Some(error.to_string())),
        };
        Checked {
            check: name.to_owned(),
            state,
            reason,
        }
    });
    for entry in block_on(own.list(&lab.dir))? {
        block_on(own.remove(&lab.dir.join(&entry.name)))?;
    }
    block_on(own.remove_dir(&lab.dir))?;
    Ok(checks.into())
}

fn beside(path: &VolumePath, suffix: &str) -> VolumePath {
    path.parent().join(&format!("{}{suffix}", path.file_name()))
}

impl Lab<'_> {
    fn write(&self, path: &VolumePath, content: &'static str) -> Result<(), VolumeError> {
        block_on(block_on(self.own.create_new(path))?.write_at(0, &[Bytes::from(content)]))
    }

    /// `None` if the file is missing.
    fn read(&self, path: &VolumePath) -> Result<Option<Bytes>, VolumeError> {
        match block_on(self.other.read(path, 64)) {
            Err(error) if error.is_not_found() => Ok(None),
            read => read.map(Some),
        }
    }

    fn reads(&self, path: &VolumePath, content: &str) -> Outcome {
        Ok(self.read(path)?.is_some_and(|read| read == content))
    }

    fn sync(&self, path: &VolumePath) -> Outcome {
        self.write(path, "new")?;
        block_on(block_on(self.own.open_write(path))?.sync_data())?;
        block_on(self.own.sync_dir(&self.dir))?;
        self.reads(path, "new")
    }

    #[allow(clippy::disallowed_methods, reason = "a race needs real threads")]
    fn race(&self, path: &VolumePath) -> Outcome {
        let start = Barrier::new(2);
        let create = |volume: &dyn Volume| {
            start.wait();
            match block_on(volume.create_new(path)) {
                Err(VolumeError::AlreadyExists { .. }) => Ok(false),
                created => created.map(|_| true),
            }
        };
        std::thread::scope(|scope| {
            let rival = scope.spawn(|| create(self.other));
            let own = create(self.own);
            Ok(own? != rival.join().unwrap_or(Ok(false))?)
        })
    }

    fn appear(&self, path: &VolumePath) -> Outcome {
        self.read(path)?;
        self.write(path, "new")?;
        self.reads(path, "new")
    }

    fn replace(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.read(path)?;
        self.write(&beside(path, ".next"), "newer")?;
        block_on(self.own.rename(&beside(path, ".next"), path))?;
        self.reads(path, "newer")
    }

    fn overwrite(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.read(path)?;
        block_on(block_on(self.own.open_write(path))?.write_at(0, &[Bytes::from("new")]))?;
        self.reads(path, "new")
    }

    /// A takeover removes the files that the former owner was about to rename.
    fn remove(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.read(path)?;
        block_on(self.own.remove(path))?;
        match block_on(self.other.rename(path, &beside(path, ".next"))) {
            Err(error) if error.is_not_found() => Ok(true),
            renamed => renamed.map(|()| false),
        }
    }

    fn list(&self, path: &VolumePath) -> Outcome {
        block_on(self.other.list(&self.dir))?;
        self.write(path, "new")?;
        block_on(self.other.create_new(&beside(path, ".next")))?;
        let listed = block_on(self.other.list(&self.dir))?;
        Ok(listed.iter().any(|entry| entry.name == path.file_name()))
    }

    fn case(&self, path: &VolumePath) -> Outcome {
        self.write(&beside(path, "a"), "new")?;
        Ok(self.read(&beside(path, "A"))?.is_none())
    }
}
