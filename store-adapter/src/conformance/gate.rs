//! A fault-injecting wrapper of the file system ([`Volume`]) for store tests. Operations pass
//! through a gate that can simulate a killed process or fail a chosen operation. It also counts the
//! syncs of *data files*: journal files and sled's `db`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::runtime::BoxFuture;
use crate::volume::memory::StepFault;
use crate::volume::{
    DirEntry, FileRange, Space, Volume, VolumeError, VolumeFile, VolumeFuture, VolumePath,
};

/// One broker's view of a volume. After [`GateVolume::kill`], every new operation hangs forever.
#[derive(Debug, Clone)]
pub struct GateVolume {
    inner: Arc<dyn Volume>,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    is_killed: AtomicBool,
    syncs: Arc<AtomicU64>,
    fail_syncs: AtomicBool,
    full: AtomicBool,
    after_sync: Mutex<Option<BoxFuture<'static, ()>>>,
    scheduled: Mutex<Option<ScheduledFault>>,
    /// Cancelled when the scheduled stop is reached.
    stopped: CancellationToken,
    /// Cancelled to make the stopped operations, and all later ones, fail.
    ended: CancellationToken,
}

/// A scheduled fault.
#[derive(Debug, Clone, Copy)]
struct ScheduledFault {
    /// The number of operations to let through first.
    remaining: u64,
    outcome: Outcome,
}

#[derive(Debug, Clone, Copy)]
enum Outcome {
    /// The operation fails; if `after_apply`, only after it was applied.
    Fail { fault: StepFault, after_apply: bool },
    /// This operation and all later ones block until [`GateVolume::fail_stopped`].
    Stop,
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}

impl Gate {
    async fn intercept<T>(&self, step: VolumeFuture<'_, T>) -> Result<T, VolumeError> {
        if self.is_killed.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let fault_due = self.take_due_fault();
        if self.stopped.is_cancelled() {
            self.ended.cancelled().await;
            return Err(failed(StepFault::Io));
        }
        match fault_due {
            Some(Outcome::Fail { fault, after_apply }) => {
                if after_apply {
                    step.await?;
                }
                Err(failed(fault))
            }
            _ => step.await,
        }
    }

    /// Counts an operation, and returns the scheduled fault if it is due.
    fn take_due_fault(&self) -> Option<Outcome> {
        let mut pending_fault = self.scheduled.lock();
        let scheduled = pending_fault.as_mut()?;
        if scheduled.remaining > 0 {
            scheduled.remaining -= 1;
            return None;
        }
        let outcome = scheduled.outcome;
        *pending_fault = None;
        if matches!(outcome, Outcome::Stop) {
            self.stopped.cancel();
        }
        Some(outcome)
    }
}

fn failed(fault: StepFault) -> VolumeError {
    fault.error(&VolumePath::root().join("injected-fault"))
}

impl GateVolume {
    /// Wraps `inner`; `syncs` counts the syncs of data files.
    pub fn new(inner: Arc<dyn Volume>, syncs: Arc<AtomicU64>) -> Self {
        let gate = Gate {
            syncs,
            ..Gate::default()
        };
        Self {
            inner,
            gate: Arc::new(gate),
        }
    }

    /// Sets whether syncs of data files fail from now on.
    pub fn fail_syncs(&self, fail: bool) {
        self.gate.fail_syncs.store(fail, Ordering::SeqCst);
    }

    /// Sets whether the volume reports zero free space from now on.
    pub fn set_full(&self, full: bool) {
        self.gate.full.store(full, Ordering::SeqCst);
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn fill(&self, full: bool) {
        self.set_full(full);
    }

    /// Runs `work` once, after the next sync of a data file but before that sync returns.
    pub fn after_sync(&self, work: BoxFuture<'static, ()>) {
        *self.gate.after_sync.lock() = Some(work);
    }

    /// Lets `remaining` operations through and fails the next; if `after_apply`, only after
    /// applying it.
    pub fn fail_at(&self, remaining: u64, fault: StepFault, after_apply: bool) {
        let outcome = Outcome::Fail { fault, after_apply };
        *self.gate.scheduled.lock() = Some(ScheduledFault { remaining, outcome });
    }

    /// Lets `remaining` operations through and blocks the rest, leaving the files as a kill would.
    pub fn stop_at(&self, remaining: u64) {
        let outcome = Outcome::Stop;
        *self.gate.scheduled.lock() = Some(ScheduledFault { remaining, outcome });
    }

    /// Cancels the scheduled fault, if it has not been triggered yet.
    pub fn cancel_fault(&self) {
        *self.gate.scheduled.lock() = None;
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn go_on(&self) {
        self.cancel_fault();
    }

    /// Whether no fault is pending: it was triggered, or none was scheduled.
    pub fn has_triggered(&self) -> bool {
        self.gate.scheduled.lock().is_none()
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn has_come(&self) -> bool {
        self.has_triggered()
    }

    /// Whether the stop scheduled by [`Self::stop_at`] was reached.
    pub fn has_stopped(&self) -> bool {
        self.gate.stopped.is_cancelled()
    }

    /// Completes when the stop scheduled by [`Self::stop_at`] is reached.
    pub async fn stopped(&self) {
        self.gate.stopped.cancelled().await;
    }

    /// Releases the stopped operations, which fail with an I/O error.
    pub fn fail_stopped(&self) {
        self.gate.ended.cancel();
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn end(&self) {
        self.fail_stopped();
    }

    /// Simulates the broker's death: every later operation hangs forever.
    pub fn kill(&self) {
        self.gate.is_killed.store(true, Ordering::SeqCst);
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn shut(&self) {
        self.kill();
    }

    fn file<'a>(
        &'a self,
        path: &VolumePath,
        open: VolumeFuture<'a, Arc<dyn VolumeFile>>,
    ) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        let name = path.file_name();
        let is_data_file = name == "db" || name.strip_suffix(".log").is_some();
        Box::pin(async move {
            let inner = self.gate.intercept(open).await?;
            let gate = Arc::clone(&self.gate);
            let file: Arc<dyn VolumeFile> = Arc::new(GateFile {
                inner,
                gate,
                is_data_file,
            });
            Ok(file)
        })
    }
}

impl Volume for GateVolume {
    fn create_new<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.file(path, self.inner.create_new(path))
    }
    fn open<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.file(path, self.inner.open(path))
    }
    fn open_write<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, Arc<dyn VolumeFile>> {
        self.file(path, self.inner.open_write(path))
    }
    fn read<'a>(&'a self, path: &'a VolumePath, max: u64) -> VolumeFuture<'a, Bytes> {
        Box::pin(self.gate.intercept(self.inner.read(path, max)))
    }
    fn rename<'a>(&'a self, from: &'a VolumePath, to: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.rename(from, to)))
    }
    fn remove<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.remove(path)))
    }
    fn remove_dir<'a>(&'a self, path: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.remove_dir(path)))
    }
    fn list<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, Vec<DirEntry>> {
        Box::pin(self.gate.intercept(self.inner.list(dir)))
    }
    fn create_dir_all<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.create_dir_all(dir)))
    }
    fn sync_dir<'a>(&'a self, dir: &'a VolumePath) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.sync_dir(dir)))
    }
    fn space(&self) -> VolumeFuture<'_, Space> {
        if self.gate.full.load(Ordering::SeqCst) {
            return Box::pin(std::future::ready(Ok(Space {
                free: 0,
                total: 1 << 40,
            })));
        }
        Box::pin(self.gate.intercept(self.inner.space()))
    }
}

#[derive(Debug)]
struct GateFile {
    inner: Arc<dyn VolumeFile>,
    gate: Arc<Gate>,
    is_data_file: bool,
}

impl VolumeFile for GateFile {
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        Box::pin(self.gate.intercept(self.inner.write_at(offset, parts)))
    }
    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        Box::pin(self.gate.intercept(self.inner.read_at(offset, len)))
    }
    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        if !self.is_data_file {
            return Box::pin(self.gate.intercept(self.inner.sync_data()));
        }
        self.gate.syncs.fetch_add(1, Ordering::SeqCst);
        if self.gate.fail_syncs.load(Ordering::SeqCst) {
            return Box::pin(std::future::ready(Err(VolumeError::Io {
                path: "a file of the store".to_owned(),
                what: "fdatasync",
                cause: "injected failure".to_owned(),
            })));
        }
        Box::pin(async move {
            self.gate.intercept(self.inner.sync_data()).await?;
            let after = self.gate.after_sync.lock().take();
            if let Some(after) = after {
                after.await;
            }
            Ok(())
        })
    }
    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()> {
        Box::pin(self.gate.intercept(self.inner.allocate(len)))
    }
    fn size(&self) -> VolumeFuture<'_, u64> {
        Box::pin(self.gate.intercept(self.inner.size()))
    }
    fn range(&self, offset: u64, len: usize) -> Option<FileRange> {
        self.inner.range(offset, len)
    }
}
