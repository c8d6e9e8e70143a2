//! Why a topic was not created, changed or deleted.

/// Why there is no topic of a name to be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoTopic {
    /// There is none.
    Unknown,
    /// There is one, whose files are damaged: it may be there again when they were restored.
    Damaged,
}
