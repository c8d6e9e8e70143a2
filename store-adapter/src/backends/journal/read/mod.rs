//! The read path: locating a log's batches in journal files and returning them.

pub(super) mod bulk;
pub(super) mod errors;
mod extract_batches;
mod offset_ranges;
mod plan;
pub(super) mod prefetch;
pub(super) mod reader;
mod runs;
mod scan;
pub(super) mod segment_list;
mod source;
pub(super) mod tail;
pub(super) mod tasks;
mod time_lookup;
pub(super) mod together;
pub(super) mod zero_copy;
