//! What a broker needs to form a cluster with others on a shared directory tree (the volume): its
//! membership settings, its port for other brokers, and controlled shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use coordinator::service::cluster::{Membership, Secret};
use coordinator::volume::format::Health;
use store_adapter::journal::{FlushPolicy, IndexStore, SledIndex};
use store_adapter::runtime::Env;
use store_adapter::volume::posix::Mount;
use tokio_util::sync::CancellationToken;

use super::boot::{FLUSH_TIMEOUT, RunningBroker};
use super::gateway::StartError;
use super::sockets::{bind_endpoint, host_and_port};
use crate::broker::PeerTransport;
use crate::broker::link::message::Hint;
use crate::config::security::SecurityConfig;
use crate::config::{ClusterConfig, Config, Endpoint, StoreKind, hostname};
use crate::net::peer::{self, Encryption, PeerClient};
use crate::net::server::Listener;

/// The default size of a journal file in a cluster. A takeover scans the active file.
const SHARED_SEGMENT_BYTES: u64 = 32 << 20;
/// Interval between attempts to bind the peer port.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks of whether the hand-over is done.
const HAND_OVER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a broker keeps redirecting clients after it has handed everything over.
const LINGER: Duration = Duration::from_millis(300);

/// What a broker needs to share a volume with others.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterParams {
    /// Its cluster membership settings.
    pub membership: Membership,
    /// The transport to other brokers.
    pub transport: Arc<dyn PeerTransport>,
    /// The journal's index and file size if the volume is shared at startup.
    pub(super) index: Option<Arc<dyn IndexStore>>,
    pub(super) segment_bytes: Option<u64>,
}

impl ClusterParams {
    /// Uses the same index and journal file size as a standalone broker.
    pub fn new(membership: Membership, transport: Arc<dyn PeerTransport>) -> Self {
        Self {
            membership,
            transport,
            index: None,
            segment_bytes: None,
        }
    }

    pub(super) fn from_config(
        env: &Env,
        config: &Config,
        cluster: &ClusterConfig,
        security: &SecurityConfig,
    ) -> io::Result<Self> {
        // Becomes the cluster's shared secret if this broker is the one to create it.
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(io::Error::other)?;
        let mut membership = Membership::new(config.store.label(), Secret::new(secret));
        // Names the setting, if any, that forces this broker to run alone.
        membership.exclusive = match (&config.store, config.flush) {
            // Only one process can open the database.
            (StoreKind::Kv { .. }, _) => Some("layout=kv".to_owned()),
            (StoreKind::Remote(_), _) => None,
            // Acknowledged records could remain in one host's cache.
            (_, FlushPolicy::Os) => Some("flush.policy=os".to_owned()),
            _ => None,
        };
        // Members must agree on these defaults: any of them may come to own a partition's only
        // copy.
        let topics = &config.broker.topic_defaults;
        let policies = [(topics.compact, "compact"), (topics.delete, "delete")];
        let policies = policies.iter().filter_map(|(is, name)| is.then_some(*name));
        membership.retention = format!(
            "log.retention.ms={} log.retention.bytes={} log.cleanup.policy={}",
            topics.retention.retention_ms,
            topics.retention.retention_bytes,
            policies.collect::<Vec<_>>().join(",")
        );
        membership.heartbeat_interval = cluster.heartbeat_interval;
        membership.session_timeout = cluster.session_timeout;
        membership.rebalance = cluster.rebalance;
        membership.rack = cluster.rack.clone();
        membership.polls_sparingly = !config.broker.settings.get("state").value.is_empty();
        if let StoreKind::Remote(server) = &config.store {
            membership.archive = server.archive();
        }
        membership.lacks_tls = security.peer_tls.is_none();
        let encryption = match (security.encrypts_peers, security.selects_peer_protocol) {
            (false, _) => Encryption::Never,
            (true, false) => Encryption::IfOffered,
            (true, true) => Encryption::Always,
        };
        // Brokers may share the index directory, but not an index.
        let index = config
            .index_dir
            .join(format!("sled-{}", config.broker_id.name()));
        let is_default = config
            .broker
            .settings
            .given("journal.segment.bytes")
            .is_none();
        Ok(Self {
            index: Some(Arc::new(SledIndex::new(env.clone(), index))),
            segment_bytes: is_default.then_some(SHARED_SEGMENT_BYTES),
            ..Self::new(membership, Arc::new(PeerClient::new(env, encryption)))
        })
    }

    /// A broker on an unsafe mount runs alone: it neither joins another one nor admits it.
    pub(super) fn adapt_to_mount(&mut self, mount: &Mount, cluster: &ClusterConfig) {
        // Each poll of the volume costs NFS requests, so poll less often while the cluster is idle.
        self.membership.polls_sparingly = mount.is_nfs();
        if let Some(warning) = mount.slow_takeover() {
            tracing::warn!("{warning}");
        }
        if !mount.is_unsafe_to_share() {
            return;
        }
        let remedy = format!("mount it with {}", Mount::NFS_OPTIONS);
        if cluster.allows_unsafe_mount {
            tracing::warn!("a takeover can lose records on this NFS mount; {remedy}");
        } else {
            self.membership.exclusive.get_or_insert(format!(
                "an unsafe NFS mount ({remedy}, or set volume.allow.unsafe.mount=true on every \
                 such broker)"
            ));
        }
    }
}

/// The port for other brokers. Unless it is configured, a lone broker does not open it.
#[derive(Debug)]
pub(super) struct PeerPort {
    listener: Option<Listener>,
    listen: Endpoint,
    advertised: Option<Endpoint>,
}

impl PeerPort {
    pub(super) fn new(config: &Config, cluster: &ClusterConfig) -> Result<Self, StartError> {
        let first = config
            .listeners
            .first()
            .map(|first| first.bind.host.clone());
        let any_port = Endpoint {
            host: first.unwrap_or_default(),
            port: 0,
        };
        // `false`: no other listener has the same port number.
        let bind = |listen| bind_endpoint("peer.listen", listen, false);
        Ok(Self {
            listener: cluster.peer_listen.as_ref().map(bind).transpose()?,
            listen: cluster.peer_listen.clone().unwrap_or(any_port),
            advertised: cluster.peer_advertised.clone(),
        })
    }

    /// Serves peer requests, from when the volume has had a second broker until `stop`.
    pub(super) fn serve(mut self, running: &RunningBroker, stop: CancellationToken) {
        let (broker, node) = (running.broker.clone(), running.node.clone());
        let (clock, mut view) = (broker.env().clock.clone(), node.watch_view());
        let task = async move {
            let open = async {
                while !node.is_shared() {
                    view.changed().await.ok()?;
                }
                loop {
                    let bound = self.listener.take();
                    match bound
                        .map_or_else(|| bind_endpoint("peer.listen", &self.listen, false), Ok)
                    {
                        Ok(listener) => return Some(listener),
                        Err(error) => tracing::error!(%error, "failed to open the peer port"),
                    }
                    clock.sleep(BIND_RETRY_INTERVAL).await;
                }
            };
            if let Some(Some(listener)) = stop.run_until_cancelled(open).await {
                let address = self.address(&listener);
                tracing::info!(address, "listening for other brokers");
                node.set_peer_address(address);
                peer::serve(listener, broker, node, stop).await;
            }
        };
        drop(
            running
                .broker
                .env()
                .runtime
                .spawn("peer-port", Box::pin(task)),
        );
    }

    /// The HOST:PORT advertised to other brokers.
    fn address(&self, listener: &Listener) -> String {
        let (bound, advertised) = (listener.address, self.advertised.as_ref());
        let host = advertised.map(|advertised| advertised.host.clone());
        let host = host.or_else(|| self.listen.is_wildcard().then(hostname)?);
        let port = advertised
            .map(|advertised| advertised.port)
            .filter(|port| *port != 0);
        host_and_port(
            &host.unwrap_or(bound.ip().to_string()),
            port.unwrap_or(bound.port()),
        )
    }
}

impl RunningBroker {
    /// Asks the controller to move this broker's work to the others, and keeps serving until it
    /// has, or for at most `timeout`. Returns at once if no other broker is alive.
    pub async fn hand_over(&self, timeout: Duration) {
        let (broker, node) = (&self.broker, &self.node);
        let has_live_peers = || {
            let roster = node.roster();
            let members = &roster.borrow().members;
            let mut others = members.iter().filter(|member| member.id != node.broker());
            others.any(|other| other.health == Some(Health::Alive))
        };
        let Some(link) = broker
            .cluster_link()
            .filter(|_| has_live_peers() && !self.is_fenced())
        else {
            return;
        };
        // Fresh producer snapshots shorten the new owners' recovery.
        broker.write_snapshots().await;
        broker.txns().flush_and_wait(FLUSH_TIMEOUT).await;
        let clock = &broker.env().clock;
        let hand_over = async {
            if let Err(error) = node.drain().await {
                tracing::warn!(%error, "failed to mark this broker as draining");
            }
            node.refresh().await;
            // Notify the other brokers, so that they need not wait for their next poll.
            link.hint_all(Hint::Assignment);
            while !broker.owns_nothing(node) && has_live_peers() {
                clock.sleep(HAND_OVER_POLL_INTERVAL).await;
            }
            clock.sleep(LINGER).await;
        };
        tokio::select! {
            biased;
            () = hand_over => {}
            () = clock.sleep(timeout) => {
                tracing::warn!("shutdown.drain.ms elapsed before the other brokers took over");
            }
        }
    }
}
