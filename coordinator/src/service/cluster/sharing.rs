//! The controller's extra work when several brokers share a data directory (the volume): admitting
//! brokers, rebalancing leaders and coordinators, and publishing topic metadata to the followers.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use store_adapter::ids::ShardId;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::OwnedError;

use super::controller::Controller;
use super::files::Files;
use super::membership::{MOVES_PEER_VERSION, Member, Secret};
use super::weights::Loads;
use crate::service::metadata::settings::FinalizedFeatures;
use crate::service::metadata::topic_dirs::TopicDirs;
use crate::service::metadata::view::{Assignment, ClusterView, Topic, TopicIndex};
use crate::volume::format::{
    self, AssignmentFile, Catalog, CatalogTopic, Format, Health, MOVES_VERSION, SHARED_VERSION,
    SecretFile,
};
use crate::volume::layout::{self, StateFile};

/// How long membership must be unchanged before rebalancing starts.
const STABLE_FOR: Duration = Duration::from_secs(5);

impl Controller {
    /// Sets the members for the next assignment. An incompatible broker counts as dead.
    pub(super) fn set_members(&mut self, members: &[Member]) {
        let mut members = members.to_vec();
        for member in &mut members {
            let is_outdated =
                self.cluster.version >= MOVES_VERSION && member.is_older_than(MOVES_PEER_VERSION);
            if (member.incompatibility.is_some() || is_outdated) && member.is_live() {
                member.health = Some(Health::Dead);
            }
            // The inter-broker address is not part of the assignment.
            member.peer = None;
        }
        if members == self.members {
            return;
        }
        for member in members.iter().filter(|_| !self.members.is_empty()) {
            // A new `instance` means that the broker has restarted.
            let before = self.members.iter().find(|old| old.id == member.id);
            if before
                .is_none_or(|old| (old.health, old.instance) != (member.health, member.instance))
                && let Some(health) = member.health
            {
                let (broker, instance) = (member.id.0, member.instance);
                tracing::info!(broker, instance, ?health, "cluster membership changed");
            }
        }
        self.members = members;
        self.members_changed_at = self.env.clock.monotonic();
        self.dirty = true;
    }

    pub(super) fn set_loads(&mut self, loads: Loads) {
        self.is_balanced &= loads == self.demand.loads;
        self.demand.loads = loads;
    }

    /// Schedules one rebalancing step for the next commit, if one is due.
    pub(super) fn plan_balancing(&mut self) {
        let is_enabled = self.membership.as_ref().is_some_and(|own| own.rebalance);
        let is_stable = self.env.clock.monotonic() >= self.members_changed_at + STABLE_FOR;
        if is_enabled && is_stable && self.is_shared() && !self.is_balanced {
            let owners = |file: &AssignmentFile| {
                [&file.txn_slots, &file.group_slots, &file.shards].map(Clone::clone)
            };
            // The cluster is balanced if one more rebalancing step (`true`) would move nothing.
            let next = owners(&self.next_owners(true));
            self.is_balanced = self.last_assignment.as_ref().map(owners) == Some(next);
            self.rebalance_due = !self.is_balanced;
            self.dirty |= self.rebalance_due;
        }
    }

    /// Whether the volume has ever had several brokers at once.
    pub(super) fn is_shared(&self) -> bool {
        self.cluster.version >= SHARED_VERSION
    }

    /// Writes the cluster secret, and the layout version that keeps older releases off the volume.
    /// Both must be durable before an assignment lists a second live broker.
    pub(super) async fn prepare_sharing(&mut self) -> Result<(), OwnedError> {
        let live = self.members.iter().filter(|member| member.is_live());
        let needs_sharing = self.is_shared() || live.count() > 1;
        let Some(membership) = self.membership.as_ref().filter(|_| needs_sharing) else {
            return Ok(());
        };
        if !self.has_secret {
            let found = read_secret(self.files.files()).await;
            if found.map_err(OwnedError::NotApplied)?.is_none() {
                let secret = STANDARD.encode(membership.new_secret.bytes());
                let file = SecretFile { secret };
                (self.files.replace_private(&layout::secret_path(), &file)).await?;
            }
            self.has_secret = true;
        }
        if !self.is_shared() {
            let mut next = self.cluster.clone();
            next.version = SHARED_VERSION;
            self.files
                .replace(&StateFile::Cluster.path(), &next)
                .await?;
            (self.cluster, self.cluster_uncertain) = (next, false);
            let partitions = self.topics.partitions();
            tracing::info!(
                partitions,
                "the volume is now shared by several brokers; new partitions are spread over all \
                 brokers, and `fencepost cluster rebalance` spreads the existing ones"
            );
        }
        Ok(())
    }

    /// The topics and settings to embed in the assignment, so that followers read only that file.
    pub(super) fn catalog(&self) -> Catalog {
        // Topics whose names differ only in case get directories with a suffix, such as `+1`.
        let dirs = self.files.dirs.suffixed();
        let topics = self.topics.iter().map(|topic| CatalogTopic {
            name: topic.name.to_string(),
            id: topic.id,
            dir: dirs.dir(&topic.name).to_owned(),
            shards: topic.shards.iter().map(|shard| shard.0).collect(),
            locations: self.topics.locations_of(topic.id),
            configs: topic.configs.clone(),
        });
        Catalog {
            cluster_id: self.cluster.cluster_id.clone(),
            features: self.cluster.features.clone(),
            features_epoch: self.cluster.features_epoch,
            broker_configs: self.cluster.broker_configs.clone(),
            topics: topics.collect(),
            corrupt: self.topics.corrupt_names().map(str::to_owned).collect(),
            deleted: self.topics.deleted().collect(),
        }
    }
}

/// A follower's view of an assignment; `None` if the volume is not shared.
pub(super) fn view_of(file: &AssignmentFile) -> Option<ClusterView> {
    let catalog = file.catalog()?;
    let (mut topics, mut dirs) = (TopicIndex::default(), TopicDirs::default());
    for topic in catalog.topics {
        topics.set_locations(topic.id, topic.locations);
        dirs.record(&topic.dir, Some(&topic.name));
        topics.insert(Arc::new(Topic {
            id: topic.id,
            name: topic.name.into(),
            shards: topic.shards.into_iter().map(ShardId).collect(),
            configs: topic.configs,
        }));
    }
    topics.dirs = dirs.suffixed().clone();
    for name in &catalog.corrupt {
        topics.set_corrupt(name, true);
    }
    for id in catalog.deleted {
        topics.set_deleted(id);
    }
    Some(ClusterView {
        cluster_id: catalog.cluster_id.into(),
        features: Arc::new(FinalizedFeatures {
            levels: catalog.features,
            epoch: catalog.features_epoch,
        }),
        broker_configs: Arc::new(catalog.broker_configs),
        assignment: Arc::new(Assignment::new(file, &topics, true)),
        topics: Arc::new(topics),
    })
}

/// Reads the cluster secret; `None` if it is missing or corrupt. It is never copied to quarantine,
/// which other users can read.
pub(super) async fn read_secret(files: &Files) -> Result<Option<Secret>, VolumeError> {
    let path = layout::secret_path();
    let bytes = match files.volume.read(&path, SecretFile::LEN_MAX).await {
        Ok(bytes) => bytes,
        Err(VolumeError::NotFound { .. } | VolumeError::TooLarge { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };
    let file = format::decode::<SecretFile>(&bytes).ok();
    let key = file.and_then(|file| STANDARD.decode(file.secret).ok());
    Ok(key.and_then(|key| key.try_into().ok()).map(Secret))
}
