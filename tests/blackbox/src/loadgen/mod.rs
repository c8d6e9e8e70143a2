//! Load generator: replays pre-encoded record batches over raw sockets, fetches them back, or runs
//! transactions, at full speed or at a fixed rate.
//!
//! It is designed to use little CPU next to the broker on a small machine. It has one thread and
//! one epoll loop. Each request is a few dozen patched bytes around a shared payload, sent with
//! writev, and responses are parsed in place. Producers are idempotent. A patched batch's CRC is
//! combined from those of its header and the payload, so no payload byte is read per request.
//!
//! Many transactional IDs share a few connections. Each runs its transactions in sequence,
//! and the requests of all IDs are pipelined. These frames are small and encoded individually.
//!
//! At a fixed rate, latency is measured from when the request was *due*, so it includes the time
//! spent waiting for a stalled broker. Any error code, gap in fetched offsets or lost connection
//! fails the run: there is no partial result.
//!
//! All this needs one broker to serve the whole load. `transact --follow` works on a cluster.

pub mod churn;
mod config;
mod engine;
mod fetch;
mod follow;
#[cfg_attr(target_os = "linux", path = "epoll.rs")]
mod poller;
mod produce;
mod report;
mod response;
mod run;
mod template;
mod transact;
mod wire;

pub use config::{Args, Mode, StartAt};
pub use follow::{Router, TxnProducer};
pub use report::{Latency, Report};
pub use run::run;
