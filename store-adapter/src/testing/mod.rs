//! Test doubles for Fencepost's own crates, behind the feature `testing`. This module is internal,
//! and may change in any release.

mod clocks;
mod node;
mod runtime;
mod store;
mod world;

pub use clocks::{ManualClock, MappedClock, Sleeps};
pub use runtime::{SeededRandom, WorkerRuntime};
pub use store::{HookedStore, StoreHooks};
pub use world::{NodeId, Order, RunError, World};
