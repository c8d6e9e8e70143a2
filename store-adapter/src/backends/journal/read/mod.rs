//! The read path: locating a log's batches in journal files and returning them.

pub(super) mod bulk;
pub(super) mod errors;
mod extract_batches;
mod offset_ranges;
pub(super) mod prefetch;
pub(super) mod reader;
pub(super) mod segment_list;
pub(super) mod tail;
mod time_lookup;
pub(super) mod zero_copy;
