//! The table of supported features and their finalized levels (KIP-584).

use coordinator::service::cluster::{FinalizedFeatures, STREAMS_VERSION};

/// The transaction protocol. Level 2 bumps the producer epoch with every transaction (KIP-890).
pub const TRANSACTION_VERSION: &str = "transaction.version";
/// Its highest level.
pub const TRANSACTION_VERSION_MAX: i16 = 2;
/// Level 1 enables the consumer group protocol (KIP-848).
pub(crate) const GROUP_VERSION: &str = "group.version";
/// Level 1 enables share groups (KIP-932), and level 2 their dead letters (KIP-1191).
pub(crate) const SHARE_VERSION: &str = "share.version";

/// One feature (KIP-584).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Feature {
    /// Kafka's name, such as `transaction.version`.
    pub name: &'static str,
    /// Lowest level this broker supports.
    pub min: i16,
    /// Highest level this broker supports.
    pub max: i16,
    /// Level in effect in the cluster. 0 means disabled, and is not advertised to clients.
    pub finalized: i16,
}

/// The features that ApiVersions advertises.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Features {
    /// The features, sorted by name.
    pub table: Vec<Feature>,
    /// Starts at 0 and increases when a finalized level changes. At -1, clients ignore the levels.
    pub epoch: i64,
}

impl Features {
    /// The features of this build, at the levels that the cluster has finalized.
    pub fn of(finalized: &FinalizedFeatures) -> Self {
        Self::limited(finalized, [1, 2, 1])
    }

    /// Like `of`, for a broker that limits `group.version`, `share.version` and `streams.version`.
    pub(crate) fn limited(
        finalized: &FinalizedFeatures,
        [group_max, share_max, streams_max]: [i16; 3],
    ) -> Self {
        let row = |name, max| Feature {
            name,
            min: 0,
            max,
            finalized: level(finalized, name, max),
        };
        Self {
            table: vec![
                row(GROUP_VERSION, group_max),
                row(SHARE_VERSION, share_max),
                row(STREAMS_VERSION, streams_max),
                Feature {
                    name: TRANSACTION_VERSION,
                    min: 0,
                    max: TRANSACTION_VERSION_MAX,
                    finalized: transaction_version(finalized),
                },
            ],
            epoch: finalized.epoch,
        }
    }
}

/// The level of a feature of groups: the highest, unless the cluster has finalized a lower one.
pub(crate) fn level(finalized: &FinalizedFeatures, name: &str, max: i16) -> i16 {
    (finalized.levels.get(name)).map_or(max, |level| max.min(*level))
}

/// The level of `transaction.version`, clamped to 0 to 2: a newer release may have stored more.
pub fn transaction_version(finalized: &FinalizedFeatures) -> i16 {
    let level = finalized.levels.get(TRANSACTION_VERSION);
    level.map_or(0, |level| (*level).clamp(0, TRANSACTION_VERSION_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalized_levels_are_clamped_to_the_supported_range() {
        for (level, known) in [(None, 0), (Some(0), 0), (Some(1), 1), (Some(9), 2)] {
            let level = level.map(|level| (TRANSACTION_VERSION.to_owned(), level));
            let finalized = FinalizedFeatures {
                levels: level.into_iter().collect(),
                epoch: 5,
            };
            let features = Features::of(&finalized);
            let levels = features.table.iter();
            let levels: Vec<_> = levels.map(|row| (row.name, row.finalized)).collect();
            let expected = [
                ("group.version", 1),
                ("share.version", 2),
                ("streams.version", 1),
                ("transaction.version", known),
            ];
            assert_eq!((levels, features.epoch), (expected.to_vec(), 5));
        }
    }
}
