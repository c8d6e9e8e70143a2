//! Formats that let several brokers share one *volume* (data directory): the `member` field of a
//! registration, the `catalog` field of the assignment, and `secret.json`. The fields are kept in
//! `extra`, the map of keys that the enclosing struct does not declare.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{AssignmentFile, BrokerEntry, Extra, Format, Locations, Registration, SlotEntry};

/// The version in `cluster.json` once a second broker has been admitted.
pub(crate) const SHARED_VERSION: u32 = 2;

const MEMBER: &str = "member";
const CATALOG: &str = "catalog";
const INSTANCE: &str = "instance";
const RACK: &str = "rack";
const HOME_RACK: &str = "homeRack";

/// How a broker takes part in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MemberInfo {
    /// The log store, which must be the same on all brokers.
    pub(crate) store: String,
    /// The location of its archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<String>,
    /// The setting that keeps this broker from sharing the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exclusive: Option<String>,
    /// The retention settings, which must be the same on all brokers.
    #[serde(default)]
    pub(crate) retention: String,
    /// The minimum number of shards (sets of partitions stored together) for the cluster.
    pub(crate) shards: u32,
    pub(crate) heartbeat_ms: u64,
    pub(crate) session_ms: u64,
    /// The supported versions of the broker-to-broker protocol.
    pub(crate) peer_versions: Vec<u16>,
    /// HOST:PORT for other brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peer: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) draining: bool,
    /// The broker has no certificate for its peer port.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_tls: bool,
    #[serde(default, skip_serializing_if = "StoreReport::is_empty")]
    pub(crate) store_report: StoreReport,
    #[serde(default, skip_serializing_if = "RackSettings::is_empty")]
    pub(crate) rack: RackSettings,
}

/// A broker's rack. Internal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RackSettings {
    /// `broker.rack`.
    pub name: Option<String>,
    /// `rack.locality.enable`.
    pub locality: bool,
}

impl RackSettings {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether a broker can use the store's server. Internal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreReport {
    /// Why the broker fails to use it.
    pub error: Option<String>,
    /// Others have taken over from the broker, and its access is not yet reliable again.
    pub recovering: bool,
    /// The IDs, in order, of the brokers that have kept failing while this one could write.
    pub covers: Vec<i32>,
}

impl StoreReport {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the broker should be given more work.
    pub fn takes_work(&self) -> bool {
        self.error.is_none() && !self.recovering
    }
}

/// The cluster metadata that other brokers need in addition to the assignment. It is a copy of the
/// controller's other files, so that one read gives a consistent view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Catalog {
    pub(crate) cluster_id: String,
    pub(crate) features: BTreeMap<String, i16>,
    pub(crate) features_epoch: i64,
    pub(crate) broker_configs: BTreeMap<String, BTreeMap<String, String>>,
    pub(crate) topics: Vec<CatalogTopic>,
    /// Names of topics whose files are corrupt.
    pub(crate) corrupt: Vec<String>,
    pub(crate) deleted: Vec<Uuid>,
}

/// One topic of the [`Catalog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogTopic {
    pub(crate) name: String,
    pub(crate) id: Uuid,
    pub(crate) dir: String,
    /// The shard of each partition.
    pub(crate) shards: Vec<u32>,
    #[serde(default, skip_serializing_if = "Locations::is_empty")]
    pub(crate) locations: Locations,
    pub(crate) configs: BTreeMap<String, String>,
}

/// `secret.json`: the key with which brokers authenticate each other.
#[derive(Serialize, Deserialize)]
pub(crate) struct SecretFile {
    /// 32 bytes in base64.
    pub(crate) secret: String,
}

impl Format for SecretFile {
    const LEN_MAX: u64 = 4096;
}

pub(super) fn get<T: DeserializeOwned>(extra: &Extra, key: &str) -> Option<T> {
    T::deserialize(extra.get(key)?).ok()
}

pub(super) fn set(extra: &mut Extra, key: &str, value: Option<impl Serialize>) {
    match value.and_then(|value| serde_json::to_value(value).ok()) {
        Some(value) => extra.insert(key.to_owned(), value),
        None => extra.remove(key),
    };
}

impl Registration {
    /// `None` for a broker that was started without cluster support.
    pub(crate) fn member(&self) -> Option<MemberInfo> {
        get(&self.extra, MEMBER)
    }

    pub(crate) fn set_member(&mut self, member: Option<&MemberInfo>) {
        set(&mut self.extra, MEMBER, member);
    }
}

impl AssignmentFile {
    /// `None` unless the volume is shared.
    pub(crate) fn catalog(&self) -> Option<Catalog> {
        get(&self.extra, CATALOG)
    }

    pub(crate) fn set_catalog(&mut self, catalog: Option<&Catalog>) {
        set(&mut self.extra, CATALOG, catalog);
    }
}

impl BrokerEntry {
    /// Which start of this broker the controller admitted; the number increases with each start.
    /// `None` unless the volume is shared.
    pub(crate) fn instance(&self) -> Option<u64> {
        get(&self.extra, INSTANCE)
    }

    pub(crate) fn set_instance(&mut self, instance: Option<u64>) {
        set(&mut self.extra, INSTANCE, instance);
    }

    pub(crate) fn rack(&self) -> RackSettings {
        get(&self.extra, RACK).unwrap_or_default()
    }

    pub(crate) fn set_rack(&mut self, rack: &RackSettings) {
        set(
            &mut self.extra,
            RACK,
            Some(rack).filter(|it| !it.is_empty()),
        );
    }
}

impl SlotEntry {
    /// The rack that a shard has left for lack of room.
    pub(crate) fn home_rack(&self) -> Option<String> {
        get(&self.extra, HOME_RACK)
    }

    pub(crate) fn set_home_rack(&mut self, rack: Option<&str>) {
        set(&mut self.extra, HOME_RACK, rack);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_optional_fields() {
        let stored = serde_json::json!({
            "store": "s3://records/a", "retention": "", "shards": 8, "heartbeatMs": 1000,
            "sessionMs": 9000, "peerVersions": [1, 2, 3], "lacksTls": true,
            "storeReport": {"error": "timed out", "recovering": true, "covers": [1, 2]},
            "rack": {"name": "a", "locality": true}
        });
        let member = MemberInfo::deserialize(&stored).unwrap();
        assert!(member.lacks_tls && !member.store_report.takes_work());
        assert_eq!(serde_json::to_value(member).unwrap(), stored);
    }
}
