//! Records what each client requests, in bounded memory, for a broker or a proxy.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use admin_api::client::{ClientIdentity, ClientList, KafkaClient};
use coordinator::machine::group::subscribed_topics;
use gateway_client::topics::INTERNAL_TOPICS;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use store_adapter::runtime::Clock;

use crate::protocol::api::{AnyRequest, api_name};
use crate::protocol::facts::TopicNames;

const CLIENTS_MAX: usize = 4_000;
/// Evicting several clients together keeps the cost per new client low.
const EVICTED_TOGETHER: usize = CLIENTS_MAX / 20;
const NAME_LEN_MAX: usize = 255;
/// Bytes that each name counts in addition to its length.
const NAME_OVERHEAD: usize = 16;
const CLIENT_NAME_BYTES_MAX: usize = 16 << 10;
const NAME_BYTES_MAX: usize = 2 << 20;
/// More than Kafka has.
const APIS_MAX: usize = 128;
const ASSIGNORS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct Inventory {
    clock: Arc<dyn Clock>,
    since_ms: i64,
    entries: Mutex<BTreeMap<ClientIdentity, Arc<Mutex<Entry>>>>,
    evicted: AtomicU64,
    name_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Entry {
    client: KafkaClient,
    name_bytes: usize,
    is_evicted: bool,
}

/// A connection's entry, so that its requests need no lookup in the shared map.
#[derive(Debug, Clone, Default)]
pub(crate) struct CachedEntry(Option<Arc<Mutex<Entry>>>);

/// A request and its sender.
pub(crate) struct Sighting<'a> {
    pub(crate) key: i16,
    pub(crate) version: i16,
    /// `None` for an API or version that Fencepost does not support.
    pub(crate) request: Option<&'a AnyRequest>,
    pub(crate) client_id: Option<&'a str>,
    pub(crate) software: Option<&'a (StrBytes, StrBytes)>,
    pub(crate) peer: Option<SocketAddr>,
    /// Returns the principal and the SASL mechanism.
    pub(crate) login: &'a dyn Fn() -> (Arc<str>, &'static str),
    pub(crate) topic_names: &'a dyn TopicNames,
}

fn shorten(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_LEN_MAX)]
}

impl Sighting<'_> {
    fn client_id(&self) -> &str {
        shorten(self.client_id.unwrap_or_default())
    }

    fn identity(&self) -> ClientIdentity {
        let (mut identity, (principal, mechanism)) = (ClientIdentity::default(), (self.login)());
        identity.client_id = self.client_id().into();
        if let Some((name, version)) = self.software {
            identity.software = shorten(name).into();
            identity.software_version = shorten(version).into();
        }
        identity.principal = shorten(&principal).into();
        identity.sasl_mechanism = mechanism.into();
        identity
    }
}

/// Selects a list of names; `None` if the client has no room for it.
type Names<'a> = &'a dyn Fn(&mut KafkaClient) -> Option<&mut BTreeSet<String>>;

impl Inventory {
    pub(crate) fn new(clock: &Arc<dyn Clock>) -> Self {
        Self {
            clock: Arc::clone(clock),
            since_ms: clock.wall_ms(),
            entries: Mutex::default(),
            evicted: AtomicU64::new(0),
            name_bytes: AtomicUsize::new(0),
        }
    }

    pub(crate) fn list(&self, cluster_id: String) -> ClientList {
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let mut list = ClientList::default();
        list.clients = entries.iter().map(|it| it.lock().client.clone()).collect();
        list.clients.retain(|it| it.requests > 0);
        (list.cluster_id, list.evicted) = (cluster_id, self.evicted.load(Relaxed));
        (list.since_ms, list.as_of_ms) = (self.since_ms, self.clock.wall_ms());
        list
    }

    pub(crate) fn record(&self, cached: &mut CachedEntry, seen: &Sighting<'_>) {
        let setup = [
            ApiKey::ApiVersions,
            ApiKey::SaslHandshake,
            ApiKey::SaslAuthenticate,
        ];
        if setup.iter().any(|it| *it as i16 == seen.key) {
            // The identity is not complete until these are over.
            cached.0 = None;
        } else {
            self.record_any(cached, seen);
        }
    }

    /// Records even a request of the connection's setup, for a client that gets no further.
    pub(crate) fn record_any(&self, cached: &mut CachedEntry, seen: &Sighting<'_>) {
        let now_ms = self.clock.wall_ms();
        if let Some(entry) = &cached.0 {
            let mut entry = entry.lock();
            if !entry.is_evicted && entry.client.identity.client_id == seen.client_id() {
                self.update(&mut entry, seen, now_ms);
                return;
            }
        }
        let entry = cached.0.insert(self.register(seen, now_ms));
        self.update(&mut entry.lock(), seen, now_ms);
    }

    fn update(&self, entry: &mut Entry, seen: &Sighting<'_>, now_ms: i64) {
        let client = &mut entry.client;
        (client.last_seen_ms, client.requests) = (now_ms, client.requests + 1);
        if client.apis.len() < APIS_MAX {
            client.add_api(seen.key, seen.version, || api_name(seen.key));
        }
        if let Some(request) = seen.request {
            record_settings(client, request);
            if let Some(id) = request.transactional_id() {
                self.add_transactional_id(entry, id);
            }
            let entry = RefCell::new(entry);
            let add =
                |names: Names<'_>, name: &str| self.add_name(&mut entry.borrow_mut(), names, name);
            visit_names(request, seen.topic_names, &add);
        }
    }

    fn register(&self, seen: &Sighting<'_>, now_ms: i64) -> Arc<Mutex<Entry>> {
        let identity = seen.identity();
        let mut entries = self.entries.lock();
        if entries.len() >= CLIENTS_MAX && !entries.contains_key(&identity) {
            let mut oldest: Vec<_> = entries.values().cloned().collect();
            oldest.sort_by_cached_key(|it| it.lock().client.last_seen_ms);
            for entry in oldest.iter().take(EVICTED_TOGETHER) {
                let empty = Entry {
                    is_evicted: true,
                    ..Entry::default()
                };
                let entry = std::mem::replace(&mut *entry.lock(), empty);
                entries.remove(&entry.client.identity);
                self.name_bytes.fetch_sub(entry.name_bytes, Relaxed);
                self.evicted.fetch_add(1, Relaxed);
            }
        }
        let entry = entries.entry(identity).or_insert_with_key(|identity| {
            let mut entry = Entry::default();
            entry.client.identity = identity.clone();
            (entry.client.first_seen_ms, entry.client.last_seen_ms) = (now_ms, now_ms);
            Arc::new(Mutex::new(entry))
        });
        if let Some(peer) = seen.peer {
            let address = peer.ip().to_canonical().to_string();
            self.add_name(&mut entry.lock(), &|it| Some(&mut it.addresses), &address);
        }
        Arc::clone(entry)
    }

    fn add_transactional_id(&self, entry: &mut Entry, id: &str) {
        self.add_name(entry, &|it| Some(&mut it.transactional_ids), id);
        let client = &mut entry.client;
        if client.transactional_ids.contains(id) && !client.transactions.contains_key(id) {
            client.transactions.entry(id.to_owned()).or_default();
        }
    }

    fn add_name(&self, entry: &mut Entry, names: Names<'_>, name: &str) {
        entry.client.truncated |= name.len() > NAME_LEN_MAX;
        let name = shorten(name);
        if name.is_empty()
            || entry.is_evicted
            || names(&mut entry.client).is_none_or(|it| it.contains(name))
        {
            return;
        }
        let bytes = name.len() + NAME_OVERHEAD;
        let is_full = entry.name_bytes + bytes > CLIENT_NAME_BYTES_MAX
            || self.name_bytes.load(Relaxed) + bytes > NAME_BYTES_MAX;
        // A verdict depends on these few.
        if is_full && !INTERNAL_TOPICS.contains(&name) {
            entry.client.truncated = true;
            return;
        }
        entry.name_bytes += bytes;
        self.name_bytes.fetch_add(bytes, Relaxed);
        if let Some(names) = names(&mut entry.client) {
            names.insert(name.to_owned());
        }
    }
}

/// Verdicts depend on these, so they are exempt from the limit on names.
fn record_settings(client: &mut KafkaClient, request: &AnyRequest) {
    match request {
        AnyRequest::Produce(it) if (-1..=1).contains(&it.acks) => drop(client.acks.insert(it.acks)),
        AnyRequest::Fetch(it) => {
            let level =
                ["read_uncommitted", "read_committed"][usize::from(it.isolation_level == 1)];
            if !client.isolation_levels.contains(level) {
                client.isolation_levels.insert(level.to_owned());
            }
        }
        AnyRequest::InitProducerId(it) if it.transactional_id.is_some() => {
            let timeout = Some(it.transaction_timeout_ms);
            client.transaction_timeout_ms = client.transaction_timeout_ms.max(timeout);
        }
        AnyRequest::ConsumerGroupHeartbeat(it) if client.assignors.len() < ASSIGNORS_MAX => {
            client.assignors.extend(
                it.server_assignor
                    .as_deref()
                    .map(|it| shorten(it).to_owned()),
            );
        }
        _ => {}
    }
}

/// Calls `add` with each name in a request, and the list that it belongs in.
fn visit_names(request: &AnyRequest, topic_names: &dyn TopicNames, add: &dyn Fn(Names<'_>, &str)) {
    let groups: Names<'_> = &|it| Some(&mut it.groups);
    let consumed: Names<'_> = &|it| Some(&mut it.consumed_topics);
    let id = request.transactional_id().map_or("", |it| it.as_str());
    if let Some(group) = request.group() {
        add(groups, group);
        add(&|it| Some(&mut it.transactions.get_mut(id)?.groups), group);
    }
    request.any_topic_name(topic_names, &|name| {
        match request {
            AnyRequest::Produce(_) => {
                add(&|it| Some(&mut it.produced_topics), name);
                add(&|it| Some(&mut it.transactions.get_mut(id)?.topics), name);
            }
            AnyRequest::Fetch(_) | AnyRequest::ShareFetch(_) => add(consumed, name),
            _ => {}
        }
        add(&|it| Some(&mut it.topics), name);
        false
    });
    match request {
        AnyRequest::FindCoordinator(it) if it.key_type == 0 => {
            it.coordinator_keys
                .iter()
                .chain([&it.key])
                .for_each(|it| add(groups, it));
        }
        AnyRequest::JoinGroup(it) if it.protocol_type.as_str() == "consumer" => {
            let mut topics = BTreeSet::new();
            it.protocols
                .first()
                .and_then(|it| subscribed_topics(&it.metadata, &mut topics));
            for topic in &topics {
                add(consumed, topic);
            }
        }
        AnyRequest::StreamsGroupHeartbeat(it) => {
            let subtopologies = it.topology.iter().flat_map(|it| &it.subtopologies);
            (subtopologies.flat_map(|it| &it.source_topics)).for_each(|it| add(consumed, it));
        }
        AnyRequest::ConsumerGroupHeartbeat(it) => {
            it.subscribed_topic_names
                .iter()
                .flatten()
                .for_each(|it| add(consumed, it));
        }
        _ => {}
    }
}
