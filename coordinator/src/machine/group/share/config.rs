//! The `group.share.*` settings, and the group configs that override them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::{Span, SpanRelativeTo};

use crate::machine::group::consumer::config::overridden;

const OFFSET_RESET: &str = "share.auto.offset.reset";
const ISOLATION: &str = "share.isolation.level";
const RENEWAL: &str = "share.renew.acknowledge.enable";
const DEAD_LETTER_COPY: &str = "errors.deadletterqueue.copy.record.enable";

/// Internal: where a group's dead letters go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterRules {
    /// The name of the topic.
    pub topic: String,
    /// Whether they have the key and value of their record.
    pub copies_records: bool,
}

impl DeadLetterRules {
    /// The group config that names the topic.
    pub const TOPIC: &str = "errors.deadletterqueue.topic.name";
    /// The level of `share.version` that they need.
    pub const LEVEL: i16 = 2;

    /// The rules of a group with these configs, if it has a dead-letter topic.
    pub fn of(configs: &BTreeMap<String, String>) -> Option<Self> {
        let topic = configs.get(Self::TOPIC)?.trim();
        let copies = configs.get(DEAD_LETTER_COPY);
        (!topic.is_empty()).then(|| Self {
            topic: topic.to_owned(),
            copies_records: copies.is_some_and(|it| it.trim().eq_ignore_ascii_case("true")),
        })
    }
}

/// The settings of a broker.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ShareConfig {
    /// The default and bounds of each of [`ShareConfig::NUMBERS`].
    pub numbers: [(u32, RangeInclusive<u32>); 6],
    /// `group.share.max.size`.
    pub max_size: usize,
    /// `group.share.max.share.sessions`.
    pub max_sessions: usize,
    /// The highest level of `share.version` that this broker allows.
    pub version_max: i16,
}

/// The settings in effect for one group.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Rules {
    pub(crate) session_timeout_ms: u32,
    pub(crate) heartbeat_interval_ms: u32,
    pub(crate) max_size: usize,
    pub(crate) delivery_limit: i16,
    pub(crate) may_renew: bool,
    pub(crate) has_dead_letters: bool,
    /// How far a window may reach past its start offset.
    pub max_locks: u32,
    /// How long a member holds a record.
    pub lock_ms: u32,
    /// Whether open and aborted transactions are hidden.
    pub read_committed: bool,
    /// Where the group starts on a partition.
    pub offset_reset: OffsetReset,
}

/// `share.auto.offset.reset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetReset {
    /// The log start offset.
    Earliest,
    /// The high watermark.
    Latest,
    /// The first record that is at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "earliest" => Self::Earliest,
            "latest" => Self::Latest,
            _ => {
                let iso = text.strip_prefix("by_duration:");
                let span: Span = iso.filter(|it| it.starts_with(['P', 'p']))?.parse().ok()?;
                let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
                Self::ByDuration(duration.as_millis().try_into().ok()?)
            }
        })
    }
}

impl Default for ShareConfig {
    /// Kafka's defaults.
    fn default() -> Self {
        Self {
            numbers: [
                (45_000, 45_000..=60_000),
                (5_000, 5_000..=15_000),
                (1_000, 0..=15_000),
                (30_000, 15_000..=60_000),
                (5, 2..=10),
                (2_000, 100..=4_000),
            ],
            max_size: 200,
            max_sessions: 2_000,
            version_max: DeadLetterRules::LEVEL,
        }
    }
}

impl ShareConfig {
    /// The group configs that have a default and bounds among the broker's settings.
    pub const NUMBERS: [&str; 6] = [
        "share.session.timeout.ms",
        "share.heartbeat.interval.ms",
        "share.assignment.interval.ms",
        "share.record.lock.duration.ms",
        "share.delivery.count.limit",
        "share.partition.max.record.locks",
    ];

    /// The other group configs: name, default and allowed values.
    pub const CHOICES: [(&str, &str, &str); 3] = [
        (
            OFFSET_RESET,
            "latest",
            "latest, earliest or by_duration:PnDTnHnMnS",
        ),
        (
            ISOLATION,
            "read_uncommitted",
            "read_uncommitted or read_committed",
        ),
        (RENEWAL, "true", "true or false"),
    ];

    /// [`ShareConfig::CHOICES`], and the configs of dead letters.
    pub fn choices() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
        Self::CHOICES.into_iter().chain([
            (
                DeadLetterRules::TOPIC,
                "",
                "empty, or a topic name that does not start with __",
            ),
            (DEAD_LETTER_COPY, "false", "true or false"),
        ])
    }

    /// Whether one of [`ShareConfig::choices`] may have this value.
    pub fn allows(name: &str, value: &str) -> bool {
        match name {
            OFFSET_RESET => OffsetReset::parse(value).is_some(),
            ISOLATION => matches!(value, "read_uncommitted" | "read_committed"),
            DeadLetterRules::TOPIC => !value.starts_with("__"),
            _ => value.to_lowercase().parse::<bool>().is_ok(),
        }
    }

    /// The rules of a group with these configs. Stored numbers are clamped to the current bounds.
    pub fn rules(&self, configs: Option<&BTreeMap<String, String>>) -> Rules {
        let get = |name: &str| Some(configs?.get(name)?.trim());
        let [session, heartbeat, _, lock_ms, deliveries, locks] =
            overridden(Self::NUMBERS, &self.numbers, configs);
        let offset_reset = get(OFFSET_RESET).and_then(OffsetReset::parse);
        Rules {
            session_timeout_ms: session,
            heartbeat_interval_ms: heartbeat,
            max_size: self.max_size,
            delivery_limit: deliveries.try_into().unwrap_or(i16::MAX),
            max_locks: locks,
            may_renew: get(RENEWAL).is_none_or(|it| it.eq_ignore_ascii_case("true")),
            has_dead_letters: get(DeadLetterRules::TOPIC).is_some_and(|it| !it.is_empty()),
            lock_ms,
            read_committed: get(ISOLATION) == Some("read_committed"),
            offset_reset: offset_reset.unwrap_or(OffsetReset::Latest),
        }
    }
}

impl Rules {
    /// Whether a member's heartbeats are frequent enough for its session.
    pub fn keeps_sessions_alive(&self) -> bool {
        self.heartbeat_interval_ms < self.session_timeout_ms
    }
}
