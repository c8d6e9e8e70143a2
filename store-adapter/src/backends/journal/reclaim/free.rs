//! Frees deleted and replaced journal files in small steps. Freeing a large file at once can hold
//! up every fsync while the disk discards its blocks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::backends::journal::files::{JournalFiles, path};
use crate::backends::journal::format::file_header::FileId;
use crate::runtime::{Clock, Pace};
use crate::volume::{Shrink, VolumeFile};

/// A smaller file is freed at once.
const LEN_MIN: u64 = 4 << 20;
/// With this many files waiting, the steps pause only if they delay commits.
const BACKLOG: usize = 4;
/// Lets a commit pass between two steps, so that the file system does not join their discards.
const PAUSE: Duration = Duration::from_millis(10);
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// After this many pauses, a file is left to its last reader.
const WAITS_MAX: u32 = 500;

/// Opens a file of `len` bytes that is about to lose its name, if it should be freed in steps.
pub(crate) async fn hold(
    files: &JournalFiles,
    id: FileId,
    len: u64,
) -> Option<Arc<dyn VolumeFile>> {
    let volume = Some(files.volume()).filter(|it| it.is_local() && len > LEN_MIN)?;
    // A disk that is nearly full needs the space now.
    volume
        .space()
        .await
        .ok()
        .filter(|it| it.free / len > 4 * BACKLOG as u64)?;
    volume.open_write(&path(id)).await.ok()
}

/// Files that are durably unlinked.
#[derive(Debug, Default)]
pub(crate) struct Freeing {
    files: VecDeque<Arc<dyn VolumeFile>>,
    pace: Option<Pace>,
    waits: u32,
}

impl Freeing {
    pub(crate) fn push(&mut self, file: Arc<dyn VolumeFile>) {
        // Beyond this, keeping up matters more than latency.
        if self.files.len() < 2 * BACKLOG {
            self.files.push_back(file);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.files.len() >= BACKLOG
    }

    pub(crate) async fn step(&mut self, files: &JournalFiles, clock: &Arc<dyn Clock>) {
        let (Some(file), is_behind) = (self.files.front(), self.is_behind()) else {
            return;
        };
        let pace = self
            .pace
            .get_or_insert_with(|| Pace::new(clock, None).yielding_to(&files.commit_delay));
        let is_idle = clock.monotonic() > files.commit_delay.last_end() + IDLE_AFTER;
        match file.shrink_unlinked().await {
            Ok(Shrink::More) if is_behind || is_idle => pace.throttle(0).await,
            Ok(Shrink::More) => clock.sleep(PAUSE).await,
            Ok(Shrink::InUse) if !is_behind && self.waits < WAITS_MAX => {
                self.waits += 1;
                clock.sleep(PAUSE).await;
            }
            _ => {
                self.files.pop_front();
                (self.pace, self.waits) = (None, 0);
            }
        }
    }
}
