//! The JSON formats of the state files on the volume (the directory tree that brokers share), one
//! module per file.
//!
//! Files are compact JSON, with fields in struct order and maps sorted by key. Unknown fields are
//! kept in `extra` and written back on update. Snapshots keep none, because each is rebuilt from
//! the log.

mod assignment;
mod broker;
mod cluster;
mod fences;
mod generation;
mod group_offsets;
mod id_block;
mod location;
mod manifest;
mod marker_queue;
mod roster;
mod security;
mod shard_snapshot;
mod sharing;
mod slot_text;
mod snapshot;
mod time;
mod tombstone;
mod topic;
mod txn_history;
mod txn_slot;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store_adapter::volume::sum::{CHECKSUM_LEN, verify_checksum};

pub use assignment::{AssignmentFile, BrokerEntry, Health, PartitionEntry, Role, SlotEntry};
pub use broker::{Listener, Registration};
pub use cluster::{CLUSTER_VERSION, ClusterFile, GROUP_SLOTS, TXN_SLOTS};
pub use fences::{FENCES_MAX, FencesFile};
pub use group_offsets::{GroupOffsetsFile, PreservedFields, StagedEntry, StagedOffsetEntry};
pub use id_block::IdBlockFile;
#[doc(hidden)]
pub use location::{Location, Move};
pub(crate) use location::{Locations, MOVES_VERSION};
pub use manifest::Manifest;
pub use marker_queue::MarkerQueueFile;
pub use security::Credential;
pub(crate) use security::SecurityFile;
pub(crate) use shard_snapshot::ShardSnapshot;
pub(crate) use sharing::{Catalog, CatalogTopic, MemberInfo, SHARED_VERSION, SecretFile};
#[doc(hidden)]
pub use sharing::{RackSettings, StoreReport};
pub use slot_text::{SlotEdit, SlotText};
pub use snapshot::{
    AbortedEntry, LastBatch, MarkerEntry, OpenEntry, ProducerEntry, ProducerSnapshot, RecentBatch,
    RestoredState, SNAPSHOT_VERSION, SnapshotWriter, TxnIndexSnapshot, restore,
};
pub use time::rfc3339;
pub use tombstone::TopicTombstone;
pub use topic::{TopicConfigFile, TopicIdFile};
pub use txn_history::{HISTORY_LINE_MAX, HistoryLine};
pub use txn_slot::{
    ClientEntry, PendingBrokerEntry, PendingDecisionEntry, TopicPartitionsEntry, TxnEntryFile,
    TxnSlotFile,
};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    PendingBrokerEntry as OwedBrokerEntry, PendingDecisionEntry as OwedFile,
    PreservedFields as Kept, RestoredState as Restored, SnapshotWriter as Writer,
};

/// Fields that this version does not know, kept on rewrite.
pub type Extra = BTreeMap<String, serde_json::Value>;

/// Why a file's content is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FormatError(pub String);

/// The format of one file.
pub trait Format: Serialize + DeserializeOwned {
    /// Size limit for reading the file, in bytes.
    const LEN_MAX: u64;

    /// Rejects inconsistent content, which is treated as corruption.
    fn check(&self) -> Result<(), FormatError> {
        Ok(())
    }
}

/// Parses a file and verifies its trailing checksum, if it has one. Never panics, and memory use is
/// bounded by the input's length.
pub fn decode<T: Format>(bytes: &[u8]) -> Result<T, FormatError> {
    verify_checksum(bytes).map_err(|error| FormatError(error.to_string()))?;
    let value: T = serde_json::from_slice(bytes).map_err(|error| FormatError(error.to_string()))?;
    value.check()?;
    Ok(value)
}

/// Serializes a file as compact JSON, without a newline or the trailing checksum that it gets on
/// the volume. Rejects any value that [`decode`] would reject, or that is too large to read.
pub fn encode<T: Format>(value: &T) -> Result<Bytes, FormatError> {
    value.check()?;
    let json = serde_json::to_vec(value).map_err(|error| FormatError(error.to_string()))?;
    if (json.len() + CHECKSUM_LEN) as u64 > T::LEN_MAX {
        return Err(FormatError(format!("it would exceed {} bytes", T::LEN_MAX)));
    }
    Ok(json.into())
}

/// Serializes a broker ID as `kaas-<id>`.
mod broker_name {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use store_adapter::ids::BrokerId;

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
    pub(super) fn serialize<S: Serializer>(id: &BrokerId, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&id.name())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<BrokerId, D::Error> {
        let name = String::deserialize(input)?;
        BrokerId::from_name(&name)
            .ok_or_else(|| D::Error::custom(format!("{name:?} is not a valid broker name")))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    /// Checks that decoding and encoding `sample` reproduces it exactly.
    pub(super) fn assert_golden<T: Format + Debug + PartialEq>(sample: &str, value: &T) {
        let read: T = decode(sample.as_bytes()).unwrap();
        assert_eq!(&read, value);
        assert_eq!(encode(value).unwrap(), sample.as_bytes());
    }

    /// Checks that an unknown field survives a rewrite, as the last field.
    pub(super) fn assert_keeps_unknown<T: Format + Debug>(sample: &str) {
        let with = format!(
            "{},\"zzFuture\":{{\"a\":[1,null]}}}}",
            sample.strip_suffix('}').unwrap()
        );
        let read: T = decode(with.as_bytes()).unwrap();
        assert_eq!(encode(&read).unwrap(), with.as_bytes());
    }

    #[test]
    fn malformed_input_is_rejected_without_panic() {
        let deep = "[".repeat(100_000);
        for bytes in [
            &b""[..],
            b"\0\0",
            b"{",
            b"[]",
            b"\xff",
            b"{}x",
            deep.as_bytes(),
        ] {
            assert!(decode::<ClusterFile>(bytes).is_err());
            assert!(decode::<AssignmentFile>(bytes).is_err());
            assert!(decode::<Registration>(bytes).is_err());
            assert!(decode::<TopicIdFile>(bytes).is_err());
            assert!(decode::<TopicTombstone>(bytes).is_err());
            assert!(decode::<Manifest>(bytes).is_err());
            assert!(decode::<IdBlockFile>(bytes).is_err());
            assert!(decode::<ProducerSnapshot>(bytes).is_err());
            assert!(decode::<TxnIndexSnapshot>(bytes).is_err());
            assert!(decode::<MarkerQueueFile>(bytes).is_err());
            assert!(decode::<TxnSlotFile>(bytes).is_err());
            assert!(decode::<FencesFile>(bytes).is_err());
        }
    }

    #[test]
    fn file_is_encoded_only_if_it_is_small_enough_to_read() {
        // 13 bytes of JSON and a checksum of 32 surround the text.
        for (len, fits) in [(4096 - 45, true), (4096 - 44, false)] {
            let secret = "x".repeat(len);
            assert_eq!(encode(&SecretFile { secret }).is_ok(), fits);
        }
    }
}
