//! Share groups (KIP-932): members lock and acknowledge single records of the same partitions.
//!
//! The group's coordinator stores a [`ShareGroup`]: the members, and each partition's [`Progress`].
//! A partition's leader holds the locks in a [`Window`], and the members' [`Sessions`]. It opens
//! and saves the progress through [`Update`]s.

mod config;
mod group;
mod progress;
mod sessions;
mod window;

#[cfg(test)]
mod tests;

pub use config::{OffsetReset, Rules, ShareConfig};
pub use group::{ShareGroup, ShareMember, Update, Updated};
pub use progress::Progress;
pub use sessions::{FINAL_EPOCH, SessionError, SessionKey, Sessions};
pub use window::{AckError, Acknowledgement, Acquired, Claim, Window};
#[doc(hidden)]
pub use {
    config::DeadLetterRules,
    progress::{Cause, DeadLetters},
};
