//! The error of a topic lookup.

/// Why a lookup by name found no topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicLookupError {
    /// The topic does not exist.
    Unknown,
    /// The topic exists but its files are corrupt. Restoring them may bring it back.
    Damaged,
}
