//! An open file of the simulated file system. Each operation runs as a [`Step`], which a test's
//! hook can delay or fail.

use std::sync::Arc;

use bytes::Bytes;

use super::tree::{self, FileRef, Tree};
use super::{MemoryVolume, Step, StepOp, StepResult, bytes_result, power_was_cut, unit_result};
use crate::volume::{FileRange, VolumeError, VolumeFile, VolumeFuture, VolumePath};

/// An open file of a [`MemoryVolume`].
#[derive(Debug)]
pub(super) struct MemoryFile {
    volume: MemoryVolume,
    path: VolumePath,
    file: FileRef,
    writable: bool,
    /// The number of power cuts before it was opened.
    generation: u64,
    /// Marks the name as open on a simulated NFS client.
    _in_use: Option<Arc<VolumePath>>,
}

impl MemoryFile {
    pub(super) fn handle(
        volume: &MemoryVolume,
        tree: &Tree,
        (path, file): (&VolumePath, FileRef),
        writable: bool,
    ) -> Arc<dyn VolumeFile> {
        file.lock().handles += 1;
        Arc::new(Self {
            volume: volume.clone(),
            path: path.clone(),
            file,
            writable,
            generation: tree.generation,
            _in_use: volume.use_name(path),
        })
    }

    /// Runs a step on this handle. It fails after a power cut, even if the mount survives.
    /// `operation` receives a limit on the bytes it may write.
    fn step<'a, T: Send + 'a>(
        &'a self,
        step: Step,
        to_result: fn(&T) -> StepResult<'_>,
        operation: impl FnOnce(&mut Tree, u64) -> Result<T, VolumeError> + Send + 'a,
    ) -> VolumeFuture<'a, T> {
        Box::pin(self.volume.step(step, to_result, move |tree, limit| {
            if tree.generation != self.generation {
                return Err(power_was_cut(&self.path));
            }
            operation(tree, limit)
        }))
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        self.file.lock().handles -= 1;
    }
}

impl VolumeFile for MemoryFile {
    fn write_at<'a>(&'a self, offset: u64, parts: &'a [Bytes]) -> VolumeFuture<'a, ()> {
        let len = parts.iter().map(|part| part.len() as u64).sum();
        let step = Step::new(StepOp::WriteAt, &self.path).range(offset, len);
        self.step(step, unit_result, move |tree, limit| {
            if !self.writable {
                return Err(tree::io(&self.path, "write", "opened for reading"));
            }
            tree.write(&self.path, &self.file, offset, parts, limit)
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> VolumeFuture<'_, Bytes> {
        let step = Step::new(StepOp::ReadAt, &self.path).range(offset, len as u64);
        self.step(step, bytes_result, move |_, _| {
            Ok(self.file.lock().read(offset, len))
        })
    }

    fn sync_data(&self) -> VolumeFuture<'_, ()> {
        let step = Step::new(StepOp::SyncData, &self.path);
        self.step(step, unit_result, |_, limit| {
            let mut file = self.file.lock();
            // A limit of 0 means that the hook has injected a sync failure.
            if limit == 0 {
                file.fail_sync();
            } else {
                file.sync();
            }
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> VolumeFuture<'_, ()> {
        let step = Step::new(StepOp::Allocate, &self.path).range(0, len);
        self.step(step, unit_result, move |tree, _| {
            if !self.writable {
                return Err(tree::io(&self.path, "reserve", "opened for reading"));
            }
            tree.allocate(&self.path, &self.file, len)
        })
    }

    fn size(&self) -> VolumeFuture<'_, u64> {
        let step = Step::new(StepOp::Size, &self.path);
        self.step(
            step,
            |len| StepResult::Number(*len),
            |_, _| Ok(self.file.lock().len()),
        )
    }

    fn range(&self, _offset: u64, _len: usize) -> Option<FileRange> {
        None
    }
}
