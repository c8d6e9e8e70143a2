//! `compacted.json`, which records how far each log was moved into compacted files.
//!
//! The moved batches also stay in the shared files for a while. If a compacted file were lost,
//! recovery would otherwise serve them, including aborted records that are no longer known as such.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::json;
use crate::backends::embedded::dirs::shard_dir;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::ids::{LogId, ShardId};
use crate::store::StoreError;
use crate::volume::owned::Claim;
use crate::volume::{Volume, VolumePath};

const LEN_MAX: u64 = 256 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Compacted {
    /// Lower file numbers are never used again, because a fenced owner may still unlink them.
    pub(crate) next_file: u64,
    /// The topics, also deleted ones, that may have stale copies in shared files.
    #[serde(default)]
    pub(crate) stale_topics: BTreeSet<Uuid>,
    /// By log ID.
    pub(crate) logs: BTreeMap<String, MovedPrefix>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MovedPrefix {
    /// Tells the log from a later one with the same ID.
    pub(crate) create_lsn: u64,
    /// Batches below this offset are valid only in compacted files.
    pub(crate) end: i64,
}

fn path(shard: ShardId) -> VolumePath {
    shard_dir(shard).join("compacted.json")
}

impl Compacted {
    pub(crate) fn end_of(&self, log: LogId, create_lsn: u64) -> i64 {
        self.logs
            .get(&log.to_string())
            .filter(|it| it.create_lsn == create_lsn)
            .map_or(0, |it| it.end)
    }

    pub(crate) async fn read(claim: &Claim, shard: ShardId) -> Result<Self, StoreError> {
        let bytes = claim
            .read(&path(shard), LEN_MAX)
            .await
            .map_err(|error| owned_error(&error))?;
        bytes.map_or(Ok(Self::default()), |bytes| {
            json::decode(&path(shard), &bytes)
        })
    }

    pub(crate) async fn read_offline(
        volume: &dyn Volume,
        shard: ShardId,
    ) -> Result<Self, StoreError> {
        match volume.read(&path(shard), LEN_MAX).await {
            Err(error) if error.is_not_found() => Ok(Self::default()),
            bytes => json::decode(&path(shard), &bytes.map_err(|error| volume_error(&error))?),
        }
    }

    pub(crate) async fn write(&self, claim: &Claim, shard: ShardId) -> Result<(), StoreError> {
        let path = path(shard);
        claim
            .replace(&path, json::encode(&path, self)?)
            .await
            .map_err(|error| owned_error(&error))
    }
}
