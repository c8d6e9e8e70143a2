//! Why a broker does not start, and why a topic or a file was not changed.

use store_adapter::ids::BrokerId;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::OwnedError;
use uuid::Uuid;

use crate::volume::layout;

/// Why a broker did not start on a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The data directory belongs to a cluster, and the volume to none: most likely it is not
    /// mounted.
    #[error(
        "this broker belongs to cluster {remembered}, but the volume has no \
         __cluster/cluster.json; check that the volume is mounted. To start a new cluster instead, \
         delete the file cluster-id in the index directory"
    )]
    VolumeMissing {
        /// The cluster that was remembered.
        remembered: String,
    },
    /// The volume belongs to another cluster.
    #[error(
        "this broker belongs to cluster {remembered} according to the file cluster-id in the index \
         directory, but the volume belongs to cluster {found}; check that the data directory and \
         the index directory are the intended ones"
    )]
    OtherCluster {
        /// The cluster that was remembered.
        remembered: String,
        /// The cluster of the volume.
        found: String,
    },
    /// The volume has no cluster yet something is on it.
    #[error(
        "the volume has no __cluster/cluster.json and is not empty (it contains {name:?}); use an \
         empty directory for a new cluster"
    )]
    NotEmpty {
        /// What was found first.
        name: String,
    },
    /// The volume was written by another version.
    #[error(
        "the volume has layout version {found}, but this release supports only versions 1 and 2"
    )]
    UnsupportedVersion {
        /// The version.
        found: u32,
    },
    /// The same broker runs already.
    #[error(
        "broker {} is already running on host {host} as process {pid}; stop that process, or give \
         this broker another --broker-id to join it",
        .broker.0
    )]
    RunsAlready {
        /// The broker.
        broker: BrokerId,
        /// Its host.
        host: String,
        /// Its process id there.
        pid: u32,
    },
    /// Another broker uses the volume, and this one was started alone.
    #[error(
        "broker {} is using this volume on host {host} (process {pid}), but this broker was \
         started as a single broker; stop that process or use a different data directory",
        .broker.0
    )]
    NotAlone {
        /// The other broker.
        broker: BrokerId,
        /// Its host.
        host: String,
        /// Its process id there.
        pid: u32,
    },
    /// This broker cannot be in one cluster with another that runs on the volume.
    #[error("cannot join broker {}, which is running on this volume: {why}", .broker.0)]
    CannotJoin {
        /// The other broker.
        broker: BrokerId,
        /// What differs, and what to do.
        why: String,
    },
    /// Another process of this broker started at the same time.
    #[error("another process with the same broker id took over during startup")]
    TakenOver,
    /// The cluster directory and the data directory are not one file system.
    #[error(
        "failed to rename a file from __cluster into the data directory ({0}); both must be on the \
         same file system, and it must support atomic renames"
    )]
    NoRename(VolumeError),
    /// A file that nothing can go on without is damaged.
    #[error(
        "{path} is corrupt: {why}. Restore it from a backup; any readable content was copied to \
         __cluster/quarantine"
    )]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// The volume did not do it.
    #[error("failed to access the volume: {0}")]
    Volume(#[from] VolumeError),
    /// The remembered cluster id can't be read or written.
    #[error("failed to read or write the local cluster id file: {0}")]
    Identity(String),
    /// The store cannot be used with this volume.
    #[error("failed to open the store: {0}")]
    Store(String),
    /// The process is shutting down.
    #[error("the broker was stopped during startup")]
    Stopped,
}

impl From<OwnedError> for StartError {
    fn from(error: OwnedError) -> Self {
        match error {
            OwnedError::Stale => Self::TakenOver,
            OwnedError::Damaged { path, why } => Self::Damaged { path, why },
            OwnedError::NotApplied(error) | OwnedError::MaybeApplied(error) => Self::Volume(error),
        }
    }
}

/// Why a file of this broker was not read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// Another instance or controller owns the file: this process serves no longer.
    #[error("another broker process has taken over")]
    Fenced,
    /// Not led here, or no such partition.
    #[error("this broker is not the leader for the partition")]
    NotLeader,
    /// The file is damaged; others are not affected.
    #[error("{path} is corrupt: {why}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// The volume did not do it, or its outcome is not known; may be tried again.
    #[error("the volume is unavailable: {0}")]
    Unavailable(String),
    /// The node has stopped.
    #[error("the broker has stopped")]
    Stopped,
}

impl From<OwnedError> for NodeError {
    fn from(error: OwnedError) -> Self {
        match error {
            OwnedError::Stale => Self::Fenced,
            OwnedError::Damaged { path, why } => Self::Damaged { path, why },
            OwnedError::NotApplied(error) | OwnedError::MaybeApplied(error) => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

/// Why a topic was not created, changed or deleted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// Not a legal name.
    #[error(transparent)]
    InvalidName(#[from] super::topic_name::NameError),
    /// A topic of that name exists.
    #[error("topic {name:?} already exists")]
    AlreadyExists {
        /// The name.
        name: String,
    },
    /// The name differs from an existing one in `.` and `_` only, which metric names can't tell
    /// apart. Kafka answers it like an illegal name.
    #[error("topic {name:?} collides with the existing topic {existing:?}")]
    Collides {
        /// The name.
        name: String,
        /// The existing topic.
        existing: String,
    },
    /// The number of partitions is out of range.
    #[error("the number of partitions must be between 1 and {max}, but is {asked}")]
    InvalidPartitions {
        /// What was asked for.
        asked: u32,
        /// The most.
        max: u32,
    },
    /// The cluster has as many partitions as it takes.
    #[error("the cluster would exceed its limit of {max} partitions")]
    TooManyPartitions {
        /// The most.
        max: usize,
    },
    /// A topic does not shrink, and stays what it is only when nobody asks.
    #[error("the topic already has {have} partitions")]
    NotMorePartitions {
        /// How many it has.
        have: u32,
    },
    /// The configs are too large.
    #[error("the topic's configs exceed the limit of {max} bytes")]
    ConfigsTooLarge {
        /// The most.
        max: usize,
    },
    /// No topic has that id.
    #[error("topic id {id} does not exist")]
    UnknownId {
        /// The id.
        id: Uuid,
    },
    /// The files of the topic of that name are damaged.
    #[error("topic {name:?} exists, but a file in {} is corrupt", layout::topic_dir(.name))]
    Damaged {
        /// The name.
        name: String,
    },
    /// Another broker is the controller.
    #[error("this broker is not the controller")]
    NotController,
    /// The volume did not do it, or its outcome is not known; may be tried again.
    #[error("the topic operation could not be completed: {0}")]
    Unavailable(String),
    /// The node has stopped.
    #[error("the broker has stopped")]
    Stopped,
}
