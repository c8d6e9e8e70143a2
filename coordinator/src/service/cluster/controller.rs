//! The controller: the only writer of topic files, topic tombstones and `assignment.json`, which
//! tells the brokers on the shared volume what each of them leads and coordinates.
//!
//! It loads its state after claiming the role, decides from memory, and replaces one file at a
//! time. After a failed write the topic's state is uncertain: its files must be reread before it
//! can be changed again. A topic becomes visible to readers only with the assignment that lists it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store_adapter::ids::BrokerId;
use store_adapter::runtime::Env;
use store_adapter::volume::VolumeError;
use store_adapter::volume::owned::{Claim, OwnedError};

use super::cleanup::{Cleanup, Scope};
use super::context::NodeContext;
use super::error::StartError;
use super::files::Files;
use super::files::topics::{KnownState, LoadedTopic, TopicFiles};
use super::membership::{Member, Membership};
use super::placement::{self, Inputs};
use super::shard_owners::Demand;
use crate::service::metadata::racks::Racks;
use crate::service::metadata::settings::FinalizedFeatures;
use crate::service::metadata::view::{Assignment, ClusterView, TopicIndex};
use crate::volume::format::{AssignmentFile, ClusterFile, Health};
use crate::volume::layout::StateFile;

/// The controller's state.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Controller {
    pub(super) env: Env,
    pub(super) files: TopicFiles,
    broker: BrokerId,
    pub(super) members: Vec<Member>,
    /// When the members last changed.
    pub(super) members_changed_at: Duration,
    /// `None` if this broker cannot share the volume.
    pub(super) membership: Option<Membership>,
    /// The file with the key for inter-broker authentication is known to exist.
    pub(super) has_secret: bool,
    /// The written assignment needs no further balancing.
    pub(super) is_balanced: bool,
    /// The next assignment includes one rebalancing step.
    pub(super) rebalance_due: bool,
    /// The assignment is managed externally.
    pub(super) externally_assigned: bool,
    pub(super) cluster: ClusterFile,
    /// `cluster.json` must be read again before it is changed.
    pub(super) cluster_uncertain: bool,
    epoch: u64,
    /// This broker's own health, as the next assignment will list it.
    health: Health,
    /// The last assignment written. A write with an unknown outcome counts as written.
    pub(super) last_assignment: Option<AssignmentFile>,
    pub(super) topics: TopicIndex,
    /// Topics whose files must be reread before they can be changed.
    pub(super) uncertain_topics: BTreeSet<String>,
    /// Whether the assignment on the volume is out of date.
    pub(super) dirty: bool,
    pub(super) cleanup: Cleanup,
    pub(super) demand: Demand,
}

impl Controller {
    /// Loads the previous controller's state, completes its interrupted topic deletions, and writes
    /// this controller's first assignment.
    pub(super) async fn load(
        context: &NodeContext,
        files: &Files,
        claim: Claim,
        cluster: &ClusterFile,
        members: &[Member],
    ) -> Result<Self, StartError> {
        let (env, config) = (&context.env, &context.config);
        let path = StateFile::Assignment.path();
        let last_assignment: Option<AssignmentFile> = files.read(&claim, &path).await?;
        // Claims of the controller role are numbered, and the number is the owner epoch's
        // `instance`. It becomes the controller epoch, unless an older volume has had more
        // controllers than claims.
        let next_epoch = last_assignment
            .as_ref()
            .map_or(0, |old| old.controller_epoch)
            + 1;
        let mut controller = Self {
            env: env.clone(),
            broker: config.broker_id,
            members: Vec::new(),
            members_changed_at: Duration::ZERO,
            membership: context.shared_membership().cloned(),
            has_secret: false,
            is_balanced: false,
            rebalance_due: false,
            externally_assigned: config.assigned && last_assignment.is_some(),
            cluster: cluster.clone(),
            cluster_uncertain: false,
            epoch: claim.epoch().instance.max(next_epoch),
            health: Health::Alive,
            last_assignment,
            topics: TopicIndex::default(),
            uncertain_topics: BTreeSet::new(),
            dirty: true,
            demand: Demand::default(),
            cleanup: Cleanup::new(env.clock.monotonic()),
            files: TopicFiles::new(files.clone(), claim),
        };
        controller.set_members(members);
        controller.load_topics().await?;
        if controller.externally_assigned {
            controller.dirty = false;
        } else {
            controller.write_assignment().await?;
        }
        Ok(controller)
    }

    async fn load_topics(&mut self) -> Result<(), StartError> {
        self.files.find_dirs().await?;
        for id in self.files.tombstones().await? {
            self.topics.set_deleted(id);
        }
        for names in
            Vec::from_iter(self.files.dirs.topics()).chunks(self.files.files().concurrency())
        {
            let loaded = join_all(names.iter().map(|name| self.read_topic(name, true))).await;
            for (name, found) in names.iter().zip(loaded) {
                let found = match found? {
                    // This reports the duplicate ID.
                    LoadedTopic::Topic(topic, _) if self.topics.by_id(topic.id).is_some() => {
                        self.read_topic(name, true).await?
                    }
                    found => found,
                };
                self.adopt_topic(name, found);
            }
        }
        Ok(())
    }

    /// `has_all_tombstones` means that `self.topics` knows every deleted topic ID on the volume.
    async fn read_topic(
        &self,
        name: &str,
        has_all_tombstones: bool,
    ) -> Result<LoadedTopic, OwnedError> {
        let known = KnownState {
            topics: &self.topics,
            has_all_tombstones,
            assignment: self.last_assignment.as_ref(),
        };
        self.files.load(name, &known).await
    }

    fn adopt_topic(&mut self, name: &str, found: LoadedTopic) {
        if let Some(old) = self.topics.get(name).cloned() {
            self.topics.remove(&old);
        }
        self.topics.set_corrupt(name, false);
        match found {
            LoadedTopic::Absent => {}
            LoadedTopic::Deleted(id) => {
                self.topics.set_deleted(id);
                self.cleanup.schedule(&self.files, name);
            }
            LoadedTopic::Corrupt => self.topics.set_corrupt(name, true),
            LoadedTopic::Topic(topic, locations) => {
                self.topics.set_locations(topic.id, locations);
                self.topics.insert(Arc::new(topic));
            }
        }
        self.uncertain_topics.remove(name);
        self.dirty = true;
    }

    /// Rereads every file whose last write failed. Topics that cannot be read stay uncertain.
    pub(super) async fn reload_uncertain(&mut self) {
        self.reload_cluster_if_uncertain().await;
        for name in self.uncertain_topics.clone() {
            let found = self.read_topic(&name, false).await;
            if let Err(error) = found.map(|it| self.adopt_topic(&name, it)) {
                tracing::debug!(
                    %error,
                    topic = name,
                    "failed to determine the outcome of a topic change"
                );
            }
        }
    }

    /// Removes some leftovers of deleted topics, and returns whether more work may be due.
    pub(super) async fn clean_up(&mut self) -> bool {
        let now = self.env.clock.monotonic();
        let others = self.members.iter().filter(|it| it.id != self.broker);
        let is_settled = !self.dirty && self.uncertain_topics.is_empty();
        if self.cleanup.waits_for(others, now) || !is_settled || self.externally_assigned {
            return false;
        }
        let shards = self.last_assignment.iter().flat_map(|file| &file.shards);
        let tombstones = self.topics.deleted().len();
        let scope = Scope {
            files: &mut self.files,
            topics: &mut self.topics,
            shards: u32::try_from(shards.count()).unwrap_or(u32::MAX),
        };
        let outcome = Box::pin(self.cleanup.step(scope, now)).await;
        self.dirty = self.topics.deleted().len() != tombstones;
        outcome.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to remove files of deleted topics; will retry");
            false
        })
    }

    /// Fails with `Stale` if another controller has claimed the role.
    pub(super) async fn check_ownership(&self) -> Result<(), OwnedError> {
        self.files.check_ownership().await
    }

    /// Changes this broker's health with the next commit.
    pub(super) fn set_health(&mut self, health: Health) {
        self.dirty |= self.health != health;
        self.health = health;
    }

    /// Adopts an externally managed assignment if it is newer, and returns whether it did. Does
    /// nothing if this controller writes the assignment itself.
    pub(super) async fn follow_external_assignment(&mut self) -> Result<bool, VolumeError> {
        if !self.externally_assigned {
            return Ok(false);
        }
        let Some(found) = self.files.read_assignment().await? else {
            return Ok(false);
        };
        let version = |file: &AssignmentFile| (file.controller_epoch, file.assignment_version);
        let newer = self
            .last_assignment
            .as_ref()
            .is_none_or(|old| version(&found) > version(old));
        if newer {
            self.last_assignment = Some(found);
        }
        Ok(newer)
    }

    /// Writes the assignment if it is out of date, and returns whether there is a new view to
    /// publish. Never writes an externally managed assignment.
    pub(super) async fn commit(&mut self) -> Result<bool, OwnedError> {
        if !self.dirty || self.externally_assigned {
            return Ok(false);
        }
        self.write_assignment().await.map(|()| true)
    }

    /// The next assignment without its partitions. `balance` adds one rebalancing step.
    pub(super) fn next_owners(&self, balance: bool) -> AssignmentFile {
        let mut members = self.members.clone();
        for member in members.iter_mut().filter(|one| one.id == self.broker) {
            if self.health != Health::Alive {
                member.health = Some(self.health);
            }
        }
        let inputs = Inputs {
            controller: self.broker,
            members: &members,
            is_shared: self.is_shared(),
            balance,
            controller_epoch: self.epoch,
            demand: &self.demand,
            now_ms: self.env.clock.wall_ms(),
            txn_slots: self.cluster.txn_slots,
            group_slots: self.cluster.group_slots,
            topics: &self.topics,
        };
        placement::next_owners(self.last_assignment.as_ref(), &inputs)
    }

    async fn write_assignment(&mut self) -> Result<(), OwnedError> {
        // Before a second live broker is listed, store the key for inter-broker authentication, and
        // the layout version that keeps older releases off the volume.
        self.prepare_sharing().await?;
        // If it is missing, store the fake credential with which SCRAM challenges unknown users.
        self.prepare_decoy().await;
        let balance = std::mem::take(&mut self.rebalance_due);
        self.is_balanced = false;
        let mut next = self.next_owners(balance);
        let old = self.last_assignment.as_ref();
        let warning =
            |file: &AssignmentFile| Racks::new(&file.brokers).warning().map(str::to_owned);
        if let Some(warning) =
            warning(&next).filter(|it| old.and_then(warning).as_ref() != Some(it))
        {
            tracing::warn!("{warning}");
        }
        next.partitions = placement::partitions(old, &next.shards, &self.topics);
        // Followers read the topic metadata from the assignment. The cached copy does not need it.
        next.set_catalog(self.is_shared().then(|| self.catalog()).as_ref());
        let outcome = self.files.write_assignment(&next).await;
        next.set_catalog(None);
        match &outcome {
            Ok(()) => {
                self.last_assignment = Some(next);
                self.demand.settle(&self.topics);
                self.dirty = false;
            }
            // Another broker may have read it, so its version and epochs count as used.
            Err(OwnedError::MaybeApplied(_)) => self.last_assignment = Some(next),
            Err(_) => {}
        }
        outcome
    }

    /// Builds the snapshot for readers. Call it only after a successful commit.
    pub(super) fn view(&self) -> Option<ClusterView> {
        let file = self.last_assignment.as_ref()?;
        let mut topics = self.topics.clone();
        // Topics whose names differ only in case get directories with a suffix, such as `+1`.
        topics.dirs = self.files.dirs.suffixed().clone();
        Some(ClusterView {
            cluster_id: self.cluster.cluster_id.as_str().into(),
            features: Arc::new(FinalizedFeatures::of(&self.cluster)),
            broker_configs: Arc::new(self.cluster.broker_configs.clone()),
            topics: Arc::new(topics),
            assignment: Arc::new(Assignment::new(file, &self.topics, self.is_shared())),
        })
    }
}
