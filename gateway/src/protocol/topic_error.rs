//! The errors of requests that create, alter or delete topics.

/// Why a topic request failed. `handlers::error_code` maps each reason to a Kafka error code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// The name is not one that Kafka allows.
    #[error("Topic name is invalid: {0}")]
    InvalidName(String),
    /// The topic exists, or its name collides with one that differs only in `.` and `_`.
    #[error("{0}")]
    Exists(String),
    /// There is no such topic.
    #[error("This server does not host this topic-partition.")]
    Unknown,
    /// Too many partitions in one topic.
    #[error("Invalid partition count {asked}: a topic must have 1 to {max} partitions.")]
    TooManyPartitions {
        /// Requested partition count.
        asked: u32,
        /// Highest allowed partition count.
        max: u32,
    },
    /// The topic's files are corrupt.
    #[error("{0}")]
    Damaged(String),
    /// The new partition count is not higher than the current one.
    #[error("{0}")]
    NotMorePartitions(String),
    /// The cluster's partition limit would be exceeded.
    #[error("{0}")]
    NoRoom(String),
    /// A config is unknown or invalid.
    #[error("{0}")]
    InvalidConfig(String),
    /// A broker config is invalid, or cannot be changed at runtime.
    #[error("{0}")]
    NotDynamic(String),
    /// Another broker is the controller.
    #[error("This is not the correct controller for this cluster.")]
    NotController,
    /// The change may or may not have been applied. The client should retry.
    #[error("The change may not have been saved; retry the request. Cause: {0}")]
    Unavailable(String),
}
