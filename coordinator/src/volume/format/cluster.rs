//! `cluster.json`: the cluster's identity, finalized features and dynamic broker configs. The file
//! is created only if the *volume*, the directory tree that brokers share, is empty.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Extra, Format, FormatError};

/// The layout version of a new volume. It becomes 2 when a second broker is admitted.
pub const CLUSTER_VERSION: u32 = 1;
/// Number of transaction slots: hash buckets of IDs, like the partitions of `__transaction_state`.
pub const TXN_SLOTS: u32 = 50;
/// Number of group slots, which correspond to the partitions of `__consumer_offsets`.
pub const GROUP_SLOTS: u32 = 50;

/// The content of `cluster.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterFile {
    /// Version of the layout.
    pub version: u32,
    /// The cluster's id: 22 characters, base64url of a random UUID, as in Kafka.
    pub cluster_id: String,
    /// Number of transaction slots. A transactional ID's slot is its hash modulo this.
    pub txn_slots: u32,
    /// Number of group slots. A group's slot is its hash modulo this.
    pub group_slots: u32,
    /// Levels of finalized features by their Kafka names (KIP-584).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, i16>,
    /// Number of times the features have changed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub features_epoch: i64,
    /// Dynamic broker configs under their Kafka names, by broker ID. The empty key holds the
    /// cluster-wide defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub broker_configs: BTreeMap<String, BTreeMap<String, String>>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

const ID_FLOOR: &str = "producerIdFloor";

impl ClusterFile {
    /// The local value below which a recovery has fenced every broker's producer IDs, or 0.
    pub(crate) fn id_floor(&self) -> i64 {
        let floor = self.extra.get(ID_FLOOR);
        floor.and_then(serde_json::Value::as_i64).unwrap_or(0)
    }

    pub(crate) fn set_id_floor(&mut self, floor: i64) {
        self.extra.insert(ID_FLOOR.to_owned(), floor.into());
    }
}

impl Format for ClusterFile {
    const LEN_MAX: u64 = 1 << 20;

    fn check(&self) -> Result<(), FormatError> {
        let id_ok = !self.cluster_id.is_empty() && self.cluster_id.len() <= 64;
        if !id_ok || self.txn_slots == 0 || self.group_slots == 0 {
            let reason = "clusterId must be 1 to 64 bytes long, and txnSlots and groupSlots must \
                be positive";
            return Err(FormatError(reason.into()));
        }
        if self.features_epoch < 0 || self.features.values().any(|level| *level < 0) {
            let reason = "featuresEpoch or a feature level is negative";
            return Err(FormatError(reason.into()));
        }
        Ok(())
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(value: &i64) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use super::super::tests::{assert_golden, assert_keeps_unknown};
    use super::*;

    const SAMPLE: &str =
        r#"{"version":1,"clusterId":"Ej5FZ-ibS9OkVkJmFBdAAA","txnSlots":50,"groupSlots":50}"#;

    #[test]
    fn golden_sample_round_trips() {
        let value = ClusterFile {
            version: CLUSTER_VERSION,
            cluster_id: "Ej5FZ-ibS9OkVkJmFBdAAA".into(),
            txn_slots: TXN_SLOTS,
            group_slots: GROUP_SLOTS,
            features: BTreeMap::new(),
            features_epoch: 0,
            broker_configs: BTreeMap::new(),
            extra: Extra::new(),
        };
        assert_golden(SAMPLE, &value);
        assert_keeps_unknown::<ClusterFile>(SAMPLE);
        let changed = ClusterFile {
            features: BTreeMap::from([("transaction.version".to_owned(), 2)]),
            features_epoch: 3,
            ..value.clone()
        };
        let features = r#""features":{"transaction.version":2},"featuresEpoch":3}"#;
        let sample = SAMPLE.replace('}', &format!(",{features}"));
        assert_golden(&sample, &changed);
        assert_keeps_unknown::<ClusterFile>(&sample);

        let set = |value: &str| BTreeMap::from([("log.retention.ms".into(), value.into())]);
        let altered = ClusterFile {
            broker_configs: BTreeMap::from([(String::new(), set("1")), ("0".into(), set("2"))]),
            ..value
        };
        let configs =
            r#""brokerConfigs":{"":{"log.retention.ms":"1"},"0":{"log.retention.ms":"2"}}}"#;
        assert_golden(&SAMPLE.replace('}', &format!(",{configs}")), &altered);
    }

    #[test]
    fn negative_feature_level_or_epoch_is_corruption() {
        for features in [
            r#""features":{"transaction.version":-1}"#,
            r#""featuresEpoch":-1"#,
        ] {
            let sample = SAMPLE.replace('}', &format!(",{features}}}"));
            assert!(super::super::decode::<ClusterFile>(sample.as_bytes()).is_err());
        }
    }

    #[test]
    fn zero_slots_is_corruption() {
        let sample = SAMPLE.replace("\"txnSlots\":50", "\"txnSlots\":0");
        assert!(super::super::decode::<ClusterFile>(sample.as_bytes()).is_err());
    }
}
