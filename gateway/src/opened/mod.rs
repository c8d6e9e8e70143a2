//! Serves Apache Kafka's own log directories in place, for `fencepost open`. Nothing is written,
//! and no transaction times out. See `docs/decisions/0051-opened-logs-have-their-own-service.md`.
//!
//! `layout` lists the directories, and `topics` decides what they hold. On its first use, a
//! `partition` has `scan` index one replica as a `log`. `slots` replays the coordinators' state.
//! An `archive` of Fencepost has its logs from its catalog instead.

mod archive;
mod batches;
mod files;
mod handlers;
mod layout;
mod log;
mod metadata;
mod outcome;
mod parse;
mod partition;
mod replay;
mod scan;
mod slots;
mod summary;
mod topics;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::OnceLock;

use admin_api::views::OFFSETS_TOPIC;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::{TXN_TOPIC, slot_of};
use gateway_formats::import::OPENED_SUFFIX;
use kafka_protocol::error::ResponseError;
use store_adapter::ids::ProducerId;
use uuid::Uuid;

pub(crate) use self::handlers::Service;
use self::layout::{Layout, METADATA_TOPIC};
use self::log::Log;
use self::metadata::{INHERITED, Metadata};
use self::partition::Partition;
use self::slots::{GroupSlot, Slot, Slots, TxnSlot};
use self::topics::Topic;
use crate::config::Settings;

/// What to open, and what the files do not say.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub struct Options {
    /// Log directories, or directories above them.
    pub dirs: Vec<PathBuf>,
    /// The partition counts of topics.
    pub partitions: Vec<(String, i32)>,
    /// Whether any topic may have been compacted.
    pub allows_gaps: bool,
    /// Whether each partition ends at its saved high watermark.
    pub stops_at_high_watermark: bool,
    /// Whether missing first segments count as deleted.
    pub allows_late_start: bool,
    /// Whether the metadata log is left out.
    pub ignores_metadata: bool,
    /// Whether every topic has unlimited retention.
    pub ignores_retention: bool,
    /// The brokers' static defaults, as topic configs.
    defaults: BTreeMap<String, String>,
}

impl Options {
    /// Takes the brokers' static defaults from those that are given.
    pub fn inherit(&mut self, settings: &Settings) {
        let given = INHERITED.iter().filter_map(|(broker_key, key)| {
            Some(((*key).to_owned(), settings.given(broker_key)?.value.clone()))
        });
        self.defaults = given.collect();
    }

    fn partition_count(&self, topic: &str) -> Option<i32> {
        Some(self.partitions.iter().rfind(|it| it.0 == topic)?.1)
    }
}

/// Gives `bytes` to every parser of this module, for the fuzzer.
pub fn parse_anything(bytes: &[u8]) {
    drop((parse::checkpoint(bytes), parse::topic_id(bytes)));
    let _offsets = (
        parse::last_indexed(i64::MAX, bytes, bytes),
        parse::first_epoch_start(bytes),
    );
    let crc = crc32c::crc32c(bytes).to_be_bytes();
    drop(parse::open_producers(&[&[0, 1], &crc[..], bytes].concat()));
    drop(str::from_utf8(bytes).map(|it| (parse::partition(it), parse::numbered(it))));
    let mut metadata = Metadata::default();
    let _applied = bytes
        .split(|it| *it == 0xfe)
        .map(|it| metadata.apply(it))
        .last();
    if let Ok(header) = store_adapter::batch::BatchHeader::read(bytes) {
        drop(TxnSlot::default().apply(&header, bytes));
        drop(GroupSlot::default().apply(&header, bytes));
    }
}

/// The contents of some log directories.
#[derive(Debug)]
pub struct Opened {
    dirs: Vec<PathBuf>,
    metadata_dir: Option<PathBuf>,
    /// Whether a topic that is absent never existed.
    knows_all_topics: bool,
    cluster_id: String,
    topics: BTreeMap<String, Topic>,
    names: BTreeMap<Uuid, String>,
    txns: Slots<TxnSlot>,
    groups: Slots<GroupSlot>,
    unfinished: OnceLock<BTreeMap<ProducerId, outcome::Known>>,
    warnings: Vec<String>,
}

impl Opened {
    /// Reads no records, except those of the metadata log. It blocks.
    pub fn new(options: &Options) -> Result<Self, String> {
        let mut layout = Layout::read(&options.dirs).map_err(|it| it.to_string())?;
        let copies = layout.replicas.remove(&PartitionId::new(METADATA_TOPIC, 0));
        layout.replicas.retain(|id, _| id.topic != METADATA_TOPIC);
        let newest = (copies.filter(|_| !options.ignores_metadata))
            .map(|it| Metadata::newest(it, &mut layout.warnings));
        let (metadata, metadata_dir) = newest.transpose()?.unzip();
        let mut warnings = layout.warnings;
        let topics = topics::assemble(layout.replicas, metadata.as_ref(), options, &mut warnings);
        if let Some((name, _)) = (options.partitions.iter()).find(|it| !topics.contains_key(&it.0))
        {
            return Err(format!(
                "--partitions names topic {name}, which no directory has"
            ));
        }
        let cluster_id = layout.cluster_id.as_deref().unwrap_or("unknown");
        Ok(Self {
            dirs: layout.dirs,
            knows_all_topics: metadata_dir.is_some(),
            metadata_dir,
            ..Self::with(topics, cluster_id, warnings)
        })
    }

    fn with(topics: BTreeMap<String, Topic>, cluster_id: &str, warnings: Vec<String>) -> Self {
        Self {
            dirs: Vec::new(),
            metadata_dir: None,
            knows_all_topics: false,
            // A copy must not pass for its cluster, which may have gone on.
            cluster_id: [cluster_id, OPENED_SUFFIX].concat(),
            names: topics.iter().map(|it| (it.1.id, it.0.clone())).collect(),
            txns: Slots::new(topics.get(TXN_TOPIC)),
            groups: Slots::new(topics.get(OFFSETS_TOPIC)),
            unfinished: OnceLock::new(),
            topics,
            warnings,
        }
    }

    fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.topics.iter().flat_map(|(name, topic)| {
            (0..)
                .zip(&topic.partitions)
                .map(|it| (PartitionId::new(name, it.0), it.1))
        })
    }

    fn partition(&self, topic: &str, index: i32) -> Option<&Partition> {
        (self.topics.get(topic)?.partitions).get(usize::try_from(index).ok()?)
    }

    /// It blocks.
    fn log(&self, topic: &str, index: i32) -> Result<&Log, ResponseError> {
        let partition = self.partition(topic, index);
        let partition = partition.ok_or(ResponseError::UnknownTopicOrPartition)?;
        partition.log().ok_or(ResponseError::NotLeaderOrFollower)
    }

    fn slots<'a, T: Slot>(
        &'a self,
        slots: &'a Slots<T>,
        name: &str,
    ) -> impl Iterator<Item = Option<&'a T>> + use<'a, T> {
        let all = move |it: &'a Topic| (0..it.partitions.len()).map(move |n| slots.get(it, n));
        self.topics.get(name).into_iter().flat_map(all)
    }

    fn txn_slots(&self) -> impl Iterator<Item = Option<&TxnSlot>> {
        self.slots(&self.txns, TXN_TOPIC)
    }

    fn group_slots(&self) -> impl Iterator<Item = Option<&GroupSlot>> {
        self.slots(&self.groups, OFFSETS_TOPIC)
    }

    /// The slot of an ID, with its partition. `None` if the cluster never created that topic.
    fn slot_of<'a, T: Slot>(
        &'a self,
        slots: &'a Slots<T>,
        name: &str,
        id: &str,
    ) -> Result<Option<(&'a T, PartitionId)>, ResponseError> {
        let Some(topic) = self.topics.get(name) else {
            return (self.knows_all_topics.then_some(None))
                .ok_or(ResponseError::CoordinatorNotAvailable);
        };
        let index = slot_of(id, topic.partitions.len().try_into().unwrap_or(u32::MAX));
        let slot = slots.get(topic, index as usize);
        let slot = slot.ok_or(ResponseError::CoordinatorNotAvailable)?;
        Ok(Some((slot, PartitionId::new(name, index.cast_signed()))))
    }
}
