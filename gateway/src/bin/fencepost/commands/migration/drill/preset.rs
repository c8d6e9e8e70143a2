//! The faults that a drill injects.

use clap::ValueEnum;
use serde_json::{Value, json};

use crate::client::CLIENT_ID;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Preset {
    LostProduceResponse,
    LostCommitResponse,
    CoordinatorMove,
    Fence,
    Timeout,
    BrokerKill,
    KillAtCommit,
    KillAtOffsetCommit,
}

/// Who is killed when a fault has fired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    Broker,
    Application,
}

impl Preset {
    pub(super) fn name(self) -> String {
        self.to_possible_value()
            .map(|it| it.get_name().to_owned())
            .unwrap_or_default()
    }

    pub(super) fn effect(self) -> &'static str {
        match self {
            Self::LostProduceResponse => "a Produce response was lost",
            Self::LostCommitResponse => "the response to a commit was lost",
            Self::CoordinatorMove => "a coordinator moved during a commit",
            Self::Fence => "the producer was fenced at its commit",
            Self::Timeout => "a transaction timed out before its commit",
            Self::BrokerKill => "the broker was killed before a Produce response",
            Self::KillAtCommit => "the application was killed while it committed a transaction",
            Self::KillAtOffsetCommit => "the application was killed while it committed offsets",
        }
    }

    pub(super) fn victim(self) -> Option<Victim> {
        match self {
            Self::BrokerKill => Some(Victim::Broker),
            Self::KillAtCommit | Self::KillAtOffsetCommit => Some(Victim::Application),
            _ => None,
        }
    }

    /// The rules for the admin API. Those with a victim fire until it is killed, so that a retry
    /// cannot slip through.
    pub(super) fn rules(self) -> Vec<Value> {
        let commits = &["EndTxn", "OffsetCommit"][..];
        let (kind, apis, ms) = match self {
            Self::LostProduceResponse => ("lose-response", &["Produce"][..], None),
            Self::LostCommitResponse => ("lose-response", commits, None),
            Self::CoordinatorMove => ("coordinator-move", commits, Some(500)),
            Self::Fence => ("fence", &["EndTxn"][..], None),
            Self::Timeout => ("timeout", &["EndTxn"][..], None),
            Self::BrokerKill => ("delay", &["Produce"][..], Some(60_000)),
            Self::KillAtCommit => ("disconnect", &["EndTxn"][..], None),
            Self::KillAtOffsetCommit => {
                ("disconnect", &["OffsetCommit", "TxnOffsetCommit"][..], None)
            }
        };
        let times = self.victim().is_none().then_some(1);
        let rule = |api| {
            json!({
                "kind": kind, "api": api, "ms": ms, "times": times, "exceptClientId": CLIENT_ID,
            })
        };
        apis.iter().map(rule).collect()
    }
}
