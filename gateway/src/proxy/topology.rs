//! What the proxy has learned about the cluster: its brokers, their local ports, and topic IDs.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context as _, ensure};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use uuid::Uuid;

use crate::client::topics::str_bytes;
use crate::net::server::Listener;
use crate::protocol::facts::TopicNames;

const BROKERS_MAX: usize = 1_000;
const TOPICS_MAX: usize = 100_000;

pub(crate) struct Topology {
    /// The brokers' ports follow this one, or are arbitrary if it is 0.
    base: SocketAddr,
    /// The host that clients connect to.
    pub(super) host: StrBytes,
    /// Each broker's own address, and its port on the proxy.
    brokers: Mutex<BTreeMap<i32, (String, u16)>>,
    topics: Cache<Uuid, StrBytes>,
    pub(crate) cluster_id: Mutex<String>,
}

impl TopicNames for Topology {
    fn topic_name(&self, id: Uuid) -> Option<StrBytes> {
        self.topics.get(&id)
    }
}

impl Topology {
    pub(super) fn new(base: SocketAddr, host: &str) -> Self {
        Self {
            base,
            host: str_bytes(host),
            brokers: Mutex::default(),
            topics: Cache::new(TOPICS_MAX),
            cluster_id: Mutex::default(),
        }
    }

    /// The address of one broker, or of all.
    pub(super) fn addresses(&self, broker: Option<i32>) -> Vec<String> {
        let ids = broker.map_or(0..=i32::MAX, |id| id..=id);
        self.brokers
            .lock()
            .range(ids)
            .map(|(_, it)| it.0.clone())
            .collect()
    }

    pub(super) fn learn<'a>(
        &self,
        cluster_id: &str,
        topics: impl Iterator<Item = (Uuid, &'a str)>,
    ) {
        if !cluster_id.is_empty() {
            cluster_id.clone_into(&mut self.cluster_id.lock());
        }
        for (id, name) in topics {
            if !id.is_nil() && !name.is_empty() && self.topics.get(&id).is_none() {
                self.topics.insert(id, str_bytes(name));
            }
        }
    }

    /// Records a broker's address and returns its port. `serve` gets the socket of a new broker.
    pub(super) fn port_of(
        &self,
        broker: i32,
        address: &str,
        serve: impl FnOnce(Listener),
    ) -> anyhow::Result<u16> {
        let mut brokers = self.brokers.lock();
        let port = match brokers.get(&broker) {
            Some((known, port)) if known == address => return Ok(*port),
            Some((_, port)) => *port,
            None => {
                ensure!(
                    brokers.len() < BROKERS_MAX,
                    "there are more than {BROKERS_MAX} brokers"
                );
                // Binding never waits, so the lock is held only briefly.
                let listener = self
                    .bind(broker)
                    .context("failed to open a port for a broker")?;
                let port = listener.address.port();
                serve(listener);
                port
            }
        };
        brokers.insert(broker, (address.to_owned(), port));
        drop(brokers);
        tracing::info!(broker, address, port, "relaying a broker");
        Ok(port)
    }

    /// The port depends only on the ID. Clients keep their addresses when the proxy restarts, and
    /// Java's does not recover from reaching another broker at one.
    fn bind(&self, broker: i32) -> anyhow::Result<Listener> {
        let wanted = match self.base.port() {
            0 => 0,
            base => u16::try_from(usize::from(base) + 1 + usize::try_from(broker)? % BROKERS_MAX)?,
        };
        let listener = (wanted..=u16::MAX)
            .map(|port| Listener::bind(SocketAddr::new(self.base.ip(), port)))
            .find(|it| {
                !it.as_ref()
                    .is_err_and(|it| it.kind() == ErrorKind::AddrInUse)
            })
            .context("no port is free")??;
        if wanted != 0 && listener.address.port() != wanted {
            tracing::warn!(
                broker,
                port = wanted,
                "the broker's port is in use; taking another"
            );
        }
        Ok(listener)
    }
}
