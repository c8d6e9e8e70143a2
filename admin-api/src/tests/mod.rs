//! Tests of the admin API through HTTP, against a fake broker.

mod access;
mod actions;
mod double;
mod health;
mod listener;
mod page;
mod problems;
mod reading;
