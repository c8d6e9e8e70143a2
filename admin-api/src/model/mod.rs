//! The JSON response bodies. The names and meanings of their fields are stable.

#![allow(
    clippy::struct_field_names,
    reason = "fields have the names of the API"
)]

mod actions;
mod cluster;
mod groups;
mod history;
mod moves;
pub(crate) mod outcome;
mod partitions;
mod records;
mod shared;
mod standing;
mod stuck;
mod topics;
mod transactions;

use std::fmt;

use coordinator::volume::format::rfc3339;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[allow(clippy::wildcard_imports, reason = "the models share one namespace")]
pub(crate) use self::{
    actions::*, cluster::*, groups::*, history::*, moves::*, outcome::*, partitions::*, records::*,
    shared::*, standing::*, stuck::*, topics::*, transactions::*,
};
use crate::views::{ExternalViews, TxnViews};

/// Where and when the data in a response was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Source {
    /// Id of the responding broker, or -1 for `fencepost console`.
    pub(crate) broker: i32,
    /// `owner`: read from the memory of the broker that owns the data. `file`: read from files in
    /// the data directory. `poll`: read through the Kafka protocol by `fencepost console`.
    pub(crate) source: String,
    /// Time of the read, in RFC 3339 format.
    pub(crate) as_of: String,
    /// Time of the read, in ms since the Unix epoch.
    pub(crate) as_of_ms: i64,
    /// Maximum age of the data, in ms.
    pub(crate) staleness_ms: i64,
    /// What `fencepost console` failed to read, and why. The response may then be incomplete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unavailable: Vec<String>,
}

impl Source {
    fn new(views: &dyn TxnViews, source: &str) -> Self {
        let (now_ms, poll) = (views.now_ms(), views.external().map(ExternalViews::status));
        let as_of_ms = poll.as_ref().map_or(now_ms, |it| it.at_ms);
        Self {
            broker: views.broker(),
            source: if poll.is_some() { "poll" } else { source }.into(),
            as_of: rfc3339(as_of_ms),
            as_of_ms,
            staleness_ms: age(as_of_ms, now_ms),
            unavailable: poll.map(|it| it.unavailable.clone()).unwrap_or_default(),
        }
    }

    pub(crate) fn is_polled(&self) -> bool {
        self.source == "poll"
    }

    /// For data read from the owning broker's memory.
    pub(crate) fn owner(views: &dyn TxnViews) -> Self {
        Self::new(views, "owner")
    }

    /// For data read from files in the shared data directory.
    pub(crate) fn file(views: &dyn TxnViews) -> Self {
        Self::new(views, "file")
    }
}

/// The time since `at_ms`, in ms; 0 if the clock has stepped back past it.
pub(crate) fn age(at_ms: i64, now_ms: i64) -> i64 {
    now_ms.saturating_sub(at_ms).max(0)
}

/// A duration in ms, shown in its largest unit.
pub(crate) struct Age(pub(crate) i64);

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.max(0) / 1000;
        match seconds {
            0..=119 => write!(f, "{seconds} s"),
            120..=7199 => write!(f, "{} min", seconds / 60),
            _ => write!(f, "{} h", seconds / 3600),
        }
    }
}

/// Partitions of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct TopicPartitions {
    /// Topic name.
    pub(crate) topic: String,
    /// Partition numbers.
    pub(crate) partitions: Vec<i32>,
}
