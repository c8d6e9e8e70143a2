//! The broker under test. It can be killed and restarted on the same port and directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};

use super::deadline::{Deadline, POLL_INTERVAL, pause};
use super::input::PARTITIONS;
use super::watermarks::WatermarkClient;
use crate::cluster::{Cluster, place_in_rack};
use crate::gatewayproc::{Gateway, GatewayOptions};
use crate::hosts::{Hosts, network};
use crate::oracle::{KafkaNode, OracleOptions};
use crate::servers::{Product, Server};

const START_LIMIT: Duration = Duration::from_mins(4);
const SERVER_OUTAGE: Duration = Duration::from_secs(2);

/// The kind of broker under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The gateway.
    Fencepost,
    /// Three Fencepost brokers. Their outages are in turn a kill, a pause and a rolling restart.
    Cluster,
    /// A node of Apache Kafka, to prove that the suite expects what Kafka does.
    Kafka,
}

impl Kind {
    /// Fencepost, unless `FENCEPOST_FLIGHTS_BROKER` says `kafka`.
    ///
    /// # Errors
    /// If the variable has another value.
    pub fn from_env() -> anyhow::Result<Self> {
        match std::env::var("FENCEPOST_FLIGHTS_BROKER").as_deref() {
            Err(_) | Ok("fencepost") => Ok(Self::Fencepost),
            Ok("kafka") => Ok(Self::Kafka),
            Ok("cluster") => Ok(Self::Cluster),
            Ok(other) => bail!("FENCEPOST_FLIGHTS_BROKER={other}: use fencepost, cluster or kafka"),
        }
    }
}

/// Where Fencepost runs, and where it keeps its data.
#[derive(Debug, Default)]
pub struct Deployment {
    /// The server that keeps the records, if it is not the embedded store.
    pub store: Option<Product>,
    /// Whether the volume is in PostgreSQL. On [`Hosts::Stateless`] it always is.
    pub has_state: bool,
    /// Whether records move from PostgreSQL to MinIO.
    pub has_archive: bool,
    /// The binary that a cluster starts with. Each of its first outages then upgrades one broker to
    /// the binary under test.
    pub binary: Option<PathBuf>,
    /// The hosts of a cluster.
    pub hosts: Option<Hosts>,
    /// The numbers of brokers that a cluster has in turn, if it is not always three.
    pub sizes: &'static [usize],
    /// Whether the brokers are in racks. Each outage then kills the controller's rack.
    pub has_racks: bool,
}

/// A running or killed broker, with its directory and port.
#[derive(Debug)]
pub struct Broker {
    node: Node,
    address: SocketAddr,
    /// The store's server, and the number of outages so far. It is killed and restarted before
    /// every other one, and its archive before the rest.
    server: Option<(Arc<Server>, usize)>,
    has_racks: bool,
}

#[derive(Debug)]
enum Node {
    Fencepost(Gateway),
    /// With the number of outages so far.
    Cluster(Cluster, usize),
    Kafka(KafkaNode),
}

impl Broker {
    /// Starts a broker with its files in `dir` and waits until it serves.
    ///
    /// # Errors
    /// If the program is missing, ends, or does not get ready.
    pub fn start(kind: Kind, dir: &Path) -> anyhow::Result<Self> {
        Self::start_with(kind, dir, &[])
    }

    /// [`Broker::start`] with additional settings, by Kafka's names.
    ///
    /// # Errors
    /// See [`Broker::start`].
    pub fn start_with(kind: Kind, dir: &Path, settings: &[(&str, &str)]) -> anyhow::Result<Self> {
        Self::start_on(kind, Deployment::default(), dir, settings)
    }

    /// [`Broker::start_with`] in another deployment.
    #[allow(clippy::too_many_lines, reason = "one arm for each kind")]
    pub fn start_on(
        kind: Kind,
        Deployment {
            store,
            has_state,
            has_archive,
            binary,
            hosts,
            sizes,
            has_racks,
        }: Deployment,
        dir: &Path,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let start_server = |product| match hosts {
            Some(Hosts::Network | Hosts::Stateless(_)) => {
                Server::start_at(product, network::HUB.ip)
            }
            _ => Server::start(product),
        };
        let server = store.map(start_server).transpose()?;
        server
            .as_deref()
            .filter(|_| has_archive)
            .map(Server::add_archive);
        let is_stateless = matches!(hosts, Some(Hosts::Stateless(_)));
        let state = match (has_state || is_stateless, store) {
            (true, Some(Product::Postgres)) => server.clone(),
            (true, _) => Some(start_server(Product::Postgres)?),
            (false, _) => None,
        };
        if is_stateless && let Some(state) = &state {
            state.start_partner()?;
        }
        let mut overrides = vec![format!("num.partitions={PARTITIONS}")];
        overrides.extend(settings.iter().map(|(key, value)| format!("{key}={value}")));
        let options = GatewayOptions {
            overrides,
            server: server.clone(),
            state,
            binary,
            ..GatewayOptions::default()
        };
        let (node, address) = match kind {
            Kind::Fencepost => {
                let gateway = Gateway::start(&dir.join("data"), &options)?;
                let address = gateway.address().parse()?;
                (Node::Fencepost(gateway), address)
            }
            Kind::Cluster => {
                let mut cluster = Cluster::default();
                cluster.resize(*sizes.first().unwrap_or(&3), &dir.join("data"), |id| {
                    let mut options = options.clone();
                    if let Some(hosts) = hosts {
                        hosts.place(id, &mut options);
                    }
                    if has_racks {
                        place_in_rack(id, options)
                    } else {
                        options
                    }
                })?;
                let address = cluster.bootstrap().parse()?;
                (Node::Cluster(cluster, 0), address)
            }
            Kind::Kafka => {
                let options = OracleOptions {
                    heap_mib: 512,
                    parent_dir: Some(dir.to_owned()),
                    properties: settings
                        .iter()
                        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                        .collect(),
                    ..OracleOptions::default()
                };
                let node = KafkaNode::start(&options)?;
                let address = node.address().parse()?;
                (Node::Kafka(node), address)
            }
        };
        let server = server.map(|server| (server, 0));
        let broker = Self {
            node,
            address,
            server,
            has_racks,
        };
        if kind != Kind::Cluster {
            broker.await_response()?;
        }
        Ok(broker)
    }

    /// The kind of broker.
    pub fn kind(&self) -> Kind {
        match self.node {
            Node::Fencepost(_) => Kind::Fencepost,
            Node::Cluster(..) => Kind::Cluster,
            Node::Kafka(_) => Kind::Kafka,
        }
    }

    /// The brokers of [`Kind::Cluster`].
    pub fn cluster(&mut self) -> anyhow::Result<&mut Cluster> {
        match &mut self.node {
            Node::Cluster(cluster, _) => Ok(cluster),
            _ => bail!("this scenario needs a cluster"),
        }
    }

    /// Where clients connect; the same over restarts.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Kills the process with SIGKILL and waits until it is gone.
    ///
    /// # Errors
    /// If it had ended on its own before: a broker must survive its load.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Node::Cluster(cluster, _) = &mut self.node {
            let is_old = |broker: &mut Gateway| broker.options().binary.take().is_some();
            if let Some(id) = cluster.brokers.iter_mut().position(is_old) {
                return cluster.stop(id);
            }
        }
        if let Some((server, outages)) = &mut self.server {
            *outages += 1;
            let victim = if *outages % 2 == 1 {
                Some(&*server)
            } else {
                server.archive.get()
            };
            if let Some(server) = victim {
                server.kill()?;
                pause(SERVER_OUTAGE);
                server.restart()?;
            }
        }
        let process = match &mut self.node {
            Node::Fencepost(gateway) => gateway.process(),
            Node::Kafka(node) => node.process(),
            Node::Cluster(cluster, _) if self.has_racks => {
                return cluster.kill_rack(cluster.controller()?);
            }
            Node::Cluster(cluster, outages) => {
                // Alternates between the controller and another broker.
                let id = (cluster.controller()? + *outages % 2) % cluster.brokers.len();
                *outages += 1;
                return match *outages % 3 {
                    1 => cluster.kill(id),
                    2 => cluster.pause(id),
                    _ => cluster.roll(),
                };
            }
        };
        if !process.is_running()? {
            bail!("the broker ended by itself\n{}", self.log_tail()?);
        }
        process.kill()
    }

    /// Starts the killed broker again and waits until it serves.
    ///
    /// # Errors
    /// If it ends or does not get ready.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        match &mut self.node {
            Node::Fencepost(gateway) => {
                gateway.restart()?;
                let (expected, actual) = (self.address.to_string(), gateway.address());
                ensure!(
                    expected == actual,
                    "configured to serve {expected}, serves {actual}"
                );
            }
            Node::Cluster(cluster, _) => return cluster.await_takeover().and(cluster.heal()),
            Node::Kafka(node) => node.restart()?,
        }
        self.await_response()
    }

    fn await_response(&self) -> anyhow::Result<()> {
        let deadline = Deadline::after(START_LIMIT);
        let mut probe = WatermarkClient::new(self.address, "probe");
        while let Err(error) = probe.latest() {
            deadline
                .check("the broker's first response")
                .map_err(|late| late.context(error))?;
            pause(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The broker's log.
    pub fn log(&self) -> anyhow::Result<String> {
        match &self.node {
            Node::Fencepost(gateway) => gateway.log(),
            Node::Cluster(cluster, _) => cluster.brokers[0].log(),
            Node::Kafka(node) => node.log(),
        }
    }

    fn log_tail(&self) -> anyhow::Result<String> {
        Ok(super::child::tail(&self.log()?))
    }
}
