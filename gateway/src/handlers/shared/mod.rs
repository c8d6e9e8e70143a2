//! Code that the handlers of several APIs share.

pub(super) mod audit;
pub(crate) mod config_resource;
pub(crate) mod failed;
pub(super) mod leadership;
pub(super) mod mirror;
pub(super) mod new_offsets;
pub(super) mod offsets_topic;
pub(super) mod operations;
pub(super) mod txn_request;
