//! An *area* is a set of shared files (*targets*) that one broker owns at a time. This module names
//! the bookkeeping files in an area's directory:
//!
//! - `current.json`: the owner and its fencing epoch.
//! - `own-*`: a *claim* of an epoch.
//! - `t-*`: a temp file, to be renamed over a target.
//! - `r-*`: a *trash* directory, into which files are renamed to remove them.
//! - `w-*`: a *mark* that a target was written, so that its loss is detected.
//! - `x-*`: an *intent* to unlink a target.
//! - `c-*`: a target's name is *condemned*, never to be reused, because an unlink may be in flight.

use std::fmt::Write as _;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::ids::{BrokerId, OwnerEpoch, ShardId};
use crate::volume::VolumePath;
use crate::volume::sum::{verify_checksum, with_checksum};

/// Maximum length of a mark's name in bytes. File systems allow 255.
const MARK_NAME_MAX: usize = 200;

/// The characters that are percent-encoded in a mark's name.
const MARK_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// A set of files with one owner at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Area {
    /// The state of the transactional IDs that hash to this number, 0 to 49.
    TxnSlot(u32),
    /// The files of the groups whose IDs hash to this number, 0 to 49.
    GroupSlot(u32),
    /// One journal directory and the snapshots and manifests of its partitions.
    Shard(ShardId),
    /// A broker's own files. The owner epoch is the broker's instance number, which increases each
    /// time that broker ID starts.
    Broker(BrokerId),
    /// The controller's files. The owner epoch is a single increasing number.
    Controller,
}

impl Area {
    /// The name of its directory.
    pub fn name(self) -> String {
        match self {
            Self::TxnSlot(n) => format!("txn-slot-{n}"),
            Self::GroupSlot(n) => format!("group-slot-{n}"),
            Self::Shard(n) => format!("shard-{}", n.0),
            Self::Broker(id) => format!("broker-{}", id.0),
            Self::Controller => "controller".to_owned(),
        }
    }

    /// Its directory, `__cluster/owners/<area>`.
    pub fn dir(self) -> VolumePath {
        VolumePath::root()
            .join("__cluster")
            .join("owners")
            .join(&self.name())
    }

    /// Whether the owner epoch is a counter, made durable before use, instead of an epoch from the
    /// assignment.
    pub fn has_counter_epoch(self) -> bool {
        matches!(self, Self::Broker(_) | Self::Controller)
    }

    /// Formats `epoch` for this area's file names.
    pub fn epoch_text(self, epoch: OwnerEpoch) -> String {
        if self.has_counter_epoch() {
            epoch.single_name()
        } else {
            epoch.to_string()
        }
    }
}

/// The current owner of an area, as recorded in `current.json`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentOwner {
    /// The owner epoch.
    pub epoch: OwnerEpoch,
    /// The broker.
    pub broker: BrokerId,
    /// The broker's instance number.
    pub instance: u64,
}

/// `current.json`.
#[derive(Serialize, Deserialize)]
struct CurrentFile {
    epoch: String,
    broker: String,
    instance: u64,
}

impl CurrentOwner {
    /// The bytes of `current.json`.
    pub(super) fn encode(&self, area: Area) -> Result<Bytes, serde_json::Error> {
        let json = serde_json::to_vec(&CurrentFile {
            epoch: area.epoch_text(self.epoch),
            broker: self.broker.name(),
            instance: self.instance,
        })?;
        Ok(with_checksum(&json))
    }

    /// Parses `current.json`. The error describes the corruption.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        verify_checksum(bytes).map_err(|error| error.to_string())?;
        let file: CurrentFile = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        let epoch = OwnerEpoch::from_str(&file.epoch)
            .map_err(|()| format!("{:?} is not a valid owner epoch", file.epoch))?;
        let broker = BrokerId::from_name(&file.broker)
            .ok_or_else(|| format!("{:?} is not a valid broker name", file.broker))?;
        Ok(Self {
            epoch,
            broker,
            instance: file.instance,
        })
    }
}

/// The epoch of a claim's name, `own-<epoch>`.
pub(super) fn claim_epoch(name: &str) -> Option<OwnerEpoch> {
    name.strip_prefix("own-")?.parse().ok()
}

/// The epoch of a temp file's name, `t-<epoch>-<nonce>`.
pub(super) fn temp_file_epoch(name: &str) -> Option<OwnerEpoch> {
    let (epoch, _nonce) = name.strip_prefix("t-")?.rsplit_once('-')?;
    epoch.parse().ok()
}

/// The epoch of a trash directory's name, `r-<epoch>-<nonce>`.
pub(super) fn trash_epoch(name: &str) -> Option<OwnerEpoch> {
    name.strip_prefix("r-")?.rsplit_once('-')?.0.parse().ok()
}

/// The name of the mark that records that `target` was written. It contains the whole path,
/// percent-encoded, so targets in different directories never collide. A path that is too long is
/// truncated and followed by its hash; the mark's content then holds the full path.
pub(super) fn mark_name(target: &VolumePath) -> MarkName {
    let mut name = String::from("w-");
    name.extend(utf8_percent_encode(target.as_str(), MARK_ESCAPED));
    let hashed = name.len() > MARK_NAME_MAX;
    if hashed {
        // Make space for 32 hash digits and `~`, which no encoded path contains. The name is ASCII.
        name.truncate(MARK_NAME_MAX - 33);
        // Writing to a string can't fail.
        write!(name, "~{:032x}", fnv1a128(target.as_str().as_bytes())).unwrap_or_default();
    }
    MarkName { name, hashed }
}

/// The name of a mark.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MarkName {
    /// The file name.
    pub(super) name: String,
    /// Whether it holds a hash in place of the whole path.
    pub(super) hashed: bool,
}

/// The target of a mark, as far as the mark's name identifies it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MarkedTarget {
    /// The name encodes the whole path.
    Named(VolumePath),
    /// The name is hashed, and the path is in the file's content.
    InContent,
}

/// Parses the name of a mark; `None` for other files.
pub(super) fn marked_target(name: &str) -> Option<MarkedTarget> {
    let escaped = name.strip_prefix("w-")?;
    if escaped.contains('~') {
        return Some(MarkedTarget::InContent);
    }
    let path = percent_decode_str(escaped).decode_utf8().ok()?;
    Some(MarkedTarget::Named(path_of(&path)))
}

/// The inverse of [`VolumePath::as_str`].
pub(super) fn path_of(text: &str) -> VolumePath {
    let root = VolumePath::root();
    text.split('/').fold(root, |dir, name| dir.join(name))
}

/// The suffix shared by the names of `target`'s mark, intent and condemnation record. It is unique
/// to the target, so the content of those files is not needed to identify it.
pub(super) fn target_name(target: &VolumePath) -> String {
    let mark = mark_name(target).name;
    mark.strip_prefix("w-").unwrap_or(&mark).to_owned()
}

/// The name of the file that announces that `epoch` will unlink `target`. Its content, the path, is
/// only for operators.
pub(super) fn intent_name(epoch: &str, target: &str) -> String {
    format!("x-{epoch}-{target}")
}

/// Extracts the target's name from the name of an intent.
pub(super) fn intent_target(name: &str) -> Option<&str> {
    let (_epoch, target) = name.strip_prefix("x-")?.split_once('-')?;
    Some(target)
}

/// The name of the file that permanently bans the use of `target`. Its content, the path, is only
/// for operators.
pub(super) fn condemned_name(target: &str) -> String {
    format!("c-{target}")
}

/// Extracts the target's name from the name of a condemnation record.
pub(super) fn condemned_target(name: &str) -> Option<&str> {
    name.strip_prefix("c-")
}

/// FNV-1a, 128 bits. File names on the volume contain this hash, so it must never change.
#[doc(hidden)] // Public only for the coordinator crate.
pub fn fnv1a128(bytes: &[u8]) -> u128 {
    bytes
        .iter()
        .fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d, |hash, byte| {
            (hash ^ u128::from(*byte)).wrapping_mul(0x0100_0000_0000_0000_0000_013b)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn areas_have_the_documented_names() {
        assert_eq!(
            Area::TxnSlot(7).dir().as_str(),
            "__cluster/owners/txn-slot-7"
        );
        assert_eq!(Area::GroupSlot(0).name(), "group-slot-0");
        assert_eq!(Area::Shard(ShardId(3)).name(), "shard-3");
        assert_eq!(Area::Broker(BrokerId(2)).name(), "broker-2");
        assert_eq!(Area::Controller.name(), "controller");
        let epoch = OwnerEpoch {
            assignment: 4,
            instance: 9,
        };
        assert_eq!(Area::TxnSlot(1).epoch_text(epoch), "4.9");
        assert_eq!(Area::Controller.epoch_text(OwnerEpoch::single(9)), "9");
    }

    #[test]
    fn epoch_is_parsed_from_claim_and_temp_names() {
        assert_eq!(claim_epoch("own-12"), Some(OwnerEpoch::single(12)));
        assert_eq!(temp_file_epoch("t-3.4-00ff").unwrap().to_string(), "3.4");
        assert_eq!(temp_file_epoch("t-3-00ff"), Some(OwnerEpoch::single(3)));
        for name in ["own-", "own-x", "w-1", "current.json", "t-1", "t--1"] {
            assert_eq!(claim_epoch(name), None, "{name}");
            assert_eq!(temp_file_epoch(name), None, "{name}");
        }
    }

    #[test]
    fn current_owner_round_trips() {
        let owner = CurrentOwner {
            epoch: "3.4".parse().unwrap(),
            broker: BrokerId(2),
            instance: 4,
        };
        let bytes = owner.encode(Area::TxnSlot(0)).unwrap();
        let json = br#"{"epoch":"3.4","broker":"kaas-2","instance":4}"#;
        assert_eq!(bytes, with_checksum(json));
        // Earlier versions wrote no checksum.
        assert_eq!(CurrentOwner::decode(json), Ok(owner));
        assert_eq!(CurrentOwner::decode(&bytes), Ok(owner));
        for bad in ["", "{}", r#"{"epoch":"x","broker":"kaas-2","instance":4}"#] {
            assert!(CurrentOwner::decode(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn marks_of_different_targets_differ() {
        let root = VolumePath::root();
        let a = mark_name(&root.join("t").join("0").join("manifest.json"));
        assert_eq!(a.name, "w-t%2F0%2Fmanifest.json");
        assert!(!a.hashed);
        assert_ne!(a, mark_name(&root.join("t%2F0").join("manifest.json")));
        let long = |last: char| {
            let name: String = "g".repeat(230);
            mark_name(
                &root
                    .join("__consumer_offsets")
                    .join(&format!("{name}{last}")),
            )
        };
        assert!(long('a').hashed);
        assert_ne!(long('a').name, long('b').name);
        assert!(long('a').name.len() <= MARK_NAME_MAX);
        let target = root.join("t%2F0").join("manifest.json");
        let name = mark_name(&target).name;
        assert_eq!(marked_target(&name), Some(MarkedTarget::Named(target)));
        assert_eq!(
            marked_target(&long('a').name),
            Some(MarkedTarget::InContent)
        );
        assert_eq!(marked_target("own-1"), None);
        let target = root.join("a-b").join("c.json");
        let name = target_name(&target);
        assert_eq!(name, "a-b%2Fc.json");
        let intent = intent_name("1.5", &name);
        assert_eq!(intent, "x-1.5-a-b%2Fc.json");
        assert_eq!(intent_target(&intent), Some(&*name));
        assert_eq!(condemned_name(&name), "c-a-b%2Fc.json");
        assert_eq!(condemned_target("c-a-b%2Fc.json"), Some(&*name));
        let name = target_name(&root.join("d").join(&"g".repeat(240)));
        let intent = intent_name("4294967295.18446744073709551615", &name);
        assert!(intent.len() <= 255, "{}", intent.len());
        assert_eq!(intent_target(&intent), Some(&*name));
        assert_eq!(condemned_target(&condemned_name(&name)), Some(&*name));
        for name in ["w-a", "x-1", "t-1.5-0a", "current.json"] {
            assert_eq!(intent_target(name), None, "{name}");
            assert_eq!(condemned_target(name), None, "{name}");
        }
    }

    #[test]
    fn fnv_has_its_published_values() {
        assert_eq!(fnv1a128(b""), 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d);
        assert_eq!(fnv1a128(b"a"), 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964);
    }
}
