//! Client quotas: which ones are valid, and which one applies to a client (KIP-546).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The entity type of users.
pub const USER: &str = "user";
/// The entity type of client IDs.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of addresses.
pub const IP: &str = "ip";

/// The subject of a quota: a name for each entity type. `None` is the default of that type.
pub type Entity = BTreeMap<String, Option<String>>;

/// The quotas that are enforced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ByteRate {
    /// Bytes that a client writes per second.
    Producer,
    /// Bytes that a client reads per second.
    Consumer,
}

impl ByteRate {
    /// Every variant.
    pub const ALL: &[Self] = &[Self::Producer, Self::Consumer];

    /// Kafka's key.
    pub fn key(self) -> &'static str {
        match self {
            Self::Producer => "producer_byte_rate",
            Self::Consumer => "consumer_byte_rate",
        }
    }

    fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.key() == key)
    }
}

/// A positive, finite number. It is held as its bits, which have a total order, and stored as a
/// string, because the JSON parser may round a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Value(u64);

impl Value {
    fn new(value: f64) -> Option<Self> {
        (value > 0.0 && value.is_finite()).then_some(Self(value.to_bits()))
    }
}

impl TryFrom<String> for Value {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let value = text.parse().ok().and_then(Self::new);
        value.ok_or("expected a positive number")
    }
}

impl From<Value> for String {
    fn from(value: Value) -> Self {
        f64::from_bits(value.0).to_string()
    }
}

/// The quotas of one entity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quota {
    /// The clients to which they apply.
    pub entity: Entity,
    values: BTreeMap<String, Value>,
}

impl Quota {
    /// Keys and values.
    pub fn values(&self) -> impl Iterator<Item = (&str, f64)> {
        (self.values.iter()).map(|(key, value)| (key.as_str(), f64::from_bits(value.0)))
    }
}

/// A valid change to the quotas of one entity.
#[derive(Debug)]
#[non_exhaustive]
pub struct Alteration {
    entity: Entity,
    changes: BTreeMap<String, Option<Value>>,
}

impl Alteration {
    /// Validates a change. A key without a value is removed, and need not be known.
    ///
    /// # Errors
    /// The message for the client.
    pub fn new<'a>(
        entity: Entity,
        operations: impl Iterator<Item = (&'a str, Option<f64>)>,
    ) -> Result<Self, String> {
        check_entity(&entity)?;
        let mut changes = BTreeMap::new();
        for (key, value) in operations {
            let value = value.map(|it| check_value(&entity, key, it)).transpose()?;
            if changes.insert(key.to_owned(), value).is_some() {
                return Err(format!("The quota {key:.200} is listed more than once."));
            }
        }
        Ok(Self { entity, changes })
    }

    /// Applies the change. An entity without quotas is removed.
    pub fn apply(self, all: &mut BTreeSet<Quota>) {
        let (entity, values) = (self.entity, BTreeMap::new());
        // Without values, it sorts just before the stored entry of its entity.
        let mut quota = Quota { entity, values };
        let next = all.range(&quota..).next();
        if let Some(stored) = next.filter(|it| it.entity == quota.entity) {
            quota = stored.clone();
            all.remove(&quota);
        }
        for (key, value) in self.changes {
            match value {
                Some(value) => quota.values.insert(key, value),
                None => quota.values.remove(&key),
            };
        }
        if !quota.values.is_empty() {
            all.insert(quota);
        }
    }
}

impl fmt::Display for Alteration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, name) in &self.entity {
            write!(f, "{kind}={:.200} ", name.as_deref().unwrap_or("<default>"))?;
        }
        f.write_str("->")?;
        self.changes
            .iter()
            .try_for_each(|(key, value)| match value {
                Some(value) => write!(f, " {key}={}", f64::from_bits(value.0)),
                None => write!(f, " {key:.200}=<removed>"),
            })
    }
}

fn check_entity(entity: &Entity) -> Result<(), String> {
    let types: Vec<_> = entity.keys().map(String::as_str).collect();
    if !matches!(types[..], [USER | CLIENT_ID | IP] | [CLIENT_ID, USER]) {
        return Err("A quota entity must be a user, a client-id, both, or an ip.".to_owned());
    }
    if entity.values().flatten().any(String::is_empty) {
        return Err("The name of a quota entity must not be empty.".to_owned());
    }
    // A host name is not resolved, because quotas of addresses have no effect.
    let is_host = |it: char| it.is_ascii_alphanumeric() || it == '.' || it == '-';
    match entity.get(IP) {
        Some(Some(ip)) if ip.parse::<IpAddr>().is_err() && !ip.chars().all(is_host) => {
            Err(format!("{ip:.200} is not an IP address or a host name."))
        }
        _ => Ok(()),
    }
}

fn check_value(entity: &Entity, key: &str, value: f64) -> Result<Value, String> {
    let integer_max = match (entity.contains_key(IP), key) {
        (true, "connection_creation_rate") => Some(f64::from(i32::MAX)),
        (false, "request_percentage" | "controller_mutation_rate") => None,
        (false, _) if ByteRate::from_key(key).is_some() => Some(2_f64.powi(63)),
        _ => return Err(format!("{key:.200} is not a quota of this entity type.")),
    };
    if let Some(max) = integer_max.filter(|max| value > *max || value.fract() > 1e-6) {
        return Err(format!("{key} must be an integer of at most {max:.0}."));
    }
    Value::new(value).ok_or_else(|| format!("{key} must be a number greater than 0."))
}

/// Values by one entity type, in their order of precedence.
#[derive(Debug, Default)]
struct ByName<T> {
    named: BTreeMap<String, T>,
    default: T,
    /// For entities without this type.
    unspecified: T,
}

impl<T: Default> ByName<T> {
    fn entry(&mut self, entity: &Entity, kind: &str) -> &mut T {
        match entity.get(kind) {
            Some(Some(name)) => self.named.entry(name.clone()).or_default(),
            Some(None) => &mut self.default,
            None => &mut self.unspecified,
        }
    }

    /// The values that apply to a name, each with the name if its entity has this type.
    fn matches<'a>(&self, name: &'a str) -> impl Iterator<Item = (&T, Option<&'a str>)> {
        let own = self.named.get(name).into_iter().chain([&self.default]);
        (own.map(move |it| (it, Some(name)))).chain([(&self.unspecified, None)])
    }
}

/// The byte rate that applies to a client.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Limit<'a> {
    /// At least 1.
    pub bytes_per_second: f64,
    /// The user and client ID of the connections that share the rate. `None` stands for all.
    pub shared_by: (Option<&'a str>, Option<&'a str>),
    /// The position of its entity in [`Quotas::iter`].
    pub entity: usize,
}

/// Rates and the positions of their entities, by user and then by client ID.
type Index = ByName<ByName<Option<(f64, usize)>>>;

/// All quotas of a cluster, indexed for lookups that do not allocate.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Quotas {
    entries: BTreeSet<Quota>,
    indexes: [Option<Index>; 2],
}

impl Quotas {
    pub(crate) fn new(entries: BTreeSet<Quota>) -> Self {
        let mut indexes: [Option<Index>; 2] = [None, None];
        for (position, quota) in entries.iter().enumerate() {
            for (key, value) in quota.values() {
                if let Some(kind) = ByteRate::from_key(key) {
                    let users = indexes[kind as usize].get_or_insert_default();
                    let clients = users.entry(&quota.entity, USER);
                    *clients.entry(&quota.entity, CLIENT_ID) = Some((value.max(1.0), position));
                }
            }
        }
        Self { entries, indexes }
    }

    /// Every entity with its quotas.
    pub fn iter(&self) -> impl Iterator<Item = &Quota> {
        self.entries.iter()
    }

    /// Whether any entity has this quota.
    pub fn has(&self, kind: ByteRate) -> bool {
        self.indexes[kind as usize].is_some()
    }

    /// The most specific rate for a client. The user takes precedence over the client ID.
    pub fn limit<'a>(&self, kind: ByteRate, user: &'a str, client: &'a str) -> Option<Limit<'a>> {
        let mut users = self.indexes[kind as usize].as_ref()?.matches(user);
        users.find_map(|(clients, user)| {
            clients.matches(client).find_map(|(found, client)| {
                found.map(|(bytes_per_second, entity)| Limit {
                    bytes_per_second,
                    shared_by: (user, client),
                    entity,
                })
            })
        })
    }

    /// The keys that are set but not enforced.
    pub(crate) fn keys_without_effect(&self) -> BTreeSet<&str> {
        let keys = self.iter().flat_map(Quota::values).map(|it| it.0);
        keys.filter(|it| ByteRate::from_key(it).is_none()).collect()
    }
}
