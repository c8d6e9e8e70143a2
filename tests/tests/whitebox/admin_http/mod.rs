//! Checks that the HTTP admin API of a complete broker reports transactions correctly.

mod actions;
pub(crate) mod kit;
mod reading;
mod tools_agree;
mod wire;
