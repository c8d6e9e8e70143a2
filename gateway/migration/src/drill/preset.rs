//! The predefined fault scenarios (presets) under which `fencepost drill` runs an application.

use clap::ValueEnum;
use gateway_client::CLIENT_ID;
use kafka_protocol::messages::ApiKey;
use serde_json::{Value, json};

use crate::report::Level;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Preset {
    KillBefore,
    KillAfter,
    ProduceError,
    Hold,
    SlowResponse,
    Terminate,
    LostProduceResponse,
    LostCommitResponse,
    CoordinatorMove,
    Fence,
    Timeout,
    BrokerKill,
    KillAtCommit,
    KillAtOffsetCommit,
    AbortedInput,
    Rebalance,
    Scale,
    Zombie,
}

/// The process that is killed or paused when a fault has fired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    Broker,
    Application,
    /// The application is paused until a second instance has replaced it, and then resumed.
    Zombie,
}

/// The result of a run, as the report shows it.
#[derive(Debug, Clone)]
pub(super) struct Verdict {
    pub(super) level: Level,
    pub(super) detail: String,
}

impl Verdict {
    pub(super) fn new(level: Level, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { level, detail }
    }
}

impl Preset {
    pub(super) fn name(self) -> String {
        self.to_possible_value()
            .map(|it| it.get_name().to_owned())
            .unwrap_or_default()
    }

    /// The verdict if the preset took effect and the output is correct.
    pub(super) fn pass_verdict(self) -> Verdict {
        let effect = match self {
            Self::KillBefore => "the application was killed and this request was dropped",
            Self::KillAfter => "this request was applied and the application was killed",
            Self::ProduceError => "a batch was rejected with INVALID_RECORD",
            Self::Hold => "this request was held and dropped, and the application was killed",

            Self::LostProduceResponse => "a Produce response was lost",
            Self::LostCommitResponse => "the response to a commit was lost",
            Self::CoordinatorMove => "a coordinator moved during a commit",
            Self::Fence => "the producer was fenced at its commit",
            Self::Timeout => "a transaction timed out before its commit",
            Self::BrokerKill => "the broker was killed before a Produce response",
            Self::KillAtCommit => "the application was killed while it committed a transaction",
            Self::KillAtOffsetCommit => "the application was killed while it committed offsets",
            Self::AbortedInput => "aborted transactions were added to the input",
            Self::Rebalance => "a second instance joined the group",
            Self::SlowResponse => "this request was applied and its response was late",
            Self::Terminate => "the application got SIGTERM at this request",
            Self::Scale => "a second instance joined and left while input arrived",
            Self::Zombie => "an instance was paused, replaced and resumed",
        };
        Verdict::new(Level::Pass, format!("the output is right after {effect}"))
    }

    /// Whether it is tried at steps of the application's cycle.
    pub(super) fn has_steps(self) -> bool {
        self.applies_to(ApiKey::Produce)
    }

    /// Whether it is tried at the steps of this API.
    pub(super) fn applies_to(self, api: ApiKey) -> bool {
        match self {
            Self::KillBefore | Self::KillAfter | Self::Hold => true,
            Self::ProduceError => api == ApiKey::Produce,
            // An abort undoes the other requests, so a doubt about them does no harm.
            Self::SlowResponse => {
                matches!(api, ApiKey::Produce | ApiKey::OffsetCommit | ApiKey::EndTxn)
            }
            Self::Terminate => matches!(api, ApiKey::Produce | ApiKey::OffsetCommit),
            _ => false,
        }
    }

    /// Whether the application is stopped as soon as it sends the request of a step.
    pub(super) fn kills_at_once(self) -> bool {
        matches!(self, Self::KillBefore | Self::KillAfter)
    }

    /// Whether a proxy cannot cause it.
    pub(super) fn needs_broker(self) -> bool {
        matches!(self, Self::Timeout | Self::BrokerKill)
    }

    /// Whether the application loses a connection.
    pub(super) fn disconnects(self) -> bool {
        matches!(
            self,
            Self::LostProduceResponse | Self::LostCommitResponse | Self::BrokerKill
        )
    }

    pub(super) fn victim(self) -> Option<Victim> {
        match self {
            Self::BrokerKill => Some(Victim::Broker),
            Self::KillAtCommit | Self::KillAtOffsetCommit => Some(Victim::Application),
            Self::Zombie => Some(Victim::Zombie),
            _ => None,
        }
    }

    /// The fault rules for the admin API. If the preset has a victim, they keep firing until that
    /// process is stopped, so that a retry cannot succeed first.
    pub(super) fn rules(self) -> Vec<Value> {
        let commits = &["EndTxn", "OffsetCommit"][..];
        let offset_commits = &["OffsetCommit", "TxnOffsetCommit"][..];
        let heartbeats = &[
            "Heartbeat",
            "ConsumerGroupHeartbeat",
            "StreamsGroupHeartbeat",
        ][..];
        let (kind, apis, ms) = match self {
            Self::LostProduceResponse => ("lose-response", &["Produce"][..], None),
            Self::LostCommitResponse => ("lose-response", commits, None),
            Self::CoordinatorMove => ("coordinator-move", commits, Some(500)),
            Self::Fence => ("fence", &["EndTxn"][..], None),
            Self::Timeout => ("timeout", &["EndTxn"][..], None),
            Self::BrokerKill => ("delay", &["Produce"][..], Some(60_000)),
            Self::KillAtCommit => ("disconnect", &["EndTxn"][..], None),
            Self::KillAtOffsetCommit => ("disconnect", offset_commits, None),
            // The first instance then gets more input before it learns of the rebalance.
            Self::Rebalance => ("delay", heartbeats, Some(500)),
            Self::Zombie => ("error", offset_commits, None),
            _ => return Vec::new(),
        };
        let times = (self.victim().is_none() && self != Self::Rebalance).then_some(1);
        let code = (kind == "error").then_some("COORDINATOR_LOAD_IN_PROGRESS");
        let rule = |api| {
            json!({
                "kind": kind, "api": api, "ms": ms, "code": code, "times": times,
                "exceptClientId": CLIENT_ID,
            })
        };
        apis.iter().map(rule).collect()
    }
}
