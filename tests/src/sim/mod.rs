//! The deterministic simulation: the real services over simulated time, volume and network.
//!
//! [`scenario::run`] runs one seed. Brokers start as in production (`gateway::boot`) and receive
//! requests already decoded. Everything outside them is simulated: time and tasks (`World`), the
//! disk (`disk`), the network (`net`), and, for some seeds, the log store (`store`). `history`
//! validates responses during the run, and `check` validates the logs at the end.
//!
//! Some seeds run two brokers on one volume (`scenario::pair`). The simulation writes the
//! assignment and moves partitions, transactional IDs and groups between them. Requests between the
//! two go through `peers`, and markers through the marker queue on the volume. The seeds in
//! [`scenario::TRIO_SEEDS`] run three brokers with the real controller (`scenario::trio`).
//! Those in [`scenario::SHARE_SEEDS`] run a share group (`shares`) on one broker or on three.
//! Those in [`scenario::OUTAGE_SEEDS`] cut brokers off from the store's `server`.

mod admin;
mod check;
mod clients;
mod disk;
mod groups;
mod history;
mod http;
mod instance;
mod net;
mod owners;
mod peers;
mod plan;
mod producer;
mod reader;
pub mod scenario;
mod script;
mod server;
mod shares;
mod store;
mod transport;
mod txns;
