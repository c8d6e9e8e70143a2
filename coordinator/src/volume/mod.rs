//! The paths and formats of the coordinator's files on the *volume*, the directory tree that all
//! brokers share.
//!
//! This module does no I/O. [`crate::service`] reads and replaces the files through
//! `store_adapter::volume`, which checks ownership.

pub mod format;
pub mod layout;
