//! Cluster-wide settings: finalized feature levels (KIP-584) and dynamic broker configs.

use std::collections::BTreeMap;

use crate::volume::format::ClusterFile;

/// Levels of features by their Kafka names.
pub type Levels = BTreeMap<String, i16>;

/// Configs that were set, by Kafka's names.
pub type Configs = BTreeMap<String, String>;

/// Dynamic broker configs by broker ID. The empty key holds the cluster-wide defaults.
pub type BrokerConfigs = BTreeMap<String, Configs>;

/// The features that the cluster has finalized.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FinalizedFeatures {
    /// Their levels; 0 is off.
    pub levels: Levels,
    /// Starts at 0 and increases with every change.
    pub epoch: i64,
}

impl FinalizedFeatures {
    pub(in crate::service) fn of(cluster: &ClusterFile) -> Self {
        Self {
            levels: cluster.features.clone(),
            epoch: cluster.features_epoch,
        }
    }
}
