//! Real Kafka clients and frameworks against the built broker. Every test belongs to a stage of
//! `scripts/test.sh`, which installs the clients.

mod abandoned;
mod command_clients;
mod console;
mod flights;
mod frameworks;
mod group_clients;
mod groups;
mod inspect;
mod migration;
mod nfs;
mod offsets_topic;
mod pipes;
mod quickstart;
mod racks;
mod rehearsal;
mod security;
mod share;
mod sign_in;
mod suites;
mod timestamps;
mod txn_clients;
