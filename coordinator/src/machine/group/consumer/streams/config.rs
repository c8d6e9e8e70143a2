//! The `group.streams.*` settings, and the group configs that override them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ASSIGNOR;
use crate::machine::group::consumer::Timing;
use crate::machine::group::consumer::config::overridden;

const ASSIGNOR_NAME: &str = "streams.assignor.name";

/// The settings of a broker.
#[derive(Debug, Clone)]
pub struct StreamsConfig {
    /// The default and bounds of each of [`StreamsConfig::NUMBERS`].
    pub numbers: [(u32, RangeInclusive<u32>); 7],
    /// `group.streams.max.size`.
    pub max_size: usize,
}

/// The settings in effect for one group.
#[derive(Debug, Clone, Copy)]
pub struct StreamsRules {
    /// The session timeout and the intervals.
    pub timing: Timing,
    /// How often members report the offsets of their tasks.
    pub task_offset_interval_ms: u32,
    pub(crate) standby_replicas: u32,
    pub(crate) initial_delay_ms: u32,
    pub(crate) max_size: usize,
}

impl Default for StreamsConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        const MAX: u32 = i32::MAX.cast_unsigned();
        Self {
            numbers: [
                (45_000, 45_000..=60_000),
                (5_000, 5_000..=15_000),
                (1_000, 0..=15_000),
                (0, 0..=2),
                (3_000, 0..=MAX),
                (60_000, 15_000..=MAX),
                (2, 0..=20),
            ],
            max_size: MAX as usize,
        }
    }
}

impl StreamsConfig {
    /// The group configs that have a default and bounds among the broker's settings.
    pub const NUMBERS: [&str; 7] = [
        "streams.session.timeout.ms",
        "streams.heartbeat.interval.ms",
        "streams.assignment.interval.ms",
        "streams.num.standby.replicas",
        "streams.initial.rebalance.delay.ms",
        "streams.task.offset.interval.ms",
        "streams.num.warmup.replicas",
    ];

    /// The other group configs: name, default and allowed values.
    pub const CHOICES: [(&str, &str, &str); 2] = [
        (ASSIGNOR_NAME, ASSIGNOR, ASSIGNOR),
        ("streams.rack.aware.assignment.tags", "", "a list"),
    ];

    /// Whether one of [`StreamsConfig::CHOICES`] may have this value.
    pub fn allows(name: &str, value: &str) -> bool {
        name != ASSIGNOR_NAME || value == ASSIGNOR
    }

    /// The rules of a group with these configs.
    pub fn rules(&self, configs: Option<&BTreeMap<String, String>>) -> StreamsRules {
        let [session, heartbeat, assignment, standbys, delay, offsets, _] =
            overridden(Self::NUMBERS, &self.numbers, configs);
        StreamsRules {
            timing: Timing::from([session, heartbeat, assignment]),
            task_offset_interval_ms: offsets,
            standby_replicas: standbys,
            initial_delay_ms: delay,
            max_size: self.max_size,
        }
    }
}
