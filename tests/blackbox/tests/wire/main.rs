//! Black-box tests of the wire protocol. Every test uses a raw client over TCP and expects Kafka's
//! error codes as literals.
//!
//! The suite starts Fencepost by default. `FENCEPOST_WIRE_TARGET=kafka` starts Apache Kafka
//! instead, which validates the expectations. `differences.rs` lists every deliberate difference
//! with its reason. Tests of Fencepost's own durability are skipped on Kafka.
//! `FENCEPOST_WIRE_STORE` sets the brokers' `--store`; `scripts/test.sh` uses it to repeat
//! store-dependent tests on other stores. With a store on a server,
//! `FENCEPOST_WIRE_STATE=postgres:` adds `--state`.

#[macro_use]
mod macros;

mod admin_tools;
mod apis;
mod bodies;
mod broker_configs;
mod brokers;
mod cluster;
mod command;
mod compaction;
mod compression;
mod configs;
mod console;
mod consumer_groups;
mod corruption;
mod create_partitions;
mod describe;
mod differences;
mod duplicate_entries;
mod errors;
mod frames;
mod fsyncs;
mod full_disk;
mod groups;
mod hostile;
mod idempotence;
mod kill;
mod kit;
mod log_dirs;
mod malformed;
mod migration;
mod names;
mod offsets;
mod offsets_topic;
mod opened;
mod order;
mod parked;
mod pipeline;
mod polling;
mod proxy;
mod quotas;
mod reading;
mod records;
#[cfg(target_os = "linux")]
mod replay;
mod retention;
mod security;
mod sessions;
mod share;
mod streams;
mod tools;
mod topics;
mod transactions;
mod trimming;
mod txn_apis;
mod unread;
mod virtual_replicas;
mod zero_copy;
