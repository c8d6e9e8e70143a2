//! The field `locations` of a topic's ID file: the partitions that have moved, are moving, or are
//! pinned to a broker. **Internal.**

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use store_adapter::ids::{BrokerId, ShardId};

use super::sharing::{get, set};
use super::{FormatError, PartitionEntry, TopicIdFile};

/// The version in `cluster.json` once a partition has begun to move.
pub(crate) const MOVES_VERSION: u32 = 3;
const LOCATIONS: &str = "locations";
const GENERATION: &str = "generation";

/// By partition number. The others have the default.
pub(crate) type Locations = BTreeMap<u32, Location>;

/// Where a partition is, in addition to its shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Location {
    /// The generation of its log.
    pub generation: u16,
    /// The generation of the latest copy. None is used twice.
    pub attempts: u16,
    /// The replicas of its last reassignment. It is pinned to the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<BrokerId>,
    /// Its move, while one is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<Move>,
}

/// A move to another shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The target shard.
    pub shard: ShardId,
    /// The broker that then receives that shard.
    pub broker: BrokerId,
    /// The partition's [`Location::replicas`] afterwards.
    pub replicas: Vec<BrokerId>,
    /// In bytes per second for each broker.
    pub throttle: Option<NonZeroU64>,
    /// It still completes if the source is sealed.
    pub cancelled: bool,
}

impl Location {
    pub(crate) const ORIGINAL: &Self = &Self {
        generation: 0,
        attempts: 0,
        replicas: Vec::new(),
        moving: None,
    };

    /// Whether a log will never hold the partition again. An outdated location errs towards no.
    pub fn is_obsolete(&self, generation: u16) -> bool {
        generation != self.generation
            && (generation < self.attempts
                || (generation == self.attempts && self.moving.is_none()))
    }

    /// The broker that a reassignment has chosen for it.
    pub fn pin(&self) -> Option<BrokerId> {
        self.replicas.first().copied()
    }
}

impl TopicIdFile {
    pub(crate) fn locations(&self) -> Result<Locations, FormatError> {
        let found = self
            .extra
            .get(LOCATIONS)
            .map(Locations::deserialize)
            .transpose();
        found
            .map(Option::unwrap_or_default)
            .map_err(|error| FormatError(format!("{LOCATIONS}: {error}")))
    }

    pub(crate) fn set_locations(&mut self, locations: &Locations) {
        set(
            &mut self.extra,
            LOCATIONS,
            Some(locations).filter(|it| !it.is_empty()),
        );
    }
}

impl PartitionEntry {
    /// The generation that its leader epoch belongs to.
    pub(crate) fn generation(&self) -> u16 {
        get(&self.extra, GENERATION).unwrap_or(0)
    }

    pub(crate) fn with_generation(mut self, generation: u16) -> Self {
        set(
            &mut self.extra,
            GENERATION,
            Some(generation).filter(|it| *it > 0),
        );
        self
    }
}
