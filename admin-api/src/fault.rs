//! Rules for injecting faults into Kafka requests, so that users can test how their clients handle
//! failures. The admin API manages the rules, and the gateway applies them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a fault does, to which requests, and when. A request must match every filter that is set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct FaultRule {
    /// `error`, `disconnect`, `lose-response`, `delay`, `fence`, `timeout`, `coordinator-move` or
    /// `hold-markers`. The last one keeps transactions in `PrepareCommit` or `PrepareAbort` until
    /// it is released, and takes only `transactionalId`.
    pub kind: String,
    /// For `error`: the name or number of a Kafka error, such as `NOT_COORDINATOR`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// For `delay` and `coordinator-move`: the duration, at most 60,000 ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ms: Option<u64>,
    /// Filter: the name of a Kafka API, such as `EndTxn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Filter: the client id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Filter: any client id but this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub except_client_id: Option<String>,
    /// Filter: the transactional id, which need not exist yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactional_id: Option<String>,
    /// Filter: the group id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Filter: a topic that the request names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Fire first at this match, counting from 1. Without another trigger, fire only then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nth: Option<u64>,
    /// Fire at most this many times.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub times: Option<u64>,
    /// Fire at intervals of this many matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<u64>,
    /// Fire with this probability, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probability: Option<f64>,
    /// Seeds `probability`; 0 by default. The same seed picks the same matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
}

impl FaultRule {
    /// A fault of this kind that fires at every request it can affect.
    pub fn new(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            ..Self::default()
        }
    }
}

/// An active injected fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Fault {
    /// Fault id.
    pub id: u64,
    /// The rule as it was added.
    #[serde(flatten)]
    pub rule: FaultRule,
    /// Time at which the fault was injected, in ms since the Unix epoch.
    pub since_ms: i64,
    /// Number of times the fault has fired, or has held a write.
    pub fired: u64,
}

impl Fault {
    /// A fault that has not fired yet.
    pub fn new(id: u64, rule: FaultRule, since_ms: i64) -> Self {
        Self {
            id,
            rule,
            since_ms,
            fired: 0,
        }
    }
}

/// Why a rule was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FaultError {
    /// The JSON name of a field, and what is wrong with it.
    #[error("{0} {1}")]
    Invalid(&'static str, String),
    /// The limit of active faults is reached.
    #[error("too many active faults; release one first")]
    TooMany,
}

/// The request faults of one broker.
pub trait Faults: Send + Sync {
    /// Injects a fault of any kind except `hold-markers`.
    fn add(&self, rule: FaultRule) -> Result<Fault, FaultError>;
    /// Removes a fault, and returns whether it existed.
    fn remove(&self, id: u64) -> bool;
    /// The active faults, ordered by id.
    fn list(&self) -> Vec<Fault>;
}
