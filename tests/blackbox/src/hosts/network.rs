//! The namespaces of `scripts/test/hosts/with-network.sh`, and partitions between them.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::cluster::Cluster;
use crate::gatewayproc::Gateway;
use crate::process::output;
use crate::servers::Server;
use crate::wallclock::{now, pause, poll_until};

/// Twice `broker.session.timeout.ms`, and longer than the session of a group member.
const SHORTEST_PARTITION: Duration = Duration::from_secs(7);

/// The host of the test itself, the Kafka clients and the store.
pub(crate) const HUB: Host = Host {
    namespace: "hub",
    ip: Ipv4Addr::new(10, 78, 0, 1),
};

/// A network namespace with one address.
#[derive(Clone, Copy, Debug)]
pub struct Host {
    namespace: &'static str,
    pub(crate) ip: Ipv4Addr,
}

impl Host {
    pub(super) fn of_broker(id: usize) -> Self {
        let (namespace, octet) = [("host0", 10), ("host1", 11), ("host2", 12)][id];
        let ip = Ipv4Addr::new(10, 78, 0, octet);
        Self { namespace, ip }
    }

    /// A command that runs on this host. `nsenter` does not fork, so signals reach the program.
    pub(crate) fn command(self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace));
        command.arg(program);
        command
    }

    /// Drops matching packets on arrival, so that their sender gets no error.
    fn drop_packets(self, filter: &str) -> Result<()> {
        let chain = format!("type filter hook input priority 0; {filter} counter drop;");
        self.nft(&format!("table ip cut {{ chain input {{ {chain} }}; }}"))?;
        Ok(())
    }

    fn dropped(self) -> Result<u64> {
        let table = self.nft("list table ip cut")?;
        let mut words = table.split(' ').skip_while(|word| *word != "packets");
        Ok(words.nth(1).context("no counter")?.parse()?)
    }

    fn nft(self, script: &str) -> Result<String> {
        output(self.command("nft").arg(script))
    }
}

pub(super) const PARTITIONS: [Partition; 5] = [
    Partition::PeersOneWay,
    Partition::StoreResponses,
    Partition::PeersBothWays,
    Partition::StoreRequests,
    Partition::StoreBothWays,
];

/// The traffic that one broker loses. It always reaches its data directory and the Kafka clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// The other brokers cannot call it, but it can call them.
    PeersOneWay,
    /// All packets to and from the other brokers.
    PeersBothWays,
    /// Its packets to the store.
    StoreRequests,
    /// The store still executes the requests that arrive.
    StoreResponses,
    /// All packets to and from the store.
    StoreBothWays,
}

impl Partition {
    /// The partition lasts at least until the affected brokers report it. A broker that loses its
    /// state must also lose its work to the others, and is left marked as down.
    pub(super) fn inject(self, id: usize, store: &Server, cluster: &mut Cluster) -> Result<()> {
        let state = cluster.brokers[id].options().state.as_ref();
        let loses_state = state.is_some_and(|state| state.port() == store.port())
            && !matches!(self, Self::PeersOneWay | Self::PeersBothWays);
        let filters = self.filters(id, store, cluster)?;
        for (host, filter) in &filters {
            host.drop_packets(filter)?;
        }
        let start = now();
        let symptoms = if loses_state {
            cluster.mark_down(id);
            cluster.await_takeover()?;
            vec![(id, "[-]".to_owned())]
        } else {
            if self == Self::StoreBothWays {
                cluster.await_idle(id)?;
            }
            self.symptoms(id)
        };
        for (witness, symptom) in symptoms {
            await_symptom(&cluster.brokers[witness], &symptom)
                .with_context(|| format!("{self:?} of broker {id}, at broker {witness}"))?;
        }
        let (lasted, mut dropped) = (now() - start, 0);
        pause(SHORTEST_PARTITION.saturating_sub(lasted));
        for (host, _) in filters {
            dropped += host.dropped()?;
            host.nft("delete table ip cut")?;
        }
        ensure!(dropped > 0, "{self:?} of broker {id} dropped no packet");
        println!("{self:?} of broker {id}: reported after {lasted:.1?}, {dropped} packets dropped");
        Ok(())
    }

    /// The packets that each host drops, in nftables syntax.
    fn filters(self, id: usize, store: &Server, cluster: &Cluster) -> Result<Vec<(Host, String)>> {
        let [own, second, third] = [0, 1, 2].map(|n| Host::of_broker((id + n) % 3));
        let peer = cluster.status()?["members"][id]["peer"].take();
        let peer: SocketAddr = serde_json::from_value(peer)?;
        let ports: Vec<String> = store.ports().map(|port| port.to_string()).collect();
        let store = format!("{{ {} }}", ports.join(", "));
        let requests = (HUB, format!("ip saddr {} tcp dport {store}", own.ip));
        let responses = (own, format!("ip saddr {} tcp sport {store}", HUB.ip));
        let from_peers = format!("ip saddr {{ {}, {} }}", second.ip, third.ip);
        let from_own = |host| (host, format!("ip saddr {}", own.ip));
        Ok(match self {
            Self::PeersOneWay => vec![(own, format!("{from_peers} tcp dport {}", peer.port()))],
            Self::PeersBothWays => vec![(own, from_peers), from_own(second), from_own(third)],
            Self::StoreRequests => vec![requests],
            Self::StoreResponses => vec![responses],
            Self::StoreBothWays => vec![requests, responses],
        })
    }

    /// The brokers that must notice, each with the text that its `/readyz` shows.
    fn symptoms(self, id: usize) -> Vec<(usize, String)> {
        let unreachable = |from, to| (from, format!("cannot reach broker {to}"));
        let others = [(id + 1) % 3, (id + 2) % 3];
        let inbound = others.map(|other| unreachable(other, id));
        match self {
            Self::PeersOneWay => inbound.into(),
            Self::PeersBothWays => [inbound, others.map(|other| unreachable(id, other))].concat(),
            Self::StoreRequests | Self::StoreResponses | Self::StoreBothWays => {
                vec![(id, "[-]shards".to_owned())]
            }
        }
    }
}

fn await_symptom(broker: &Gateway, symptom: &str) -> Result<()> {
    let checks = || broker.get("/readyz?verbose");
    let is_shown = || checks().is_ok_and(|checks| checks.contains(symptom));
    ensure!(
        poll_until(Duration::from_mins(2), Duration::from_millis(200), is_shown),
        "/readyz does not report {symptom:?}: {:?}",
        checks()
    );
    Ok(())
}
