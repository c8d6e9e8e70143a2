//! The proxy, `drill --against` and the rollback, with Apache Kafka and real clients.

mod drill;
mod proxy;
mod rollback;
