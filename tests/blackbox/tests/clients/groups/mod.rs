//! Consumer groups of real clients, and the commands that manage them.

mod consumer_protocol_disabled;
mod members;
mod tools;
