//! The catalog is a copy of the index in the bucket, with which that can be read alone.
//! `docs/archive.md` describes its format.
//!
//! A *head* lists every partition, with its latest runs and aborted transactions. Older ones are in
//! the *pages* that it names. Only the head with the highest generation counts.

mod read;
mod write;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(crate) use self::read::open;
use crate::ids::{LogId, ShardId};
use crate::remote::{ArchivedRun, ObjectName};
use crate::s3::archive::ArchiveBucket;
use crate::store::archive::Aborted;
use crate::store::{BatchRange, StoreError};

const DIR: &str = "catalog";
const VERSION: i32 = 1;
/// After this many heads, the older ones are deleted.
const HEADS_MAX: u64 = 64;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Head {
    version: i32,
    written_ms: i64,
    /// The number of heads before it.
    number: u64,
    pages: Vec<String>,
    /// The number of runs in the pages.
    paged_runs: u64,
    partitions: Vec<Partition>,
}

impl Head {
    pub(super) fn is_check_due(&self) -> bool {
        self.number % HEADS_MAX == HEADS_MAX - 1
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Partition {
    topic: String,
    topic_id: Uuid,
    #[serde(rename = "partition")]
    number: u32,
    /// It changes when the partition moves. Entries of another one do not count.
    generation: u16,
    start_offset: i64,
    end_offset: i64,
    runs: Vec<Run>,
    aborted: Vec<Aborted>,
}

impl Partition {
    fn id(&self) -> LogId {
        LogId {
            topic: self.topic_id,
            partition: self.number,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    first_offset: i64,
    last_offset: i64,
    size: u64,
    max_timestamp: i64,
    last_epoch: i32,
    shard: u32,
    created_ms: i64,
    nonce: i64,
    at: i64,
    len: i64,
    crc: u32,
}

impl From<ArchivedRun> for Run {
    fn from(it: ArchivedRun) -> Self {
        Self {
            first_offset: it.range.base,
            last_offset: it.range.last,
            size: it.range.bytes,
            max_timestamp: it.range.max_timestamp,
            last_epoch: it.last_epoch,
            shard: it.object.shard.0,
            created_ms: it.object.created_ms,
            nonce: it.object.nonce,
            at: it.at,
            len: it.len,
            crc: it.crc,
        }
    }
}

impl From<Run> for ArchivedRun {
    fn from(it: Run) -> Self {
        Self {
            range: BatchRange {
                base: it.first_offset,
                last: it.last_offset,
                bytes: it.size,
                max_timestamp: it.max_timestamp,
            },
            last_epoch: it.last_epoch,
            object: ObjectName {
                shard: ShardId(it.shard),
                created_ms: it.created_ms,
                nonce: it.nonce,
            },
            at: it.at,
            len: it.len,
            crc: it.crc,
        }
    }
}

/// The name of a head. That of a page adds a dot and a random part.
fn head_name(archive: Uuid, generation: i64) -> String {
    format!("{archive}_{generation:020}")
}

/// The archive of a head or a page.
fn archive_of(name: &str) -> Option<Uuid> {
    name.split_once('_')?.0.parse().ok()
}

fn newest_head(names: &[String], archive: Uuid) -> Option<&String> {
    let heads = names.iter().filter(|it| !it.contains('.'));
    heads.filter(|it| archive_of(it) == Some(archive)).max()
}

/// A line of JSON, and one with its checksum.
fn checksummed(json: &[u8]) -> Bytes {
    let checksum = format!("\n{:08x}\n", crc32c::crc32c(json));
    [json, checksum.as_bytes()].concat().into()
}

async fn store(
    bucket: &ArchiveBucket,
    name: &str,
    value: &impl Serialize,
) -> Result<(), StoreError> {
    let json = serde_json::to_vec(value).unwrap_or_default();
    (bucket.put(format!("{DIR}/{name}"), checksummed(&json))).await
}

async fn load<T: DeserializeOwned>(bucket: &ArchiveBucket, name: &str) -> Result<T, StoreError> {
    let name = format!("{DIR}/{name}");
    let corrupt = |why: String| StoreError::Corrupt {
        path: format!("{}/{name}", bucket.location),
        why,
    };
    let bytes = bucket.get(&name, u32::MAX.into()).await?;
    let bytes = bytes.ok_or_else(|| corrupt("the object is missing".to_owned()))?;
    let json = bytes.split(|it| *it == b'\n').next().unwrap_or_default();
    if checksummed(json) != bytes {
        return Err(corrupt("its checksum does not match".to_owned()));
    }
    serde_json::from_slice(json).map_err(|it| corrupt(it.to_string()))
}
