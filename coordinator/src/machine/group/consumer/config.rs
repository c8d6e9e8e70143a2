//! The `group.consumer.*` settings, and the group configs that override them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Assignor;
use super::streams::StreamsConfig;
use crate::machine::group::share::ShareConfig;

/// The settings of a broker.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerConfig {
    /// The default timing, which group configs can override.
    pub timing: Timing,
    /// The values that a group may set, in the order of [`Timing::CONFIGS`].
    pub bounds: [RangeInclusive<u32>; 3],
    /// `group.consumer.max.size`.
    pub max_size: usize,
    /// `group.consumer.assignors`. The first is the default.
    pub assignors: Vec<Assignor>,
    /// Whether a classic group with members may become a consumer group.
    pub may_upgrade: bool,
    /// Whether a consumer group with members may become a classic group.
    pub may_downgrade: bool,
    /// `group.consumer.regex.refresh.interval.ms`.
    pub regex_refresh_ms: u64,
    /// The settings of share groups.
    pub share: ShareConfig,
    /// Internal: the settings of streams groups.
    #[doc(hidden)]
    pub streams: StreamsConfig,
    /// `offsets.topic.enable`.
    pub has_offsets_topic: bool,
}

impl Default for ConsumerConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            timing: Timing::from([45_000, 5_000, 1_000]),
            bounds: [45_000..=60_000, 5_000..=15_000, 0..=15_000],
            max_size: 2_147_483_647,
            assignors: Assignor::ALL.to_vec(),
            may_upgrade: true,
            may_downgrade: true,
            regex_refresh_ms: 600_000,
            share: ShareConfig::default(),
            streams: StreamsConfig::default(),
            has_offsets_topic: false,
        }
    }
}

impl ConsumerConfig {
    /// The timing of a group with these configs. Stored values are clamped to the current bounds.
    pub fn timing_of(&self, configs: &BTreeMap<String, String>) -> Timing {
        let defaults = self.timing.values();
        let numbers = std::array::from_fn(|index| (defaults[index], self.bounds[index].clone()));
        overridden(Timing::CONFIGS, &numbers, Some(configs)).into()
    }
}

/// The values in effect of group configs, given each one's default and bounds. Stored values are
/// clamped to the bounds.
pub(crate) fn overridden<const N: usize>(
    names: [&str; N],
    numbers: &[(u32, RangeInclusive<u32>); N],
    configs: Option<&BTreeMap<String, String>>,
) -> [u32; N] {
    std::array::from_fn(|index| {
        let (default, bounds) = &numbers[index];
        let own = configs.and_then(|it| it.get(names[index])?.trim().parse::<u32>().ok());
        own.map_or(*default, |it| it.max(*bounds.start()).min(*bounds.end()))
    })
}

/// The timeout and intervals of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timing {
    /// A member is removed after this long without a heartbeat.
    pub session_timeout_ms: u32,
    /// How often members send heartbeats.
    pub heartbeat_interval_ms: u32,
    /// The minimum time between two computations of the target assignment.
    pub assignment_interval_ms: u32,
}

impl Timing {
    /// The names of the group configs, in the order of the fields.
    pub const CONFIGS: [&str; 3] = [
        "consumer.session.timeout.ms",
        "consumer.heartbeat.interval.ms",
        "consumer.assignment.interval.ms",
    ];

    /// The fields in order.
    pub fn values(self) -> [u32; 3] {
        [
            self.session_timeout_ms,
            self.heartbeat_interval_ms,
            self.assignment_interval_ms,
        ]
    }
}

impl From<[u32; 3]> for Timing {
    fn from([session, heartbeat, assignment]: [u32; 3]) -> Self {
        Self {
            session_timeout_ms: session,
            heartbeat_interval_ms: heartbeat,
            assignment_interval_ms: assignment,
        }
    }
}
