//! The idempotent and transactional producer.

pub mod sender;
pub mod session;

/// Batch size in bytes that triggers a send. It is below every broker's default limit.
pub const BATCH_LEN: usize = 512 << 10;
/// Pending bytes across all partitions that trigger a send.
pub const PENDING_LEN: usize = 4 << 20;
