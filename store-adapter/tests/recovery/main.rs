//! How the journal handles torn, corrupt and missing files, and I/O errors.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::case_sensitive_file_extension_comparisons,
    clippy::disallowed_methods,
    reason = "tests fail by panicking"
)]

mod bulk_read;
mod checkpoint;
mod compaction;
mod compaction_cost;
mod compaction_races;
mod corpus;
mod failing;
mod faults;
mod flips;
#[cfg(target_os = "linux")]
mod freeing;
mod index;
mod merge;
mod moves;
mod newest;
mod packing;
mod reading;
mod reclaim_faults;
mod rewrite;
mod space;
mod support;
mod tail;
mod together;
mod torn;
mod unreadable;
mod unsynced;
mod zero_copy;
