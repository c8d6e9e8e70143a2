//! Brokers in network namespaces that share no directory, and keep their state in PostgreSQL.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::network::{Host, Partition};
use crate::cluster::Cluster;
use crate::gatewayproc::GatewayOptions;
use crate::wallclock::{now, pause};

/// Longer than `broker.session.timeout.ms`.
const STORE_OUTAGE: Duration = Duration::from_secs(5);

/// Their number is odd, so that two passes apply each to the controller and to a follower.
pub const FAULTS: [Fault; 13] = [
    Fault::Kill,
    Fault::Cut(Partition::StoreBothWays),
    Fault::Pause,
    Fault::Failover,
    Fault::Cut(Partition::PeersBothWays),
    Fault::KillAll,
    Fault::Cut(Partition::StoreResponses),
    Fault::StoreRestart,
    Fault::Cut(Partition::PeersOneWay),
    Fault::Cut(Partition::StoreRequests),
    Fault::RollingRestart,
    Fault::Kill,
    Fault::CutFromRecords,
];

/// A fault. Its injection fails if it does not take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A broker gets SIGKILL, and returns after the takeover.
    Kill,
    /// All brokers get SIGKILL, so that only the servers have any data.
    KillAll,
    /// A broker gets SIGSTOP, and resumes after the takeover.
    Pause,
    /// Each broker in turn gets SIGTERM and returns.
    RollingRestart,
    /// A broker loses its peers, or the database with the state.
    Cut(Partition),
    /// A broker loses the server with the records.
    CutFromRecords,
    /// PostgreSQL's primary gets SIGKILL, and its synchronous standby is promoted.
    Failover,
    /// The server with the records gets SIGKILL and returns. After a failover, that is the standby.
    StoreRestart,
}

impl Fault {
    pub(super) fn inject(self, id: usize, cluster: &mut Cluster) -> Result<()> {
        let GatewayOptions { server, state, .. } = cluster.brokers[id].options().clone();
        let (store, state) = server.zip(state).context("the brokers have no servers")?;
        let start = now();
        match self {
            Self::Kill => cluster.kill(id).and_then(|()| cluster.await_takeover())?,
            Self::KillAll => (0..3).try_for_each(|id| cluster.kill(id))?,
            Self::Pause => cluster.pause(id).and_then(|()| cluster.await_takeover())?,
            Self::RollingRestart => cluster.roll()?,
            Self::Cut(partition) => partition.inject(id, &state, cluster)?,
            Self::CutFromRecords => Partition::StoreBothWays.inject(id, &store, cluster)?,
            Self::Failover => state.fail_over()?,
            Self::StoreRestart => {
                store.kill()?;
                pause(STORE_OUTAGE);
                store.restart()?;
            }
        }
        for id in 0..3 {
            ensure!(!disk(id).exists(), "broker {id} wrote to its disk");
        }
        // `heal` would hide the exit of a broker that was only paused or cut off.
        if !matches!(self, Self::Kill | Self::KillAll) {
            let is_running = cluster.brokers[id].process().is_running()?;
            ensure!(is_running, "broker {id} exited during {self:?}");
        }
        cluster.heal()?;
        println!("{self:?} ended after {:.1?}", now() - start);
        Ok(())
    }
}

pub(super) fn place(id: usize, options: &mut GatewayOptions) {
    options.host = Some(Host::of_broker(id));
    options.mount = Some(disk(id));
}

/// A broker's data directory. It must never exist, so every restart is one with an empty disk.
fn disk(id: usize) -> PathBuf {
    format!("disk-{id}").into()
}
