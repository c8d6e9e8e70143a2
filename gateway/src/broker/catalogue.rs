//! The broker's interface to cluster metadata: topics, dynamic configs and features.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use coordinator::service::cluster::{
    BrokerConfigs, ClusterNode, Configs, FinalizedFeatures, Levels,
};
use futures_util::stream::BoxStream;
use store_adapter::ids::{LeaderEpoch, OwnerEpoch, ShardId};
use store_adapter::runtime::BoxFuture;
use uuid::Uuid;

use super::TopicError;

/// A topic that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogueTopic {
    /// Topic id.
    pub id: Uuid,
    /// Name.
    pub name: String,
    /// Each partition's shard and leader epoch. A shard is a set of partition logs that are stored
    /// together and led by one broker.
    pub partitions: Vec<(ShardId, LeaderEpoch)>,
    /// Topic configs, by Kafka's names.
    pub configs: BTreeMap<String, String>,
}

/// Cluster metadata, backed by the controller's files, or by a map in tests.
pub trait Catalogue: Send + Sync + Debug + 'static {
    /// Every topic that exists, in order of names.
    fn topics(&self) -> Vec<CatalogueTopic>;
    /// Creates a topic, durably.
    fn create<'a>(
        &'a self,
        name: &'a str,
        partitions: u32,
        configs: BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<CatalogueTopic, TopicError>>;
    /// Validates a `create` call without applying it.
    fn check(&self, name: &str, partitions: u32) -> Result<(), TopicError>;
    /// Replaces all configs of a topic, durably.
    fn alter_configs(
        &self,
        id: Uuid,
        configs: BTreeMap<String, String>,
    ) -> BoxFuture<'_, Result<CatalogueTopic, TopicError>>;
    /// Increases a topic's partition count to `total`, durably.
    fn add_partitions(
        &self,
        id: Uuid,
        total: u32,
    ) -> BoxFuture<'_, Result<CatalogueTopic, TopicError>>;
    /// Validates an `add_partitions` call without applying it.
    fn check_more_partitions(&self, id: Uuid, total: u32) -> Result<(), TopicError>;
    /// Deletes a topic, durably.
    fn delete(&self, id: Uuid) -> BoxFuture<'_, Result<(), TopicError>>;
    /// The features that the cluster has finalized.
    fn features(&self) -> Arc<FinalizedFeatures>;
    /// Finalizes feature levels, durably.
    fn finalize(&self, levels: Levels) -> BoxFuture<'_, Result<(), TopicError>>;
    /// The dynamic broker configs.
    fn broker_configs(&self) -> Arc<BrokerConfigs>;
    /// Replaces a broker's dynamic configs, durably. `broker` is its ID, or empty for the
    /// cluster-wide defaults.
    fn alter_broker_configs(
        &self,
        broker: String,
        configs: Configs,
    ) -> BoxFuture<'_, Result<(), TopicError>>;
    /// Whether Kafka allows the name.
    fn valid_name(&self, name: &str) -> bool;
    /// Whether there is a deletion record for this id: the only proof that a topic is gone.
    fn is_deleted(&self, id: Uuid) -> bool;
    /// Whether a topic of this name exists but its files are corrupt.
    fn is_damaged(&self, name: &str) -> bool;
    /// The shards that this broker owns, in order. Opening one with its epoch fences earlier
    /// owners.
    fn shards(&self) -> Vec<(ShardId, OwnerEpoch)>;
    /// The controller epoch, and the version of its assignment of work to brokers.
    fn assignment_version(&self) -> (u64, u64) {
        (0, 0)
    }
    /// The underlying cluster node, if the catalogue is backed by the controller's files.
    fn node(&self) -> Option<&ClusterNode> {
        None
    }
    /// Yields whenever topics may have changed since the last item.
    fn changes(&self) -> BoxStream<'static, ()>;
}
