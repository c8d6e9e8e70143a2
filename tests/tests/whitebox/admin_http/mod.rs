//! The admin surface of a whole broker, through HTTP: what it says of transactions must be so.

mod actions;
pub(crate) mod kit;
mod reading;
mod three_ways;
mod wire;
