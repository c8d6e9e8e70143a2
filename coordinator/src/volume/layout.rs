//! Every path that this crate uses on the *volume*, the directory tree that brokers share.
//! [`StateFile::path`] formats a path, and [`StateFile::parse`] parses one. Transactional IDs and
//! groups are hashed into *slots*, and partitions are stored in *shards*. Each has one owner.
//!
//! A topic's directory has the topic's name. Legal names contain only `[a-zA-Z0-9._-]`, so they
//! need no escaping. A name that this layout reserves, or that differs only in case from another
//! topic's, gets a suffix such as `+1`. The topics in [`StateFile`] are these directory names.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use store_adapter::ids::{BrokerId, OwnerEpoch, ProducerEpoch, ProducerId, ShardId};
use store_adapter::volume::VolumePath;
use store_adapter::volume::owned::fnv1a128;
use uuid::Uuid;

use crate::slot_hash::fnv1a32;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{StateFile as Place, disk_reserve_path as held_room};

/// The cluster directory below the volume's root.
pub const CLUSTER_DIR: &str = "__cluster";
/// The embedded store's directory below the volume's root.
pub const STORE_DIR: &str = "__store";
/// The default directory of the local index, below the data directory.
pub const INDEX_DIR: &str = "index";
/// The directory that records which broker may write which files, below the cluster directory.
pub const OWNERS_DIR: &str = "owners";

const BROKERS_DIR: &str = "brokers";
const PRODUCER_IDS_DIR: &str = "producer_ids";
const DELETED_DIR: &str = "topics_deleted";
const OFFSETS_DIR: &str = "__consumer_offsets";
const TXN_DIR: &str = "txn_state";
const FENCES_DIR: &str = "producer_fences";
const QUEUE_DIR: &str = "marker_queue";
const HISTORY_DIR: &str = "txn_history";
const QUARANTINE_DIR: &str = "quarantine";
const JSON: &str = ".json";

/// Directories that an interrupted first startup can leave. A volume without `cluster.json` still
/// counts as empty if it has them, whatever they contain.
pub const EMPTY_VOLUME_DIRS: [&str; 3] = [CLUSTER_DIR, OWNERS_DIR, QUARANTINE_DIR];
/// Directories that startup creates. They are empty on a new volume.
pub const STATE_DIRS: [&str; 5] = [
    BROKERS_DIR,
    PRODUCER_IDS_DIR,
    DELETED_DIR,
    OFFSETS_DIR,
    TXN_DIR,
];

/// Longest file name that common file systems accept, in bytes.
const NAME_LEN_MAX: usize = 255;

/// Identifies one file on the volume.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateFile {
    /// The cluster's ID, features and dynamic broker configs.
    Cluster,
    /// The assignment of partitions, slots and shards to brokers.
    Assignment,
    /// Registration and heartbeat of a broker.
    Broker(BrokerId),
    /// The first producer id not yet reserved by a broker.
    ProducerIds(BrokerId),
    /// The tombstone of a deleted topic.
    TopicDeleted(Uuid),
    /// A group's offsets, by group ID.
    GroupOffsets(String),
    /// The transactional ids of a slot.
    TxnSlot(u32),
    /// A copy of a slot's file from before its last takeover.
    TxnSlotPrevious(u32),
    /// The producer epochs that a broker has fenced.
    ProducerFences(BrokerId),
    /// Transaction markers queued for a broker to write, by that broker, producer ID and the epoch
    /// of the records.
    MarkerQueue(BrokerId, ProducerId, ProducerEpoch),
    /// A marker queue entry that the receiver has applied; the last field is the transaction
    /// number.
    MarkerDone(BrokerId, ProducerId, ProducerEpoch, u64),
    /// A transaction history file, by slot, the epoch of the slot's owner, and file number.
    TxnHistory(u32, OwnerEpoch, u64),
    /// A topic's configs.
    TopicConfig(String),
    /// A topic's identity. Writing this file commits the topic's creation.
    TopicId(String),
    /// A partition's leader epoch, log start offset and high watermark.
    Manifest(String, u32),
    /// A partition's producer snapshot, with the deduplication windows.
    ProducerState(String, u32),
    /// A partition's open and aborted transactions.
    TxnIndex(String, u32),
}

impl StateFile {
    /// The file's path.
    pub fn path(&self) -> VolumePath {
        let below = |dir: &str, name: String| cluster_dir().join(dir).join(&name);
        match self {
            Self::Cluster => cluster_dir().join("cluster.json"),
            Self::Assignment => cluster_dir().join("assignment.json"),
            Self::Broker(id) => below(BROKERS_DIR, id.name() + JSON),
            Self::ProducerIds(id) => below(PRODUCER_IDS_DIR, id.name() + JSON),
            Self::TopicDeleted(id) => below(DELETED_DIR, id.to_string() + JSON),
            Self::GroupOffsets(group) => offsets_path(group, 0),
            Self::TxnSlot(slot) => below(TXN_DIR, format!("slot-{slot}{JSON}")),
            Self::TxnSlotPrevious(slot) => below(TXN_DIR, format!("slot-{slot}{PREVIOUS}")),
            Self::ProducerFences(id) => below(FENCES_DIR, format!("from-{}{JSON}", id.name())),
            Self::MarkerQueue(to, pid, epoch) => {
                marker_queue_dir(*to).join(&format!("{}-{}{JSON}", pid.0, epoch.0))
            }
            Self::MarkerDone(to, pid, epoch, txn_seq) => {
                marker_queue_dir(*to).join(&format!("{}-{}.{txn_seq}{DONE}", pid.0, epoch.0))
            }
            Self::TxnHistory(slot, epoch, seq) => {
                history_dir(*slot).join(&format!("{epoch}-{seq}{JSONL}"))
            }
            Self::TopicConfig(topic) => topic_dir(topic).join(".config.json"),
            Self::TopicId(topic) => topic_dir(topic).join(".topic-id.json"),
            Self::Manifest(topic, p) => partition_dir(topic, *p).join("manifest.json"),
            Self::ProducerState(topic, p) => partition_dir(topic, *p).join(PRODUCER_STATE),
            Self::TxnIndex(topic, p) => partition_dir(topic, *p).join(TXN_INDEX),
        }
    }

    /// The file at `path`; `None` for names that this layout does not know.
    pub fn parse(path: &VolumePath) -> Option<Self> {
        let parts: Vec<&str> = path.as_str().split('/').collect();
        match parts.as_slice() {
            [CLUSTER_DIR, "cluster.json"] => Some(Self::Cluster),
            [CLUSTER_DIR, "assignment.json"] => Some(Self::Assignment),
            [CLUSTER_DIR, BROKERS_DIR, name] => broker_of(name).map(Self::Broker),
            [CLUSTER_DIR, PRODUCER_IDS_DIR, name] => broker_of(name).map(Self::ProducerIds),
            [CLUSTER_DIR, DELETED_DIR, name] => parse_tombstone_name(name).map(Self::TopicDeleted),
            [CLUSTER_DIR, OFFSETS_DIR, name] => match offsets_group(name)? {
                OffsetsName::Group(group) => Some(Self::GroupOffsets(group)),
                OffsetsName::Hashed(_) => None,
            },
            [CLUSTER_DIR, dir, ..] if TXN_DIRS.contains(dir) => parse_txn_path(&parts[1..]),
            [CLUSTER_DIR | STORE_DIR, ..] => None,
            [topic, ".config.json"] => Some(Self::TopicConfig((*topic).to_owned())),
            [topic, ".topic-id.json"] => Some(Self::TopicId((*topic).to_owned())),
            [topic, partition, name] => {
                let (topic, partition) = ((*topic).to_owned(), partition_of(partition)?);
                match *name {
                    "manifest.json" => Some(Self::Manifest(topic, partition)),
                    PRODUCER_STATE => Some(Self::ProducerState(topic, partition)),
                    TXN_INDEX => Some(Self::TxnIndex(topic, partition)),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

const PREVIOUS: &str = ".prev.json";
const DONE: &str = ".done";
const JSONL: &str = ".jsonl";
const TXN_DIRS: [&str; 4] = [TXN_DIR, FENCES_DIR, QUEUE_DIR, HISTORY_DIR];

/// Parses a path in a transaction directory, relative to the cluster directory. Accepts only the
/// exact spelling that [`StateFile::path`] produces.
fn parse_txn_path(parts: &[&str]) -> Option<StateFile> {
    let file = match *parts {
        [TXN_DIR, name] => {
            let slot = name.strip_prefix("slot-")?;
            match slot.strip_suffix(PREVIOUS) {
                Some(slot) => StateFile::TxnSlotPrevious(slot.parse().ok()?),
                None => StateFile::TxnSlot(slot.strip_suffix(JSON)?.parse().ok()?),
            }
        }
        [FENCES_DIR, name] => StateFile::ProducerFences(broker_of(name.strip_prefix("from-")?)?),
        [QUEUE_DIR, to, name] => {
            let to = BrokerId::from_name(to.strip_prefix("to-")?)?;
            let (producer, done) = match name.strip_suffix(DONE) {
                Some(stem) => {
                    let (producer, txn_seq) = stem.rsplit_once('.')?;
                    (producer, Some(txn_seq.parse().ok()?))
                }
                None => (name.strip_suffix(JSON)?, None),
            };
            let (pid, epoch) = producer.split_once('-')?;
            let pid = ProducerId(pid.parse().ok()?);
            let epoch = ProducerEpoch(epoch.parse().ok().filter(|epoch| *epoch >= 0)?);
            match done {
                Some(txn_seq) => StateFile::MarkerDone(to, pid, epoch, txn_seq),
                None => StateFile::MarkerQueue(to, pid, epoch),
            }
        }
        [HISTORY_DIR, slot, name] => {
            let slot = slot.strip_prefix("slot-")?.parse().ok()?;
            let (epoch, seq) = name.strip_suffix(JSONL)?.rsplit_once('-')?;
            StateFile::TxnHistory(slot, epoch.parse().ok()?, seq.parse().ok()?)
        }
        _ => return None,
    };
    let canonical = file.path();
    let name = canonical
        .as_str()
        .strip_prefix(CLUSTER_DIR)?
        .strip_prefix('/')?;
    (name == parts.join("/")).then_some(file)
}

/// The directory of the transaction slot files.
pub fn txn_dir() -> VolumePath {
    cluster_dir().join(TXN_DIR)
}

/// The directory of the producer fence files.
pub fn fences_dir() -> VolumePath {
    cluster_dir().join(FENCES_DIR)
}

/// The directory of the producer ID block files.
pub fn producer_ids_dir() -> VolumePath {
    cluster_dir().join(PRODUCER_IDS_DIR)
}

/// The directory of the marker queues, with one subdirectory per broker.
pub fn marker_queues_dir() -> VolumePath {
    cluster_dir().join(QUEUE_DIR)
}

/// The broker whose marker queue is `dir`; `None` for any other directory.
pub fn marker_queue_owner(dir: &VolumePath) -> Option<BrokerId> {
    let owner = BrokerId::from_name(dir.file_name().strip_prefix("to-")?)?;
    (marker_queue_dir(owner) == *dir).then_some(owner)
}

/// The directory of a broker's marker queue.
pub fn marker_queue_dir(to: BrokerId) -> VolumePath {
    let name = format!("to-{}", to.name());
    cluster_dir().join(QUEUE_DIR).join(&name)
}

/// The directory of a slot's transaction history.
pub fn history_dir(slot: u32) -> VolumePath {
    let name = format!("slot-{slot}");
    cluster_dir().join(HISTORY_DIR).join(&name)
}

const PRODUCER_STATE: &str = "producer-state.snapshot";
const TXN_INDEX: &str = "txn-index.snapshot";

/// The cluster directory.
pub fn cluster_dir() -> VolumePath {
    VolumePath::root().join(CLUSTER_DIR)
}

/// The path of [`OWNERS_DIR`].
pub fn owners_dir() -> VolumePath {
    cluster_dir().join(OWNERS_DIR)
}

/// The combined snapshots of a shard's partitions.
pub(crate) fn shard_snapshot_path(shard: ShardId) -> VolumePath {
    let name = format!("shard-{}{JSON}", shard.0);
    cluster_dir().join("shard_snapshots").join(&name)
}

/// The key with which brokers authenticate each other.
pub(crate) fn secret_path() -> VolumePath {
    cluster_dir().join("secret.json")
}

/// The file of the ACLs, or of the credentials.
pub(crate) fn security_path(name: &str) -> VolumePath {
    cluster_dir().join("security").join(&format!("{name}.json"))
}

/// Whether only brokers may read a file.
pub(crate) fn is_private(path: &VolumePath) -> bool {
    *path == secret_path() || path.parent() == security_path("").parent()
}

/// The directory of broker registrations.
pub fn brokers_dir() -> VolumePath {
    cluster_dir().join(BROKERS_DIR)
}

/// The directory of topic tombstones.
pub fn deleted_dir() -> VolumePath {
    cluster_dir().join(DELETED_DIR)
}

/// The directory of the groups' offset files.
pub fn offsets_dir() -> VolumePath {
    cluster_dir().join(OFFSETS_DIR)
}

/// Percent-encodes everything in a group's file name except `[a-zA-Z0-9._-]`.
const OFFSETS_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');
/// Longest name of a group's file, in bytes. Leaves space for the longer names derived from it: the
/// file that records its existence, which escapes it again, and its quarantine copy.
const OFFSETS_NAME_MAX: usize = 200;

/// Number of alternative names for a group's file. It normally has the first one. A later name is
/// used only if a crash interrupted the file's removal under each earlier name.
pub const OFFSETS_NAMES: u32 = 16;

/// The number of the name that replaces the first one where that differs only in case from the
/// file of another group.
pub(crate) const OFFSETS_CASE_NAME: u32 = OFFSETS_NAMES;

/// The path of a group's file under its alternative name `number`.
pub fn offsets_path(group: &str, number: u32) -> VolumePath {
    offsets_dir().join(&offsets_name(group, number))
}

/// The percent-encoded name of a group's file. A name that is too long, or not the first, is
/// truncated and gets two hashes: one selects the group's slot, the other makes the name unique.
fn offsets_name(group: &str, number: u32) -> String {
    let mut name: String = utf8_percent_encode(group, OFFSETS_ESCAPE_SET).collect();
    // The volume's temporary files start with `t-` and get deleted.
    if name.starts_with("t-") {
        name.replace_range(..1, "%74");
    }
    if number > 0 || name.len() + JSON.len() > OFFSETS_NAME_MAX {
        let mut bytes = group.as_bytes().to_vec();
        let slot = fnv1a32(&bytes);
        if number > 0 {
            // 0xff never occurs in UTF-8, so the hash input cannot equal another group ID.
            bytes.push(0xff);
            bytes.extend(number.to_be_bytes());
        }
        let hashes = format!("~{slot:08x}{:032x}", fnv1a128(&bytes));
        name.truncate(OFFSETS_NAME_MAX - JSON.len() - hashes.len());
        name += &hashes;
    }
    name + JSON
}

/// The parsed name of a group's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OffsetsName {
    /// The group ID.
    Group(String),
    /// The hash that selects the group's slot. The group ID is inside the file.
    Hashed(u32),
}

/// Parses the name of a group's file; `None` for other names.
pub fn offsets_group(name: &str) -> Option<OffsetsName> {
    let stem = name.strip_suffix(JSON)?;
    if let Some((_, hashes)) = stem.rsplit_once('~') {
        // 8 hex digits of the slot hash, then 32 of the unique hash.
        let slot = hashes.get(..8).filter(|_| hashes.len() == 40)?;
        return u32::from_str_radix(slot, 16).ok().map(OffsetsName::Hashed);
    }
    let group = percent_decode_str(stem).decode_utf8().ok()?;
    (offsets_name(&group, 0) == name).then(|| OffsetsName::Group(group.into_owned()))
}

/// The directory for copies of corrupt files.
pub fn quarantine_dir() -> VolumePath {
    cluster_dir().join(QUARANTINE_DIR)
}

/// The name of the quarantine copy of `path`. It includes the content's hash, so detecting the same
/// corruption again makes no second copy.
pub fn quarantine_name(path: &VolumePath, content_hash: u64) -> String {
    let escaped = path.as_str().replace('%', "%25").replace('/', "%2F");
    let suffix = format!(".{content_hash:016x}");
    if escaped.len() + suffix.len() <= NAME_LEN_MAX {
        return escaped + &suffix;
    }
    // Paths built from validated names are ASCII, but others may not be.
    let mut cut = NAME_LEN_MAX - suffix.len();
    while !escaped.is_char_boundary(cut) {
        cut -= 1;
    }
    format!("{}{suffix}", &escaped[..cut])
}

/// A broker's disk reserve file, which keeps enough space to delete data on a full volume.
pub fn disk_reserve_path(broker: BrokerId) -> VolumePath {
    cluster_dir().join(&format!("room-{}", broker.name()))
}

/// A topic's directory.
pub fn topic_dir(topic: &str) -> VolumePath {
    VolumePath::root().join(topic)
}

/// A partition's directory.
pub fn partition_dir(topic: &str, partition: u32) -> VolumePath {
    topic_dir(topic).join(&partition.to_string())
}

/// The directory of a shard of the embedded store.
pub fn shard_dir(shard: ShardId) -> VolumePath {
    VolumePath::root()
        .join(STORE_DIR)
        .join(&format!("shard-{}", shard.0))
}

/// The source and target of the test rename that checks, at startup, that the cluster directory and
/// the data directory are on one file system. `~` is not legal in a topic name.
pub fn trial_rename(broker: BrokerId) -> (VolumePath, VolumePath) {
    let name = format!("~trial-{}", broker.name());
    (cluster_dir().join(&name), VolumePath::root().join(&name))
}

/// Whether this layout reserves a top-level name, so that no topic directory may use it.
pub fn is_reserved(name: &str) -> bool {
    matches!(name, CLUSTER_DIR | STORE_DIR | INDEX_DIR)
}

/// Whether a top-level name is not cluster data: the local index, files created by file systems,
/// file managers or version control, and leftovers of a test rename.
pub fn is_foreign(name: &str) -> bool {
    const NAMES: &str = "lost+found/.snapshot/.snapshots/.snap/.zfs/.DS_Store/.Trashes/.fseventsd/\
        .Spotlight-V100/.TemporaryItems/.gitkeep/.gitignore/.keep/Thumbs.db/desktop.ini/@eaDir/\
        $RECYCLE.BIN/System Volume Information/.bash_logout/.bashrc/.profile";
    let is_listed = NAMES.split('/').any(|known| known == name);
    name == INDEX_DIR || is_listed || name.starts_with('~') || name.starts_with("._")
}

/// Whether a name is that of a temporary file that a crash during a directory check can leave. This
/// crate's start with `~`, and those of `store_adapter::volume` with `t-`.
pub fn is_probe(name: &str) -> bool {
    name.starts_with('~') || name.starts_with("t-")
}

/// Parses the name of a partition directory: decimal, without padding.
pub fn partition_of(name: &str) -> Option<u32> {
    let number: u32 = name.parse().ok()?;
    (number.to_string() == name).then_some(number)
}

fn broker_of(name: &str) -> Option<BrokerId> {
    let id = BrokerId::from_name(name.strip_suffix(JSON)?)?;
    (id.name() + JSON == name).then_some(id)
}

/// Parses the file name of a topic tombstone.
fn parse_tombstone_name(name: &str) -> Option<Uuid> {
    let id = Uuid::try_parse(name.strip_suffix(JSON)?).ok()?;
    (id.to_string() + JSON == name).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_round_trips() {
        let id = Uuid::from_u128(0x1234_5678_9abc_4def_8123_4567_89ab_cdef);
        let files = [
            (StateFile::Cluster, "__cluster/cluster.json"),
            (StateFile::Assignment, "__cluster/assignment.json"),
            (
                StateFile::Broker(BrokerId(7)),
                "__cluster/brokers/kaas-7.json",
            ),
            (
                StateFile::ProducerIds(BrokerId(0)),
                "__cluster/producer_ids/kaas-0.json",
            ),
            (
                StateFile::TopicDeleted(id),
                "__cluster/topics_deleted/12345678-9abc-4def-8123-456789abcdef.json",
            ),
            (
                StateFile::GroupOffsets("my group/1".into()),
                "__cluster/__consumer_offsets/my%20group%2F1.json",
            ),
            (
                StateFile::GroupOffsets("t-1-0a".into()),
                "__cluster/__consumer_offsets/%74-1-0a.json",
            ),
            (
                StateFile::GroupOffsets(String::new()),
                "__cluster/__consumer_offsets/.json",
            ),
            (StateFile::TxnSlot(49), "__cluster/txn_state/slot-49.json"),
            (
                StateFile::TxnSlotPrevious(0),
                "__cluster/txn_state/slot-0.prev.json",
            ),
            (
                StateFile::ProducerFences(BrokerId(2)),
                "__cluster/producer_fences/from-kaas-2.json",
            ),
            (
                StateFile::MarkerQueue(BrokerId(1), ProducerId(7), ProducerEpoch(3)),
                "__cluster/marker_queue/to-kaas-1/7-3.json",
            ),
            (
                StateFile::MarkerDone(BrokerId(1), ProducerId(7), ProducerEpoch(3), 12),
                "__cluster/marker_queue/to-kaas-1/7-3.12.done",
            ),
            (
                StateFile::TxnHistory(4, "2.9".parse().unwrap(), 6),
                "__cluster/txn_history/slot-4/2.9-6.jsonl",
            ),
            (StateFile::TopicConfig("a.b".into()), "a.b/.config.json"),
            (StateFile::TopicId("a_b".into()), "a_b/.topic-id.json"),
            (StateFile::Manifest("t".into(), 12), "t/12/manifest.json"),
            (
                StateFile::ProducerState("t".into(), 0),
                "t/0/producer-state.snapshot",
            ),
            (StateFile::TxnIndex("t".into(), 3), "t/3/txn-index.snapshot"),
        ];
        for (file, text) in files {
            assert_eq!(file.path().as_str(), text);
            assert_eq!(StateFile::parse(&file.path()), Some(file));
        }
    }

    #[test]
    fn unknown_paths_are_not_parsed() {
        let path = |text: &str| {
            text.split('/')
                .fold(VolumePath::root(), |dir, name| dir.join(name))
        };
        for text in [
            "",
            "t",
            "t/00/manifest.json",
            "t/-1/manifest.json",
            "t/1/other",
            "__cluster/brokers/kaas-07.json",
            "__cluster/brokers/kaas-1",
            "__cluster/topics_deleted/x.json",
            "__cluster/topics_deleted/123456789ABC4DEF8123456789ABCDEF.json",
            "__cluster/.topic-id.json",
            "__store/.config.json",
            "__cluster/txn_state/slot-01.json",
            "__cluster/txn_state/slot-x.json",
            "__cluster/producer_fences/kaas-0.json",
            "__cluster/marker_queue/to-kaas-0/7.json",
            "__cluster/marker_queue/to-kaas-0/7--3.json",
            "__cluster/marker_queue/to-kaas-0/7-03.1.done",
            "__cluster/txn_history/slot-1/2.9-x.jsonl",
            "__store/0/manifest.json",
        ] {
            assert_eq!(StateFile::parse(&path(text)), None, "{text}");
        }
    }

    #[test]
    fn long_group_ids_get_distinct_hashed_names() {
        let long = |last: char| offsets_name(&format!("{}{last}", "\u{e9}".repeat(300)), 0);
        assert_eq!(long('a').len(), 200);
        assert_ne!(long('a'), long('b'));
        let group = format!("{}a", "\u{e9}".repeat(300));
        let slot = OffsetsName::Hashed(fnv1a32(group.as_bytes()));
        assert_eq!(offsets_group(&long('a')), Some(slot));
        let alternative = offsets_name("g", 1);
        assert_eq!(
            alternative,
            format!("g~{:08x}", fnv1a32(b"g")) + &alternative[10..42] + ".json"
        );
        assert_ne!(alternative, offsets_name("g", 2));
        let slot = OffsetsName::Hashed(fnv1a32(b"g"));
        assert_eq!(offsets_group(&alternative), Some(slot));
        for name in [
            "a b.json",
            "%61.json",
            "%zz.json",
            "a",
            "~1.json",
            "t-1-0a.json",
        ] {
            assert_eq!(offsets_group(name), None, "{name}");
        }
    }

    #[test]
    fn quarantine_names_are_distinct_and_within_length_limit() {
        let long = topic_dir(&"x".repeat(249)).join(".topic-id.json");
        assert_eq!(quarantine_name(&long, 1).len(), 255);
        let one = quarantine_name(&topic_dir("a").join("b"), 0xff);
        assert_eq!(one, "a%2Fb.00000000000000ff");
        assert_ne!(one, quarantine_name(&topic_dir("a%2Fb"), 0xff));
    }
}
