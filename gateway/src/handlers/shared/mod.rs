//! Code that the handlers of several APIs share.

pub(super) mod config_resource;
pub(super) mod led;
pub(super) mod mirror;
pub(super) mod new_offsets;
pub(super) mod operations;
pub(super) mod txn_request;
