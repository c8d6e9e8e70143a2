//! The on-disk format: file headers, frames, payloads, file indexes, seals and `newest.json`.

pub(super) mod extents;
pub(crate) mod file_header;
pub(super) mod frame;
pub(super) mod newest_file;
pub(super) mod payload;
pub(super) mod seals;
