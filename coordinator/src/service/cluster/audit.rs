//! Offline corruption check of a data directory (the volume). It starts a broker on an in-memory
//! overlay, which leaves the volume unchanged. That broker takes ownership of all state, and reads
//! every file that it would otherwise load on demand.
//!
//! Each file is therefore validated by the broker's own code.

use std::io;
use std::sync::Arc;

use store_adapter::ids::{BrokerId, LogId, ShardId};
use store_adapter::local::{Host, LocalIdentity};
use store_adapter::runtime::{BoxFuture, Env};
use store_adapter::volume::owned::{Area, Claim, CurrentOwner, OwnedError, OwnedFiles};
use store_adapter::volume::{Overlay, Volume, VolumeError};

use super::config::NodeConfig;
use super::corruption::CorruptFile;
use super::error::StartError;
use super::files::partitions::shard_snapshot;
use super::handle::ClusterNode;
use super::inspect::SharedFiles;
use crate::service::fences::{FenceFileError, FenceFiles};
use crate::service::groups::{FoundGroup, GroupFileError, GroupFiles};
use crate::service::marker_queue::QueueFiles;
use crate::service::metadata::settings::Levels;
use crate::service::producer_ids::{BlockFile, BlockFileError};
use crate::service::txns::{SlotFileError, SlotFiles};
use crate::volume::layout::{self, StateFile};

/// Maximum size of a shard's non-journal file, in bytes.
const SHARD_FILE_MAX: u64 = 64 << 20;

/// Why an audit is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditError {
    /// A broker would fail to start on this volume.
    #[error("the broker would fail to start: {0}")]
    Start(#[from] StartError),
    /// A file or a directory could not be read.
    #[error("{0}")]
    Unread(String),
}

/// The result of an audit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audit {
    /// The corrupt files.
    pub damage: Vec<CorruptFile>,
    /// Errors that prevented some files from being checked.
    pub errors: Vec<AuditError>,
}

/// A local identity that stores no cluster ID, and so accepts any volume.
#[derive(Debug)]
struct AnyCluster;

impl LocalIdentity for AnyCluster {
    fn read(&self) -> io::Result<Option<String>> {
        Ok(None)
    }

    fn write(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

/// Reads and validates every file of `volume` that a broker would read, and changes nothing. Uses
/// `host` to detect running brokers, and does not check a volume that is in use.
///
/// Everything that a broker writes at startup, mostly transaction state, is held in memory. Await
/// this only in an I/O task.
pub fn audit<'a>(
    env: &'a Env,
    volume: &'a Arc<dyn Volume>,
    host: Arc<dyn Host>,
) -> BoxFuture<'a, Audit> {
    Box::pin(async move {
        let mut errors = Vec::new();
        let overlay: Arc<dyn Volume> = Arc::new(Overlay::new(Arc::clone(volume)));
        let broker = match lowest_broker(volume).await {
            Ok(broker) => broker,
            Err(error) => {
                errors.push(AuditError::Unread(error.to_string()));
                BrokerId(0)
            }
        };
        let started = start(env, (&overlay, host), broker, None).await;
        let node = match started {
            Ok(node) => node,
            Err(error) => {
                errors.push(error.into());
                return Audit {
                    damage: Vec::new(),
                    errors,
                };
            }
        };
        let reader = Reader {
            owned_files: OwnedFiles::new(overlay, Arc::clone(&env.random)),
            node: &node,
            errors: &mut errors,
        };
        reader.check_all().await;
        Audit {
            damage: node.corrupt_files(),
            errors,
        }
    })
}

/// Starts a single broker without listeners. An empty volume gets `cluster_id`.
pub(super) async fn start(
    env: &Env,
    (volume, host): (&Arc<dyn Volume>, Arc<dyn Host>),
    broker: BrokerId,
    cluster_id: Option<&str>,
) -> Result<ClusterNode, StartError> {
    let config = NodeConfig {
        broker_id: broker,
        listeners: Vec::new(),
        version: String::new(),
        shards: 1,
        features: Levels::new(),
        assigned: false,
    };
    let (identity, id) = (Arc::new(AnyCluster), cluster_id.map(str::to_owned));
    ClusterNode::start_with_id(env.clone(), Arc::clone(volume), host, identity, config, id).await
}

/// The lowest broker ID registered on the volume, or 0 if there is none.
pub(super) async fn lowest_broker(volume: &Arc<dyn Volume>) -> Result<BrokerId, VolumeError> {
    let dir = layout::brokers_dir();
    let names = match volume.list(&dir).await {
        Err(VolumeError::NotFound { .. }) => Vec::new(),
        names => names?,
    };
    let paths = names.iter().map(|entry| dir.join(&entry.name));
    let ids = paths.filter_map(|path| match StateFile::parse(&path) {
        Some(StateFile::Broker(id)) => Some(id),
        _ => None,
    });
    Ok(ids.min().unwrap_or(BrokerId(0)))
}

/// Reads each kind of file in turn, so that the node reports the corrupt ones.
struct Reader<'a> {
    owned_files: OwnedFiles,
    node: &'a ClusterNode,
    errors: &'a mut Vec<AuditError>,
}

impl Reader<'_> {
    async fn check_all(mut self) {
        self.check_shards().await;
        self.check_partitions().await;
        self.check_tombstones().await;
        self.check_txn_slots().await;
        self.check_groups().await;
        self.check_shared_files().await;
    }

    fn record_read_error(&mut self, error: &dyn std::fmt::Display) {
        self.errors.push(AuditError::Unread(error.to_string()));
    }

    /// Checks the snapshot of each shard (a journal that many partitions share), and the files that
    /// earlier owners recorded as written in its directory.
    async fn check_shards(&mut self) {
        for (shard, epoch) in self.node.shards() {
            let owner = CurrentOwner {
                epoch,
                broker: self.node.broker(),
                instance: self.node.instance(),
            };
            let claim = self.owned_files.take_over(Area::Shard(shard), owner).await;
            let outcome = match claim {
                Ok(claim) => self.check_shard(shard, &claim).await,
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                self.record_read_error(&error);
            }
        }
    }

    async fn check_shard(&self, shard: ShardId, claim: &Claim) -> Result<(), OwnedError> {
        let dir = layout::shard_dir(shard);
        for path in claim.written_targets().await? {
            if path.parent() != dir {
                continue;
            }
            match claim.read(&path, SHARD_FILE_MAX).await {
                Ok(_) => {}
                Err(OwnedError::Damaged { path, why: reason }) => {
                    self.node.report_corruption(&path, &reason).await;
                }
                Err(error) => return Err(error),
            }
        }
        match shard_snapshot(&**claim.volume(), shard).await {
            Err(OwnedError::Damaged { path, why: reason }) => {
                let reason = format!("{reason}; delete this file, which only shortens recovery");
                self.node.report_corruption(&path, &reason).await;
                Ok(())
            }
            read => read.map(drop),
        }
    }

    async fn check_partitions(&mut self) {
        let view = self.node.view();
        for topic in view.topics.iter() {
            let partitions = u32::try_from(topic.shards.len()).unwrap_or(u32::MAX);
            for partition in 0..partitions {
                let topic = topic.id;
                let log = LogId { topic, partition };
                if let Err(error) = self.node.read_partition(log).await {
                    self.record_read_error(&error);
                }
            }
        }
    }

    async fn check_tombstones(&mut self) {
        let (view, files) = (self.node.view(), self.node.block_file().files);
        for id in view.topics.deleted() {
            if let Err(error) = files.read_tombstone(id).await {
                self.record_read_error(&error);
            }
        }
    }

    /// Checks the files of transactional IDs: one per hash slot.
    async fn check_txn_slots(&mut self) {
        let files = self.node.txn_files();
        for (slot, epoch) in self.node.txn_slots() {
            // `claim` has already reported any corruption.
            match files.claim(slot, epoch).await {
                Ok(_) | Err(SlotFileError::Damaged(_)) => {}
                Err(error) => self.record_read_error(&error),
            }
        }
    }

    async fn check_groups(&mut self) {
        let files = self.node.group_files();
        let slots = self.node.view().assignment.group_slots.len();
        let slots = u32::try_from(slots).unwrap_or(u32::MAX);
        let mut groups = Vec::new();
        for (slot, epoch) in self.node.group_slots() {
            match files.claim(slot, epoch).await {
                Ok(written) => groups.extend(written),
                Err(error) => self.record_read_error(&error),
            }
        }
        match files.list().await {
            Ok(listed) => groups.extend(listed),
            Err(error) => self.record_read_error(&error),
        }
        groups.sort();
        groups.dedup();
        for group in groups {
            let slot = group.slot(slots);
            let group_id = match &group {
                FoundGroup::Named(group) => Ok(Some(group.clone())),
                // The file name is a hash, so the group ID must be read from the file.
                FoundGroup::Hashed { name, .. } => files.identify(slot, name).await,
            };
            let read = match group_id {
                Ok(Some(group)) => files.read(slot, &group).await.map(|_| ()),
                Ok(None) => Ok(()),
                Err(error) => Err(error),
            };
            match read {
                Ok(()) | Err(GroupFileError::Damaged(_)) => {}
                Err(error) => self.record_read_error(&error),
            }
        }
    }

    /// Checks the marker queues, security files, producer fences and producer ID blocks.
    async fn check_shared_files(&mut self) {
        if let Err(error) = self.node.queue_files().all().await {
            self.record_read_error(&error);
        }
        if let Err(error) = self.node.follow_security().await {
            self.record_read_error(&error);
        }
        let fences = self.node.fence_files();
        match fences.own().await {
            Ok(_) | Err(FenceFileError::Damaged(_)) => {}
            Err(error) => self.record_read_error(&error),
        }
        // Read only so that corrupt files are reported.
        drop(fences.others().await);
        match self.node.block_file().read().await {
            Ok(_) | Err(BlockFileError::Damaged(_)) => {}
            Err(error) => self.record_read_error(&error),
        }
        match SharedFiles(self.node.volume()).id_blocks().await {
            Ok(blocks) => {
                for block in blocks.iter().filter(|one| one.broker != self.node.broker()) {
                    if let Err(reason) = &block.content {
                        let path = StateFile::ProducerIds(block.broker).path();
                        self.node.report_corruption(path.as_str(), reason).await;
                    }
                }
            }
            Err(error) => self.record_read_error(&error),
        }
    }
}
