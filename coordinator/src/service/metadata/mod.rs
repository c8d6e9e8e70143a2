//! Cluster metadata in memory: topics, the assignment, feature levels and broker configs. The
//! `cluster` service publishes it, and the other services read it.

pub(super) mod racks;
pub(super) mod settings;
pub(super) mod topic_dirs;
pub(super) mod topic_name;
pub(super) mod view;
