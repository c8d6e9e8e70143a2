//! Consumer groups of real clients, and the commands that manage them.

mod members;
mod newer;
mod tools;
