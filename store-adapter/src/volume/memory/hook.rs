//! Fault injection for the simulated file system: a hook runs before and after each operation
//! (*step*).

use std::fmt::Debug;

use bytes::Bytes;

use crate::runtime::BoxFuture;
use crate::volume::{DirEntry, VolumeError, VolumePath};

/// The kind of operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum StepOp {
    /// `Volume::create_new`, `Volume::link` and `Volume::recycle`.
    CreateNew,
    /// `Volume::open` and `Volume::open_write`.
    Open,
    /// `Volume::read`.
    Read,
    /// `Volume::rename` and `Volume::swap`.
    Rename,
    /// `Volume::remove`.
    Remove,
    /// `Volume::remove_dir`.
    RemoveDir,
    /// `Volume::list`.
    List,
    /// `Volume::create_dir_all`.
    CreateDirAll,
    /// `Volume::sync_dir`.
    SyncDir,
    /// `Volume::space`.
    Space,
    /// `VolumeFile::write_at`.
    WriteAt,
    /// `VolumeFile::read_at`.
    ReadAt,
    /// `VolumeFile::sync_data`.
    SyncData,
    /// `VolumeFile::allocate`.
    Allocate,
    /// `VolumeFile::size`.
    Size,
}

impl StepOp {
    /// Whether the step can affect what is visible to a later step or after a power cut.
    pub fn is_mutation(self) -> bool {
        !matches!(
            self,
            Self::Open | Self::Read | Self::List | Self::Space | Self::ReadAt | Self::Size
        )
    }

    #[doc(hidden)] // Former name, kept for compatibility.
    pub fn changes(self) -> bool {
        self.is_mutation()
    }
}

/// One operation on one mount.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Step {
    /// The kind of operation.
    pub op: StepOp,
    /// The path. For an open file, the path by which it was opened.
    pub path: VolumePath,
    /// The new name of a rename.
    pub to: Option<VolumePath>,
    /// Where a positioned read or write begins; otherwise 0.
    pub offset: u64,
    /// How many bytes are read, written or reserved; otherwise 0.
    pub len: u64,
}

impl Step {
    pub(crate) fn new(op: StepOp, path: &VolumePath) -> Self {
        Self {
            op,
            path: path.clone(),
            to: None,
            offset: 0,
            len: 0,
        }
    }

    pub(super) fn range(self, offset: u64, len: u64) -> Self {
        Self {
            offset,
            len,
            ..self
        }
    }
}

/// An error to inject into a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepFault {
    /// EIO.
    Io,
    /// ENOSPC.
    NoSpace,
    /// EROFS.
    ReadOnly,
    /// EMFILE.
    TooManyOpenFiles,
}

impl StepFault {
    /// The error that a step on `path` returns.
    pub(crate) fn error(self, path: &VolumePath) -> VolumeError {
        let name = path.to_string();
        match self {
            Self::Io => super::tree::io(path, "do", "input/output error"),
            Self::NoSpace => VolumeError::NoSpace { path: name },
            Self::ReadOnly => VolumeError::ReadOnly { path: name },
            Self::TooManyOpenFiles => VolumeError::TooManyOpenFiles { path: name },
        }
    }
}

/// The outcome that a hook chooses for a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepOutcome {
    /// The step runs normally.
    Proceed,
    /// The step fails without taking effect. After a failed sync, later syncs do not write its data
    /// either.
    Fail(StepFault),
    /// The step takes effect, but returns an error.
    FailAfter(StepFault),
    /// A write stores a prefix and returns an error. Any other step fails without taking effect.
    FailPartly {
        /// How many bytes are written.
        bytes: u64,
        /// The error.
        fault: StepFault,
    },
    /// The step returns an error. A rename or removal may still be executed later, by
    /// `MemoryVolume::run_delayed`.
    Late(StepFault),
    /// The process crashes before the step: it has no effect and never returns.
    Stop,
    /// The process crashes after the step: it takes effect but never returns.
    StopAfter,
}

/// The result of a step.
#[derive(Debug)]
pub enum StepResult<'a> {
    /// Success without a value.
    Done,
    /// A length, in bytes.
    Number(u64),
    /// The content that was read.
    Bytes(&'a Bytes),
    /// The names that were listed.
    Names(&'a [DirEntry]),
    /// A failure.
    Failed(&'a VolumeError),
}

/// Chooses the outcome of every step of a mount.
pub trait StepHook: Send + Sync + Debug + 'static {
    /// Called before a step, which waits for the future and then has the returned outcome.
    fn before(&self, step: &Step) -> BoxFuture<'static, StepOutcome>;

    /// Called with the result of every step that returns.
    fn after(&self, step: &Step, result: StepResult<'_>) {
        // By default, results are ignored.
        let (_, _) = (step, result);
    }
}
