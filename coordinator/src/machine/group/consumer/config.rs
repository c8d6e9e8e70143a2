//! The `group.consumer.*` settings, and the group configs that override them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::Assignor;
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
            has_offsets_topic: false,
        }
    }
}

impl ConsumerConfig {
    /// The timing of a group with these configs. Stored values are clamped to the current bounds.
    pub fn timing_of(&self, configs: &BTreeMap<String, String>) -> Timing {
        let mut values = self.timing.values();
        for ((value, name), bounds) in values.iter_mut().zip(Timing::CONFIGS).zip(&self.bounds) {
            if let Some(configured) = configs
                .get(name)
                .and_then(|it| it.trim().parse::<u32>().ok())
            {
                *value = configured.max(*bounds.start()).min(*bounds.end());
            }
        }
        values.into()
    }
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
