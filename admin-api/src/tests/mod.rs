//! Tests of the admin API through HTTP, against a fake broker.

mod access;
mod actions;
mod console;
mod fake_broker;
mod health;
mod listener;
mod problems;
mod reading;
