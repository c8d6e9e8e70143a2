//! Recovery: replaying a journal when a broker opens it, and the local index that shortens replay.

pub(super) mod base_file;
pub(super) mod file_scan;
pub(super) mod index_logs;
pub(super) mod local_index;
#[cfg(test)]
mod memory_tests;
pub(super) mod open_shard;
pub(super) mod scanner;
mod sled_chunks;
#[cfg(feature = "sled")]
pub(super) mod sled_index;
pub(super) mod source_files;
