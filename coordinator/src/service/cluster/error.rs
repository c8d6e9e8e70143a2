//! Errors from broker startup, topic changes and file operations. The volume is the data directory,
//! which brokers may share; the index directory is local to a broker.

use store_adapter::ids::BrokerId;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::OwnedError;
use uuid::Uuid;

use crate::volume::layout;

/// Why a broker did not start on a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The index directory records a cluster ID, but the volume has no cluster. Most likely the
    /// volume is not mounted.
    #[error(
        "this broker belongs to cluster {remembered}, but the volume has no \
         __cluster/cluster.json; check that the volume is mounted. To start a new cluster instead, \
         delete the file cluster-id in the index directory"
    )]
    VolumeMissing {
        /// The cluster ID in the index directory.
        remembered: String,
    },
    /// The volume belongs to another cluster.
    #[error(
        "this broker belongs to cluster {remembered} according to the file cluster-id in the index \
         directory, but the volume belongs to cluster {found}; check that the data directory and \
         the index directory are the intended ones"
    )]
    OtherCluster {
        /// The cluster ID in the index directory.
        remembered: String,
        /// The cluster ID on the volume.
        found: String,
    },
    /// The volume has no cluster but is not empty.
    #[error(
        "the volume has no __cluster/cluster.json and is not empty (it contains {name:?}); use an \
         empty directory for a new cluster"
    )]
    NotEmpty {
        /// The first unexpected entry.
        name: String,
    },
    /// The volume has an unsupported layout version.
    #[error(
        "the volume has layout version {found}, but this release supports only versions 1 and 2"
    )]
    UnsupportedVersion {
        /// The version.
        found: u32,
    },
    /// A process with the same broker ID is already running.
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
    /// Another broker is using the volume, and this one was started as a single broker.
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
    /// This broker is incompatible with another one running on the volume.
    #[error("cannot join broker {}, which is running on this volume: {why}", .broker.0)]
    CannotJoin {
        /// The other broker.
        broker: BrokerId,
        /// The incompatibility and how to fix it.
        why: String,
    },
    /// Another process of this broker started at the same time.
    #[error("another process with the same broker id took over during startup")]
    TakenOver,
    /// A test rename from the cluster directory to the data directory failed, for example because
    /// they are on different file systems.
    #[error(
        "failed to rename a file from __cluster into the data directory ({0}); both must be on the \
         same file system, and it must support atomic renames"
    )]
    NoRename(VolumeError),
    /// A file required for startup is corrupt.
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
    /// A volume operation failed.
    #[error("failed to access the volume: {0}")]
    Volume(#[from] VolumeError),
    /// The cluster ID file in the index directory cannot be read or written.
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
            OwnedError::Damaged { path, why: reason } => Self::Damaged { path, why: reason },
            OwnedError::NotApplied(error) | OwnedError::MaybeApplied(error) => Self::Volume(error),
        }
    }
}

/// Why a file of this broker was not read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    /// Another instance or controller owns the file, so this process may not change it.
    #[error("another broker process has taken over")]
    Fenced,
    /// This broker is not the partition's leader, or the partition does not exist.
    #[error("this broker is not the leader for the partition")]
    NotLeader,
    /// The file is corrupt. Other files are not affected.
    #[error("{path} is corrupt: {why}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        why: String,
    },
    /// A volume operation failed or its outcome is unknown. Retriable.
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
            OwnedError::Damaged { path, why: reason } => Self::Damaged { path, why: reason },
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
    InvalidName(#[from] crate::service::metadata::topic_name::NameError),
    /// A topic of that name exists.
    #[error("topic {name:?} already exists")]
    AlreadyExists {
        /// The name.
        name: String,
    },
    /// The name differs from an existing one only in `.` versus `_`, so their metric names would
    /// collide. Kafka treats this as an invalid name.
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
        /// The requested count.
        asked: u32,
        /// The limit.
        max: u32,
    },
    /// The cluster would exceed its partition limit.
    #[error("the cluster would exceed its limit of {max} partitions")]
    TooManyPartitions {
        /// The limit.
        max: usize,
    },
    /// The requested partition count is not greater than the current one.
    #[error("the topic already has {have} partitions")]
    NotMorePartitions {
        /// The current count.
        have: u32,
    },
    /// The configs are too large.
    #[error("the topic's configs exceed the limit of {max} bytes")]
    ConfigsTooLarge {
        /// The limit, in bytes.
        max: usize,
    },
    /// No topic has that id.
    #[error("topic id {id} does not exist")]
    UnknownId {
        /// The id.
        id: Uuid,
    },
    /// A topic with this name exists, but its files are corrupt.
    #[error("topic {name:?} exists, but a file in {} is corrupt", layout::topic_dir(.name))]
    Damaged {
        /// The name.
        name: String,
    },
    /// Another broker is the controller.
    #[error("this broker is not the controller")]
    NotController,
    /// A volume operation failed or its outcome is unknown. Retriable.
    #[error("the topic operation could not be completed: {0}")]
    Unavailable(String),
    /// The node has stopped.
    #[error("the broker has stopped")]
    Stopped,
}

pub(super) fn is_disk_full(error: &OwnedError) -> bool {
    use OwnedError::{MaybeApplied, NotApplied};
    matches!(
        error,
        NotApplied(VolumeError::NoSpace { .. }) | MaybeApplied(VolumeError::NoSpace { .. })
    )
}

/// Converts a failed write of a topic's files into the caller's error.
pub(super) fn topic_error(error: OwnedError, name: &str) -> TopicError {
    match error {
        OwnedError::Stale => TopicError::NotController,
        OwnedError::Damaged { .. } => TopicError::Damaged {
            name: name.to_owned(),
        },
        OwnedError::NotApplied(error) | OwnedError::MaybeApplied(error) => {
            TopicError::Unavailable(error.to_string())
        }
    }
}
