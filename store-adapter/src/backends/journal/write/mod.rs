//! The write path: a journal's writer task, group commits, file rolls and disk space checks.

mod disk_space;
pub(super) mod group_commit;
pub(super) mod housekeeping;
pub(super) mod publish;
mod roll;
pub(super) mod writer;
