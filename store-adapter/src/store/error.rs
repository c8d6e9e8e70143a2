//! The errors of a log store.

/// Why a store call failed, and whether it may still have been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A newer leader epoch or shard owner holds the log. Nothing was applied.
    #[error("fenced by a newer leader epoch or shard owner")]
    Fenced,
    /// `expect_end` was not the log end offset. Nothing was applied.
    #[error("the append does not start at the log end offset {end}")]
    EndMismatch {
        /// The log's end offset, queued writes included.
        end: i64,
    },
    /// No such log.
    #[error("the log does not exist")]
    NotFound,
    /// The offset is outside the log.
    #[error("the offset is outside the log's range of {start} to {end}")]
    OutOfRange {
        /// The log start offset.
        start: i64,
        /// The durable log end offset.
        end: i64,
    },
    /// The batch exceeds the store's size limit. Nothing was applied.
    #[error("the batch exceeds the store's limit of {max} bytes")]
    TooLarge {
        /// [`Caps::max_append`](super::Caps::max_append).
        max: usize,
    },
    /// The store is unreachable or at its limit. Nothing was applied; retriable.
    #[error("store unavailable: {0}")]
    Unavailable(String),
    /// The write may have been applied. Reacquire the log and check its end before responding.
    #[error(
        "the outcome of the write is unknown{}",
        if *.fenced { ": the shard has a new owner" } else { "" }
    )]
    Uncertain {
        /// Whether the cause was another owner claiming the shard.
        fenced: bool,
    },
    /// The disk is full. Nothing was applied.
    #[error("{path}: no space left")]
    Full {
        /// The path that could not be written.
        path: String,
    },
    /// The log is corrupt and cannot be served. Other logs are not affected.
    #[error("{path}: {why}")]
    Corrupt {
        /// The location of the corruption.
        path: String,
        /// A description of the corruption.
        why: String,
    },
    /// The shard is offline until it is opened again.
    #[error("store offline: {0}")]
    Offline(String),
    /// The store does not support the operation.
    #[error("not supported by the store: {0}")]
    Unsupported(&'static str),
}

impl StoreError {
    /// The message, without the words that only name its kind.
    #[doc(hidden)]
    pub fn into_reason(self) -> String {
        match self {
            Self::Offline(reason) | Self::Unavailable(reason) => reason,
            error => error.to_string(),
        }
    }
}
