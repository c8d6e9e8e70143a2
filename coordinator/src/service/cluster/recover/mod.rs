//! Offline disaster recovery: reconciles the volume (the files with topics, offsets and transaction
//! state) with a remote record store, after either was lost or restored to an earlier state.
//!
//! The store cannot be rolled back, so its contents take precedence. Every step can be repeated.

mod contents;
mod rollback;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use store_adapter::ids::{LogId, ProducerId, ShardId};
use store_adapter::local::Host;
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::Volume;
use store_adapter::volume::owned::{Area, OwnedFiles};

use self::contents::OpenTxns;
pub use self::contents::StoreContents;
use super::audit;
use super::error::StartError;
use super::files::Files;
use super::files::topics::TopicFiles;
use super::handle::ClusterNode;
use super::inspect::SharedFiles;
use crate::machine::txn::{TIMEOUT_DEFAULT_MS, TxnEntry};
use crate::service::groups::{FoundGroup, GroupFiles as _};
use crate::service::metadata::view::TopicIndex;
use crate::service::txns::SlotFiles as _;
use crate::volume::format::{
    ClusterFile, Extra, GROUP_SLOTS, GroupOffsetsFile, IdBlockFile, MOVES_VERSION, PartitionEntry,
    Role, SlotEntry, TxnEntryFile,
};
use crate::volume::layout::StateFile;

/// How many producer IDs to skip after the highest one in the store. Running producers may hold IDs
/// for which the store has no batch.
const ID_MARGIN: i64 = 1 << 30;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// One finding or change made by [`recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryNote {
    /// The kind of thing, such as `topic`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// What happened to it.
    pub what: String,
}

/// Changes `volume` so that brokers can serve the store without reusing a producer id or a leader
/// epoch, and no group skips a record. An empty volume becomes the cluster `cluster_id`. Awaited in
/// an I/O task only.
///
/// # Errors
/// If a broker runs, or a file is corrupt or cannot be written.
pub fn recover<'a>(
    env: &'a Env,
    (volume, host): (&'a Arc<dyn Volume>, Arc<dyn Host>),
    cluster_id: &'a str,
    store: &'a StoreContents,
) -> BoxFuture<'a, Outcome<Vec<RecoveryNote>>> {
    Box::pin(async move {
        // Start a broker without listeners, through which to claim and change the volume's files.
        let broker = audit::lowest_broker(volume).await?;
        let node = match audit::start(env, (volume, host), broker, Some(cluster_id)).await {
            Err(
                StartError::RunsAlready { broker, host, .. }
                | StartError::NotAlone { broker, host, .. },
            ) => return Err(format!("broker {} is running on {host}; stop it", broker.0).into()),
            node => node?,
        };
        let mut recovery = Recovery {
            files: node.block_file().files,
            owned_files: OwnedFiles::new(Arc::clone(volume), Arc::clone(&env.random)),
            topics: Arc::clone(&node.view().topics),
            store,
            report: Vec::new(),
        };
        let outcome = recovery.recover_broker_state(&node).await;
        node.stop().await?;
        outcome?;
        if store.is_rollback {
            recovery.stop_brokers().await?;
        } else {
            recovery.advance_producer_ids().await?;
        }
        // Last, because brokers start as soon as the volume has every topic.
        recovery.recover_metadata(node.instance()).await?;
        Ok(recovery.report)
    })
}

struct Recovery<'a> {
    files: Files,
    owned_files: OwnedFiles,
    /// The topics that the volume had before recovery.
    topics: Arc<TopicIndex>,
    store: &'a StoreContents,
    report: Vec<RecoveryNote>,
}

impl Recovery<'_> {
    fn note(&mut self, kind: &'static str, name: &str, detail: String) {
        let name = name.to_owned();
        self.report.push(RecoveryNote {
            kind,
            name,
            what: detail,
        });
    }

    /// Resets snapshots and offsets that are ahead of the store, and forgets the transactional IDs
    /// that conflict with it.
    async fn recover_broker_state(&mut self, node: &ClusterNode) -> Outcome {
        if let Some(name) = self.topics.corrupt_names().next() {
            return Err(format!("the files of topic {name} are corrupt; repair them first").into());
        }
        self.reset_snapshots(node).await?;
        let (slots, store) = (node.txn_files(), self.store);
        let (mut changed, mut forgotten) = (BTreeMap::new(), BTreeSet::new());
        for (slot, epoch) in node.txn_slots() {
            let (mut file, before) = (slots.claim(slot, epoch).await?, forgotten.len());
            file.ids.retain(|id, entry| {
                let Some(reason) = store.conflict(entry) else {
                    return true;
                };
                self.note(
                    "transactional-id",
                    id,
                    format!("forgotten, because {reason}"),
                );
                forgotten.insert(entry.pid);
                // After a rollback, an empty entry remains to fence the producer.
                let now_ms = self.files.clock.wall_ms();
                let empty = TxnEntry::new(ProducerId(entry.pid), TIMEOUT_DEFAULT_MS, now_ms);
                *entry = TxnEntryFile::of(&empty, &entry.extra);
                store.is_rollback
            });
            if forgotten.len() > before || store.is_rollback {
                changed.insert(slot, file);
            }
        }
        if store.is_rollback {
            self.files.id_floor = self.new_id_floor().await?;
            self.retire_producers(node, self.files.id_floor, &mut changed)
                .await?;
        }
        // These come first: a repeated recovery would no longer know the forgotten producers.
        self.recover_groups(node, &forgotten).await?;
        // Remove the markers that are still queued for the forgotten producers.
        for entry in SharedFiles(node.volume()).queues().await?.0 {
            if forgotten.contains(&entry.pid.0) {
                let path = StateFile::MarkerQueue(entry.to, entry.pid, entry.epoch).path();
                self.files.remove_if_exists(&path).await?;
                self.files.volume.sync_dir(&path.parent()).await?;
            }
        }
        for (slot, file) in changed {
            let claim = slots.claim_of(slot).ok_or("lost a transaction slot")?;
            let path = StateFile::TxnSlot(slot).path();
            self.files.replace(&claim, &path, &file).await?;
        }
        Ok(())
    }

    /// Drops the uncommitted offsets of the `forgotten` producers, and rewinds every group.
    async fn recover_groups(&mut self, node: &ClusterNode, forgotten: &BTreeSet<i64>) -> Outcome {
        let files = node.group_files();
        for (slot, epoch) in node.group_slots() {
            files.claim(slot, epoch).await?;
        }
        for found in files.list().await? {
            let slot = found.slot(GROUP_SLOTS);
            let group = match found {
                FoundGroup::Named(group) => Some(group),
                // The file name is a hash, so the group ID must be read from the file.
                FoundGroup::Hashed { name, .. } => files.identify(slot, &name).await?,
            };
            let Some(group) = group else { continue };
            let Some(old) = files.read(slot, &group).await? else {
                continue;
            };
            let mut file = old.clone();
            (file.staged).retain(|txn| !forgotten.contains(&txn.producer_id));
            for detail in self.rewind(&mut file) {
                self.note("group", &group, detail);
            }
            if file != old {
                files.replace(slot, &group, file).await?;
            }
        }
        Ok(())
    }

    /// Resets offsets that are past the log end offset to that offset, whether they are committed
    /// or pending in a transaction (`staged`).
    fn rewind(&self, file: &mut GroupOffsetsFile) -> Vec<String> {
        let end_of = |key: &str| {
            let (name, partition) = key.rsplit_once('/')?;
            let id = self.topics.get(name)?.id;
            let is_same = file.topic_ids.get(name).is_none_or(|it| *it == id);
            let end = self.store.end_offset(id, partition.parse().ok()?);
            is_same.then(|| (format!("{name}-{partition}"), end))
        };
        let mut notes = Vec::new();
        let mut rewind = |key: &str, offset: &mut i64| {
            let past = end_of(key).filter(|(_, end)| *offset > *end);
            past.map(|(partition, end)| {
                notes.push(format!(
                    "moved from offset {offset} to {end} in {partition}"
                ));
                *offset = end;
            })
        };
        for (key, offset) in file.offsets.iter_mut().flatten() {
            if rewind(key, offset).is_some() {
                file.leader_epoch.remove(key);
            }
        }
        for (key, staged) in file.staged.iter_mut().flat_map(|txn| &mut txn.offsets) {
            if rewind(key, &mut staged.offset).is_some() {
                staged.leader_epoch = None;
            }
        }
        if let Some(mut share) = file.share_group() {
            let end_of = |(topic, n): (_, i32)| self.store.end_offset(topic, n.cast_unsigned());
            for ((topic, n), offset, end) in share.rewind(end_of) {
                let name = self.topics.by_id(topic).map(|it| &it.name);
                notes.extend(
                    name.map(|it| format!("moved from offset {offset} to {end} in {it}-{n}")),
                );
            }
            file.set_share_group(&share);
        }
        notes
    }

    /// Moves each broker's next producer ID past those in the store.
    async fn advance_producer_ids(&mut self) -> Outcome {
        for (&broker, &highest) in &self.store.max_producer_ids {
            let claim = self
                .owned_files
                .claim_next(Area::Broker(broker), broker, None);
            let (claim, path) = (claim.await?, StateFile::ProducerIds(broker).path());
            let old: IdBlockFile = self.files.read(&claim, &path).await?.unwrap_or_default();
            if old.next_block <= highest {
                let next_block = highest + ID_MARGIN;
                let file = IdBlockFile { next_block, ..old };
                self.files.replace(&claim, &path, &file).await?;
                let detail = "issues producer ids above those in the store".to_owned();
                self.note("broker", &broker.0.to_string(), detail);
            }
        }
        Ok(())
    }

    /// Adds the missing topics, and raises every epoch above those of the volume and the store.
    /// `instance` identifies this process in its claim of the controller's files.
    async fn recover_metadata(&mut self, instance: u64) -> Outcome {
        let broker = self.files.broker;
        let claim = (self.owned_files).claim_next(Area::Controller, broker, Some(instance));
        let mut files = TopicFiles::new(self.files.clone(), claim.await?);
        files.find_dirs().await?;
        // First, so that no earlier release opens a topic that has moved.
        if self.store.is_rollback || self.store.has_moves() {
            let path = StateFile::Cluster.path();
            let mut cluster: ClusterFile =
                files.read(&path).await?.ok_or("cluster.json is missing")?;
            cluster.set_id_floor(self.files.id_floor);
            if self.store.has_moves() {
                cluster.version = MOVES_VERSION;
            }
            files.replace(&path, &cluster).await?;
        }
        let (known, mut topics) = (Arc::clone(&self.topics), (*self.topics).clone());
        for topic in self.store.missing_topics(&known) {
            topics.insert(Arc::new(topic));
        }
        for topic in topics.iter() {
            let ((shards, locations), count) =
                (self.store.locate(topic, &known), topic.partitions());
            let Some(old) = known.by_id(topic.id) else {
                files.dirs.reserve(&topic.name);
                files.create(topic, &locations).await?;
                let detail = format!("added with retention off (partitions: {count})");
                self.note("topic", &topic.name, detail);
                continue;
            };
            let detail = if old.partitions() < count {
                format!("grown to {count} partitions")
            } else if shards != old.shards || locations != known.locations_of(topic.id) {
                "follows the moves that the store has completed".to_owned()
            } else {
                continue;
            };
            files
                .replace_shards(&topic.name, &shards, &locations)
                .await?;
            self.note("topic", &topic.name, detail);
        }
        self.raise_epochs(&files, &topics).await
    }

    async fn raise_epochs(&self, files: &TopicFiles, topics: &TopicIndex) -> Outcome {
        let broker = self.files.broker;
        // The undone takeovers have used unknown epochs. This floor grows by one every two seconds.
        let floor = u32::try_from(self.files.id_floor / 1000)?;
        let raise = |epoch: u32| floor.max(epoch + 1);
        let file = files.read_assignment().await?;
        let mut file = file.ok_or("assignment.json is missing or corrupt")?;
        let old = file.partitions.drain(..);
        let old: BTreeMap<_, _> = old.map(|it| ((it.topic, it.partition), it.epoch)).collect();
        for topic in topics.iter() {
            for partition in 0..topic.partitions() {
                let (name, topic) = (topic.name.to_string(), topic.id);
                let stored = self.store.logs.get(&LogId { topic, partition });
                let assigned = old.get(&(name.clone(), partition)).copied();
                file.partitions.push(PartitionEntry {
                    topic: name,
                    partition,
                    broker,
                    epoch: raise(assigned.max(stored.map(|it| it.epoch)).unwrap_or(0)),
                    role: Role::Leader,
                    extra: Extra::new(),
                });
            }
        }
        let stored = &self.store.shard_epochs;
        let count = stored.last_key_value().map_or(0, |(shard, _)| shard.0 + 1);
        for slot in (0..count).skip(file.shards.len()) {
            let (epoch, extra) = (0, Extra::new());
            file.shards.push(SlotEntry {
                slot,
                broker,
                epoch,
                extra,
            });
        }
        for shard in &mut file.shards {
            let stored = stored.get(&ShardId(shard.slot)).copied();
            shard.epoch = stored.unwrap_or(0).max(raise(shard.epoch));
        }
        for slot in file.txn_slots.iter_mut().chain(&mut file.group_slots) {
            slot.epoch = raise(slot.epoch);
        }
        file.assignment_version += 1;
        Ok(files.write_assignment(&file).await?)
    }
}
