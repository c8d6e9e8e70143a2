//! The probes of `fencepost volume check`, one for each file system guarantee that brokers need to
//! share a directory. Each changes files through one mount (`own`) and reads them through a second
//! (`other`), which has accessed them before and may have cached them.

use std::sync::Barrier;
use std::time::Duration;

use bytes::Bytes;
use store_adapter::volume::{Volume, VolumeError, VolumePath, block_on};

use crate::commands::health::{CheckResult, State};

/// How often each probe is repeated.
const REPETITIONS: u32 = 100;
/// Longer than the granularity of file timestamps on a Linux server.
const TIMESTAMP_TICK: Duration = Duration::from_millis(20);

/// Whether the guarantee held.
type Outcome = Result<bool, VolumeError>;

struct Prober<'a> {
    own: &'a dyn Volume,
    other: &'a dyn Volume,
    dir: VolumePath,
}

type Probe<'a> = fn(&Prober<'a>, &VolumePath) -> Outcome;

/// Each probe's name and function, and the severity and message of its failure.
fn probes<'a>() -> [(&'static str, Probe<'a>, State, &'static str); 9] {
    [
        (
            "sync",
            Prober::sync,
            State::Failed,
            "a synced file cannot be read back; are both paths the same directory?",
        ),
        (
            "exclusive-create",
            Prober::exclusive_create,
            State::Failed,
            "two creations of one file both succeeded",
        ),
        (
            "new-file",
            Prober::new_file,
            State::Failed,
            "a new file still appears to be missing",
        ),
        (
            "replace",
            Prober::replace,
            State::Failed,
            "a replaced file still has its old content",
        ),
        (
            "replace-open",
            Prober::replace_open,
            State::Failed,
            "a file is missing or incomplete while it is replaced; two NFS mounts on one host \
             need nosharecache",
        ),
        (
            "overwrite",
            Prober::overwrite,
            State::Failed,
            "a closed file still has its old content",
        ),
        (
            "remove",
            Prober::remove,
            State::Failed,
            "a removed file can still be renamed",
        ),
        (
            "listing",
            Prober::list,
            State::Failed,
            "a listing after a change lacks a file",
        ),
        (
            "case",
            Prober::case,
            State::Degraded,
            "names ignore case; in a cluster, no two group ids may differ only by case",
        ),
    ]
}

/// Runs every probe in a new directory, and removes it.
pub(super) fn run(own: &dyn Volume, other: &dyn Volume) -> Result<Vec<CheckResult>, VolumeError> {
    // Brokers ignore names that begin with a tilde.
    let dir = VolumePath::root().join(&format!("~check-{}", getrandom::u64().unwrap_or(0)));
    block_on(own.create_dir_all(&dir))?;
    let prober = Prober { own, other, dir };
    let checks = probes().map(|(name, probe, severity, message)| {
        let outcomes = (0..REPETITIONS)
            .map(|attempt| probe(&prober, &prober.dir.join(&format!("{name}-{attempt}"))));
        let (state, reason) = match outcomes.into_iter().find(|outcome| *outcome != Ok(true)) {
            None => (State::Ok, None),
            Some(Ok(_)) => (severity, Some(message.to_owned())),
            Some(Err(error)) => (State::Failed, Some(error.to_string())),
        };
        CheckResult {
            check: name.to_owned(),
            state,
            reason,
        }
    });
    for entry in block_on(own.list(&prober.dir))? {
        match block_on(own.remove(&prober.dir.join(&entry.name))) {
            // An NFS client removes its own temporary names in the background.
            Err(error) if error.is_not_found() => {}
            removed => removed?,
        }
    }
    block_on(own.remove_dir(&prober.dir))?;
    Ok(checks.into())
}

fn with_suffix(path: &VolumePath, suffix: &str) -> VolumePath {
    path.parent().join(&format!("{}{suffix}", path.file_name()))
}

impl Prober<'_> {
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

    fn has_content(&self, path: &VolumePath, content: &str) -> Outcome {
        Ok(self.read(path)?.is_some_and(|read| read == content))
    }

    fn sync(&self, path: &VolumePath) -> Outcome {
        self.write(path, "new")?;
        block_on(block_on(self.own.open_write(path))?.sync_data())?;
        block_on(self.own.sync_dir(&self.dir))?;
        self.has_content(path, "new")
    }

    #[allow(clippy::disallowed_methods, reason = "a race needs real threads")]
    fn exclusive_create(&self, path: &VolumePath) -> Outcome {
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

    fn new_file(&self, path: &VolumePath) -> Outcome {
        self.read(path)?;
        self.write(path, "new")?;
        self.has_content(path, "new")
    }

    fn replace(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.read(path)?;
        self.write(&with_suffix(path, ".next"), "newer")?;
        block_on(self.own.rename(&with_suffix(path, ".next"), path))?;
        self.has_content(path, "newer")
    }

    /// Brokers replace a journal file while it is open, and `assignment.json` while others poll it.
    #[allow(clippy::disallowed_methods, reason = "a race needs real threads")]
    fn replace_open(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.write(&with_suffix(path, ".next"), "newer")?;
        let open_file = block_on(self.own.open(path))?;
        std::thread::scope(|scope| {
            let replacer = scope.spawn(|| {
                block_on(self.own.rename(&with_suffix(path, ".next"), path))?;
                let has_old_content = block_on(open_file.read_at(0, 64))? == "old";
                drop(open_file);
                Ok(has_old_content)
            });
            while !replacer.is_finished() {
                if !matches!(self.read(path)?.as_deref(), Some(b"old" | b"newer")) {
                    return Ok(false);
                }
            }
            replacer.join().unwrap_or(Ok(false))
        })
    }

    /// Heartbeats are overwritten in place. NFSv3 detects a change by the file's timestamps, so it
    /// may miss a second write within one timestamp tick, but must show the next.
    #[allow(clippy::disallowed_methods, reason = "waits for the server's clock")]
    fn overwrite(&self, path: &VolumePath) -> Outcome {
        let write_is_visible = |content: &'static str| {
            block_on(block_on(self.own.open_write(path))?.write_at(0, &[Bytes::from(content)]))?;
            self.has_content(path, content)
        };
        self.write(path, "old")?;
        self.read(path)?;
        if write_is_visible("one")? {
            return Ok(true);
        }
        std::thread::sleep(TIMESTAMP_TICK);
        write_is_visible("two")
    }

    /// A broker fences the former owner of a file by removing the temporary files that it was about
    /// to rename. Those renames must then fail.
    fn remove(&self, path: &VolumePath) -> Outcome {
        self.write(path, "old")?;
        self.read(path)?;
        block_on(self.own.remove(path))?;
        match block_on(self.other.rename(path, &with_suffix(path, ".next"))) {
            Err(error) if error.is_not_found() => Ok(true),
            renamed => renamed.map(|()| false),
        }
    }

    fn list(&self, path: &VolumePath) -> Outcome {
        block_on(self.other.list(&self.dir))?;
        self.write(path, "new")?;
        block_on(self.other.create_new(&with_suffix(path, ".next")))?;
        let listed = block_on(self.other.list(&self.dir))?;
        Ok(listed.iter().any(|entry| entry.name == path.file_name()))
    }

    fn case(&self, path: &VolumePath) -> Outcome {
        self.write(&with_suffix(path, "a"), "new")?;
        Ok(self.read(&with_suffix(path, "A"))?.is_none())
    }
}
