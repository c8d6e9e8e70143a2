//! The conformance suite that every store must pass. Each test case (a *point*) is a public async
//! function over a [`Harness`], and checks one part of the `LogStore` contract. [`points`] lists
//! them.
//!
//! If a harness reports that it cannot simulate a kill or a power cut, the cases that need one
//! return early.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::missing_panics_doc,
    clippy::disallowed_methods,
    reason = "a suite that fails by panicking, and runs on tokio"
)]

pub mod append;
pub mod crash;
// Internal: the simulation uses the example's engine as its server.
#[doc(hidden)]
#[allow(dead_code, reason = "only the example runs `main`")]
#[path = "../../examples/engine.rs"]
pub mod example;
pub mod fencing;
mod fixture;
pub mod gaps;
pub mod gate;
pub mod reading;
pub mod space;

use std::fmt::{self, Debug};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub use fixture::{Fixture, batch, batch_of};

use crate::runtime::Env;
use crate::store::LogStore;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{Fixture as World, is_full_size as full};

/// A store under test, with its underlying storage.
pub trait Harness: Send + Sync + Debug {
    /// The environment that the stores run in.
    fn env(&self) -> Env;

    /// A new broker's handle on the same storage. It owns no logs yet.
    fn broker(&self) -> Arc<dyn LogStore>;

    /// Simulates `kill -9` of a broker: it does no more I/O, but the page cache survives. Returns
    /// `false` if unsupported.
    fn kill(&self, store: &Arc<dyn LogStore>) -> bool;

    /// Simulates a power cut on all brokers; unsynced data may be lost. Returns `false` if
    /// unsupported.
    fn power_cut(&self, seed: u64) -> bool;

    /// The number of syncs of the store's data files so far, or of their equivalent. `None` if the
    /// store has neither.
    fn syncs(&self) -> Option<u64>;

    /// Makes later syncs as slow as a disk's. Appends must queue up behind a sync to share one.
    fn delay_syncs(&self) {}
}

/// Whether the cases run at full size: `FENCEPOST_CONFORMANCE=full`.
pub fn is_full_size() -> bool {
    std::env::var("FENCEPOST_CONFORMANCE").is_ok_and(|size| size == "full")
}

/// Returns `size` in a full-size run, and `small` otherwise.
pub fn full_or<T>(size: T, small: T) -> T {
    if is_full_size() { size } else { small }
}

/// One test case of the suite.
#[derive(Clone, Copy)]
pub struct Point {
    /// The number of its requirement in `docs/store-conformance.md`; 0 if it is not listed there.
    pub number: u8,
    /// The name of its function.
    pub name: &'static str,
    /// Runs it on a fresh harness; panics if the store fails it.
    pub run: Run,
}

/// A test case's function. Its future runs on the caller's runtime.
pub type Run = for<'a> fn(&'a dyn Harness) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

impl Debug for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02} {}", self.number, self.name)
    }
}

/// All test cases. Several may share a requirement number.
pub fn points() -> Vec<Point> {
    macro_rules! points {
        ($($number:literal $module:ident::$name:ident,)*) => {
            vec![$(Point {
                number: $number,
                name: stringify!($name),
                run: |harness| Box::pin($module::$name(harness)),
            }),*]
        };
    }
    points![
        1 append::sizes,
        2 reading::floor,
        2 reading::upto_hides,
        2 gaps::gaps,
        3 reading::small_limit_returns_one_batch,
        3 reading::limit_within,
        4 append::wrong_end_changes_nothing,
        5 append::racing_handles,
        6 fencing::zombie_is_fenced,
        6 fencing::other_owner_fences,
        7 fencing::epochs_only_grow,
        7 fencing::lower_owner_is_refused,
        8 append::groups_are_atomic,
        9 append::pipelined_order,
        9 append::failure_fails_what_is_behind,
        10 append::dropped_commit_commits,
        11 append::group_commit,
        12 crash::acked_survives_kill,
        12 crash::reopen_after_close,
        13 crash::acked_survives_power_cut,
        18 space::trim,
        18 crash::trim_survives_kill,
        19 space::space_is_given_back,
        21 space::delete_and_create_again,
        22 reading::readers_see_committed_prefixes,
        23 reading::watch_loses_no_wakeup,
        24 reading::times,
        32 crash::kill_restart_work_power_cut,
        0 reading::append_time,
        0 fencing::names_of_errors,
        0 space::shards_are_apart,
        0 space::pieces_and_sizes,
    ]
}
