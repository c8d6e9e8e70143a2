//! The client inventory: what each Kafka client has requested. The gateway collects it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The clients that were seen since a point in time.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClientList {
    /// The cluster's id; empty until a proxy has learned it.
    pub cluster_id: String,
    /// Since when requests were recorded, in ms since the Unix epoch.
    pub since_ms: i64,
    /// Time of the read, in ms since the Unix epoch.
    pub as_of_ms: i64,
    /// Number of clients that were removed to make room for others.
    pub evicted: u64,
    /// Brokers whose clients are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_brokers: Vec<i32>,
    /// The clients, by id.
    pub clients: Vec<KafkaClient>,
}

/// What distinguishes a client. An unknown value is empty.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClientIdentity {
    /// Its `client.id`.
    pub client_id: String,
    /// The name of its library.
    pub software: String,
    /// The version of its library.
    pub software_version: String,
    /// Such as `User:alice` or `User:ANONYMOUS`.
    pub principal: String,
    /// The mechanism by which it authenticated.
    pub sasl_mechanism: String,
}

/// The requests of all connections with one identity.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct KafkaClient {
    /// Its identity.
    #[serde(flatten)]
    pub identity: ClientIdentity,
    /// Its IP addresses.
    pub addresses: BTreeSet<String>,
    /// Time of its first request, in ms since the Unix epoch.
    pub first_seen_ms: i64,
    /// Time of its last request, in ms since the Unix epoch.
    pub last_seen_ms: i64,
    /// Number of requests.
    pub requests: u64,
    /// The APIs that it used, except ApiVersions and those of SASL.
    pub apis: Vec<UsedApi>,
    /// The topics that it looked up or used.
    pub topics: BTreeSet<String>,
    /// The topics that it wrote.
    pub produced_topics: BTreeSet<String>,
    /// The topics that it read or subscribed to.
    pub consumed_topics: BTreeSet<String>,
    /// Its consumer groups.
    pub groups: BTreeSet<String>,
    /// Its transactional ids.
    pub transactional_ids: BTreeSet<String>,
    /// What each of its transactional ids has used.
    #[serde(default)]
    pub transactions: BTreeMap<String, TransactionalUse>,
    /// `read_committed` or `read_uncommitted`.
    pub isolation_levels: BTreeSet<String>,
    /// 0, 1, or -1 for `all`.
    pub acks: BTreeSet<i16>,
    /// The broker-side assignors that it requested.
    pub assignors: BTreeSet<String>,
    /// Its highest `transaction.timeout.ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction_timeout_ms: Option<i32>,
    /// Whether names are missing or cut because of a size limit.
    pub truncated: bool,
}

/// What the transactions of one transactional id have used.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TransactionalUse {
    /// The topics that they wrote.
    pub topics: BTreeSet<String>,
    /// The groups whose offsets they committed.
    pub groups: BTreeSet<String>,
}

/// The versions in which a client used an API.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct UsedApi {
    /// The API key.
    pub key: i16,
    /// Kafka's name for it.
    pub name: String,
    /// The lowest version.
    pub min_version: i16,
    /// The highest version.
    pub max_version: i16,
}

impl KafkaClient {
    /// Records the use of an API.
    pub fn add_api(&mut self, key: i16, version: i16, name: impl FnOnce() -> String) {
        match self.apis.binary_search_by_key(&key, |it| it.key) {
            Ok(index) => {
                let api = &mut self.apis[index];
                api.min_version = api.min_version.min(version);
                api.max_version = api.max_version.max(version);
            }
            Err(index) => {
                let api = UsedApi {
                    key,
                    name: name(),
                    min_version: version,
                    max_version: version,
                };
                self.apis.insert(index, api);
            }
        }
    }

    fn merge(&mut self, other: Self) {
        for api in other.apis {
            self.add_api(api.key, api.min_version, || api.name);
            self.add_api(api.key, api.max_version, String::new);
        }
        self.addresses.extend(other.addresses);
        self.first_seen_ms = self.first_seen_ms.min(other.first_seen_ms);
        self.last_seen_ms = self.last_seen_ms.max(other.last_seen_ms);
        self.requests += other.requests;
        self.topics.extend(other.topics);
        self.produced_topics.extend(other.produced_topics);
        self.consumed_topics.extend(other.consumed_topics);
        self.groups.extend(other.groups);
        self.transactional_ids.extend(other.transactional_ids);
        for (id, used) in other.transactions {
            let own = self.transactions.entry(id).or_default();
            own.topics.extend(used.topics);
            own.groups.extend(used.groups);
        }
        self.isolation_levels.extend(other.isolation_levels);
        self.acks.extend(other.acks);
        self.assignors.extend(other.assignors);
        self.transaction_timeout_ms = self
            .transaction_timeout_ms
            .max(other.transaction_timeout_ms);
        self.truncated |= other.truncated;
    }
}

impl ClientList {
    /// Adds the clients of another broker.
    pub(crate) fn merge(&mut self, other: Self) {
        self.since_ms = self.since_ms.max(other.since_ms);
        self.evicted += other.evicted;
        self.clients.extend(other.clients);
        self.clients.sort_by(|a, b| a.identity.cmp(&b.identity));
        self.clients.dedup_by(|next, kept| {
            let is_same = next.identity == kept.identity;
            if is_same {
                kept.merge(std::mem::take(next));
            }
            is_same
        });
    }
}
