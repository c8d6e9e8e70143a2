//! The coordinator's decisions, as state machines over plain values. Nothing here awaits, locks,
//! reads a clock, opens a file, logs or draws a random number, and nothing depends on the order of
//! a hash map, so tests can replay any sequence of events. Callers do the I/O.

pub mod acl;
pub mod group;
pub mod producer;
pub mod quota;
pub mod txn;
