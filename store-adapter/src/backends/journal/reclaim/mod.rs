//! Reclaiming disk space: rewriting, merging, compacting and packing closed journal files.

mod backoff;
mod compaction;
mod compaction_filters;
pub(super) mod compaction_queue;
mod copy_frames;
pub(super) mod free;
mod install;
pub(crate) mod merge;
mod move_out;
pub(super) mod pack;
mod read_windows;
pub(super) mod rewriter;
pub(super) mod select_files;
pub(super) mod stale;
