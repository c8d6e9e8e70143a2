//! `newest.json`, which names the newest file of a journal (one per shard of partitions), so that
//! recovery can detect the loss of that file.
//!
//! A missing older file shows as an offset gap, because the next file's checkpoint records the
//! logs' offsets. The newest file has no successor, so its loss would just look like shorter logs.
//! Its name is durable before any write to it is acknowledged. This costs one file replacement per
//! journal file, and nothing per group commit.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::file_header::FileId;
use super::json;
use crate::backends::embedded::dirs::shard_dir;
use crate::backends::embedded::errors::{owned_error, volume_error};
use crate::backends::journal::files::path;
use crate::backends::journal::recovery::source_files::SourceFile;
use crate::ids::ShardId;
use crate::store::StoreError;
use crate::volume::owned::{Claim, OwnedError};
use crate::volume::sum::with_checksum;
use crate::volume::{Volume, VolumePath};

/// Maximum size of `newest.json` on read, in bytes.
const LEN_MAX: u64 = 4096;

#[derive(Debug, Serialize, Deserialize)]
struct Newest {
    /// The name of the file; empty for none.
    file: String,
}

fn newest_path(shard: ShardId) -> VolumePath {
    shard_dir(shard).join("newest.json")
}

/// Durably records `id` as the newest file. That file must already be durable. `claim` is this
/// broker's ownership of the shard, so the write fails after a takeover.
pub(crate) async fn record(claim: &Claim, id: FileId) -> Result<(), OwnedError> {
    let path = newest_path(id.shard);
    let file = id.name();
    let json = serde_json::to_vec(&Newest { file }).map_err(|error| OwnedError::Damaged {
        path: path.to_string(),
        why: error.to_string(),
    })?;
    claim.replace(&path, with_checksum(&json)).await
}

/// Returns the file that `newest.json` names, if any. Rejects the whole shard if that file is
/// missing or empty, because it is unknown which logs had batches in it.
///
/// `sources` are the files found, and `base_file` is the one where replay starts. If it is later
/// than the named file, the shard is accepted: its checkpoint reveals lost batches as offset gaps.
pub(crate) async fn reject_missing(
    claim: &Claim,
    shard: ShardId,
    sources: &[SourceFile],
    base_file: Option<FileId>,
) -> Result<Option<FileId>, StoreError> {
    let bytes = claim.read(&newest_path(shard), LEN_MAX).await;
    let bytes = bytes.map_err(|error| owned_error(&error))?;
    validate(bytes, shard, sources, base_file).await
}

/// Like [`reject_missing`], for a read-only caller that has no claim.
pub(crate) async fn reject_missing_offline(
    volume: &Arc<dyn Volume>,
    shard: ShardId,
    sources: &[SourceFile],
    base_file: Option<FileId>,
) -> Result<Option<FileId>, StoreError> {
    let bytes = match volume.read(&newest_path(shard), LEN_MAX).await {
        Err(error) if error.is_not_found() => None,
        bytes => Some(bytes.map_err(|error| volume_error(&error))?),
    };
    validate(bytes, shard, sources, base_file).await
}

async fn validate(
    bytes: Option<Bytes>,
    shard: ShardId,
    sources: &[SourceFile],
    base_file: Option<FileId>,
) -> Result<Option<FileId>, StoreError> {
    let target = newest_path(shard);
    let Some(bytes) = bytes else {
        // Older versions did not write this file.
        return Ok(None);
    };
    let newest: Newest = json::decode(&target, &bytes)?;
    if newest.file.is_empty() {
        return Ok(None);
    }
    let Some(id) = FileId::from_name(shard, &newest.file) else {
        return Err(json::corrupt(
            &target,
            format!("{:?} is not a valid journal file name", newest.file),
        ));
    };
    let found = sources.iter().find(|source| source.id == id);
    let exists = found.is_some_and(|source| !source.is_unused());
    if exists || base_file.is_some_and(|base_file| base_file > id) {
        return Ok(Some(id));
    }
    if let Some(source) = found {
        source.reject_corrupt_header().await?;
    }
    Err(StoreError::Corrupt {
        path: path(id).to_string(),
        why: format!(
            "this journal file is missing or empty, but may have contained acknowledged batches; \
             nothing was changed. Restore the file, or replace the contents of {target} with \
             {{\"file\":\"\"}} to continue without those batches"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_json_has_the_documented_format() {
        let json = br#"{"file":"4.9-2.log"}"#;
        let newest: Newest = serde_json::from_slice(json).unwrap();
        assert_eq!(newest.file, "4.9-2.log");
        assert_eq!(serde_json::to_vec(&newest).unwrap(), json);
        let more: Newest = serde_json::from_slice(br#"{"file":"","later":1}"#).unwrap();
        assert_eq!(more.file, "");
    }
}
