//! Checks that the HTTP admin API of a complete broker reports transactions correctly.

mod actions;
pub(crate) mod kit;
mod reading;
mod three_ways;
mod wire;
