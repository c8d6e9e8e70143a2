//! The journal's on-disk format: file headers, entries (frames) and their payloads, file indexes,
//! and the JSON files that record each file's final length (its seal) and the newest file's name.

pub(super) mod compacted;
pub(super) mod extents;
pub(crate) mod file_header;
pub(super) mod frame;
pub(crate) mod json;
pub(super) mod newest_file;
pub(super) mod payload;
pub(super) mod seals;
