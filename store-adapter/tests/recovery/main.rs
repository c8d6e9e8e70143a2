//! How the journal handles torn, corrupt and missing files, and I/O errors.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::case_sensitive_file_extension_comparisons,
    clippy::disallowed_methods,
    reason = "tests fail by panicking"
)]

mod checkpoint;
mod corpus;
mod failing;
mod faults;
mod flips;
mod held;
mod hindered;
mod index;
mod joined;
mod newest;
mod pace;
mod passing;
mod reading;
mod rewrite;
mod sift;
mod space;
mod support;
mod through;
mod torn;
mod unreadable;
mod unsynced;
