//! Finds the log directories, and lists their replicas without reading any record.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gateway_client::topics::PartitionId;
use uuid::Uuid;

use super::files::{self, Entry, FileError};
use super::parse;

pub(super) const METADATA_TOPIC: &str = "__cluster_metadata";
/// How far below a given directory the log directories may be.
const DEPTH_MAX: u8 = 3;
const ALL_PARTITIONS_MAX: i64 = 1_000_000;
const SET_ASIDE: [&str; 3] = ["-delete", "-future", "-stray"];

#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub(super) base: i64,
    pub(super) file: Entry,
    /// A finished compaction, which replaces the segments that it covers.
    pub(super) is_swap: bool,
}

/// One directory of a partition.
#[derive(Debug, Clone)]
pub(super) struct Replica {
    pub(super) dir: PathBuf,
    pub(super) broker: Option<i32>,
    pub(super) topic_id: Option<Uuid>,
    /// In order, a swap file first.
    pub(super) segments: Vec<Segment>,
    /// The base offsets of the segments of which only an index is left.
    pub(super) lost_segments: Vec<i64>,
    /// The metadata log's newest snapshot, with the offset after it as its base.
    pub(super) snapshot: Option<Segment>,
    /// The newest snapshot of its producers.
    pub(super) producers: Option<PathBuf>,
    pub(super) has_swapped: bool,
    pub(super) start: Option<i64>,
    pub(super) high_watermark: Option<i64>,
    pub(super) was_cleaned: bool,
}

#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) dirs: Vec<PathBuf>,
    pub(super) cluster_id: Option<String>,
    pub(super) replicas: BTreeMap<PartitionId, Vec<Replica>>,
    pub(super) warnings: Vec<String>,
    /// The high watermarks of replicas that are gone or unreadable.
    orphans: BTreeMap<PartitionId, i64>,
    /// The directory of each broker's replica.
    owned: BTreeMap<(i32, PartitionId), PathBuf>,
}

fn has_segments(dir: &Path) -> bool {
    let is_segment = |name: &String| parse::numbered(name).is_some_and(|it| it.1 == ".log");
    files::names(dir).is_ok_and(|it| it.iter().any(is_segment))
}

fn find_log_dirs(dir: &Path, depth: u8, found: &mut BTreeSet<PathBuf>) -> Result<(), FileError> {
    let names = files::names(dir)?;
    let is_partition = |it: &String| parse::partition(it).is_some() && has_segments(&dir.join(it));
    if names.iter().any(|it| it == "meta.properties") || names.iter().any(is_partition) {
        found.insert(dir.to_owned());
    } else if depth < DEPTH_MAX {
        let visible = (names.iter()).filter(|it| *it != "lost+found" && !it.starts_with('.'));
        for below in visible.map(|it| dir.join(it)).filter(|it| it.is_dir()) {
            find_log_dirs(&below, depth + 1, found)?;
        }
    }
    Ok(())
}

fn list_replica(dir: PathBuf) -> Result<Replica, FileError> {
    let names = files::names(&dir)?;
    let numbered = names
        .iter()
        .filter_map(|it| Some((parse::numbered(it)?, it)));
    let mut first_cleaned = i64::MAX;
    let mut segments = Vec::new();
    let mut snapshot = None;
    let mut producers = None;
    let mut has_log = BTreeMap::new();
    for ((base, suffix), name) in numbered {
        let segment = || {
            Ok::<_, FileError>(Segment {
                base,
                file: Entry::new(dir.join(name))?,
                is_swap: suffix == ".log.swap",
            })
        };
        match suffix {
            ".log" | ".log.swap" => segments.push(segment()?),
            ".snapshot" => producers = Some(dir.join(name)),
            ".index" => drop(has_log.entry(base).or_insert(false)),
            _ if suffix.ends_with(".cleaned") => first_cleaned = first_cleaned.min(base),
            _ if suffix.ends_with(".checkpoint") => snapshot = Some(segment()?),
            _ => {}
        }
        if suffix.starts_with(".log") {
            has_log.insert(base, true);
        }
    }
    segments.retain(|it| !it.is_swap || it.base < first_cleaned);
    segments.sort_by_key(|it| (it.base, !it.is_swap));
    if segments.is_empty() {
        return Err(FileError::new(&dir, "it has no segment"));
    }
    let path = dir.join("partition.metadata");
    let stated = files::read_small(&path)?.filter(|it| !it.is_empty());
    let corrupt = || FileError::new(&path, "it is corrupt; remove it to open the replica");
    Ok(Replica {
        topic_id: (stated.map(|it| parse::topic_id(&it).ok_or_else(corrupt))).transpose()?,
        segments,
        lost_segments: (has_log.into_iter().filter(|it| !it.1).map(|it| it.0)).collect(),
        snapshot,
        producers,
        has_swapped: names.iter().any(|it| it.contains(".swap")),
        broker: None,
        start: None,
        high_watermark: None,
        was_cleaned: false,
        dir,
    })
}

fn read_checkpoint(dir: &Path, name: &str) -> Result<BTreeMap<PartitionId, i64>, FileError> {
    let path = dir.join(name);
    let Some(bytes) = files::read_small(&path)?.filter(|it| !it.is_empty()) else {
        return Ok(BTreeMap::new());
    };
    parse::checkpoint(&bytes)
        .ok_or_else(|| FileError::new(&path, "it is corrupt; remove it to do without it"))
}

impl Layout {
    pub(super) fn read(given: &[PathBuf]) -> Result<Self, FileError> {
        let mut dirs = BTreeSet::new();
        for dir in given {
            let mut found = BTreeSet::new();
            find_log_dirs(dir, 0, &mut found)?;
            if found.is_empty() {
                let reason = if has_segments(dir) {
                    "it is one partition; open the directory above it"
                } else {
                    "it has no Kafka log directory, with meta.properties or TOPIC-N/*.log"
                };
                return Err(FileError::new(dir, reason));
            }
            dirs.append(&mut found);
        }
        let mut layout = Self::default();
        dirs.into_iter().try_for_each(|it| layout.add(it))?;
        for (id, offset) in std::mem::take(&mut layout.orphans) {
            // The entry also shows that the partition exists.
            for replica in layout.replicas.entry(id).or_default() {
                replica.high_watermark = replica.high_watermark.max(Some(offset));
            }
        }
        let counts = layout
            .replicas
            .keys()
            .map(|it| (&it.topic, i64::from(it.partition) + 1));
        if counts.collect::<BTreeMap<_, _>>().values().sum::<i64>() > ALL_PARTITIONS_MAX {
            return Err(FileError::new(
                &given[0],
                "it names more than 1,000,000 partitions",
            ));
        }
        Ok(layout)
    }

    fn add(&mut self, dir: PathBuf) -> Result<(), FileError> {
        if files::is_locked(&dir) {
            let reason = "a running broker uses it; stop that, or open a copy or a snapshot";
            return Err(FileError::new(&dir, reason));
        }
        let properties = files::read_small(&dir.join("meta.properties"))?;
        let property = |key| parse::property(properties.as_ref()?, key);
        let broker = property("node.id").or_else(|| property("broker.id"));
        let broker = broker.and_then(|it| it.parse().ok());
        if let Some(id) = property("cluster.id")
            && let Some(other) = self.cluster_id.replace(id.clone()).filter(|it| *it != id)
        {
            let reason = format!("it belongs to cluster {id}, but another directory to {other}");
            return Err(FileError::new(&dir, reason));
        }
        let starts = read_checkpoint(&dir, "log-start-offset-checkpoint")?;
        let mut high_watermarks = read_checkpoint(&dir, "replication-offset-checkpoint")?;
        let cleaned = read_checkpoint(&dir, "cleaner-offset-checkpoint")?;
        for name in files::names(&dir)? {
            let path = dir.join(&name);
            if SET_ASIDE.iter().any(|it| name.ends_with(it)) {
                let reason = "Kafka was deleting, moving or disowning it";
                (self.warnings).push(format!("left out {}: {reason}", path.display()));
            } else if let Some(id) = parse::partition(&name).filter(|_| !path.is_file()) {
                let key = broker.map(|it| (it, id.clone()));
                if let Some(other) = key.and_then(|it| self.owned.insert(it, dir.clone())) {
                    let other = other.display();
                    let reason = format!("{other} has the same broker's {id}; open only one copy");
                    return Err(FileError::new(&dir, reason));
                }
                let replicas = self.replicas.entry(id.clone()).or_default();
                match list_replica(path) {
                    Ok(replica) => replicas.push(Replica {
                        broker,
                        start: starts.get(&id).copied(),
                        high_watermark: high_watermarks.remove(&id),
                        was_cleaned: cleaned.contains_key(&id),
                        ..replica
                    }),
                    Err(error) => self.warnings.push(format!("left out {error}")),
                }
            }
        }
        high_watermarks.retain(|id, _| (0..parse::PARTITIONS_MAX).contains(&id.partition));
        for (id, offset) in high_watermarks {
            let highest = self.orphans.entry(id).or_default();
            *highest = offset.max(*highest);
        }
        self.dirs.push(dir);
        Ok(())
    }
}
