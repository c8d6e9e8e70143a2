//! The JSON messages between brokers. A change that an older broker cannot read needs a new peer
//! protocol version.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use coordinator::machine::group::consumer::Partition;
use coordinator::machine::group::share::{Update, Updated};
use coordinator::machine::txn::{
    AddResult, Client, RequestedPartition, Session, TxnError, VerifyResult,
};
use coordinator::service::cluster::moves::{Load, MoveError, Order, Overview, Plan, Progress};
use coordinator::service::txns::PendingMarkerReport;
use serde::{Deserialize, Serialize};
use store_adapter::ids::{LogId, ProducerId};

use crate::config::keys::ranges::DEAD_LETTER_PREFIX;

/// A request to another broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// Checks with the coordinator that partitions are in the open transaction (KIP-890).
    VerifyPartitions(Txn, Vec<RequestedPartition>),
    AddPartitions(Txn, Vec<RequestedPartition>),
    VerifyGroup(Txn, Arc<str>),
    AddGroup(Txn, Arc<str>),
    /// Queries these producers' *decided* transactions whose markers may be unwritten.
    Undecided(BTreeSet<ProducerId>),
    /// Queries the producers of each `(topic, partition)`.
    Producers(Vec<(String, i32)>),
    Hint(Hint),
    /// Makes the receiver load and apply the controller's latest assignment before it responds.
    CatchUp,
    Forward(ForwardedRequest),
    /// A query of the admin API, which defines its form.
    Admin(String),
    Ping,
    /// From version 2: a leader's updates for the coordinator of a share group.
    Share(Arc<str>, Vec<(Partition, Update)>),
    /// From version 2: queries log start offsets and high watermarks.
    LogRanges(Vec<Partition>),
    /// From version 6: an order for the controller.
    Order(Order),
    /// From version 6: the controller queries the loads, and shares its last measurement.
    Loads(Overview),
    /// From version 6: queries the sizes of the partitions that the receiver leads.
    Sizes,
    /// From version 6: queries the copies that the receiver makes.
    Progress,
    /// From version 8: a share group's coordinator has pending dead letters on these partitions.
    DeadLettersPending(Arc<str>, Vec<Partition>),
    /// From version 8: for the leader of a partition of a dead-letter topic.
    AppendDeadLetters {
        topic: String,
        partition: usize,
        /// In base64.
        batch: String,
    },
    /// From version 8: for the controller.
    CreateDeadLetterTopic(String),
}

/// The transaction that a request is about.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Txn {
    pub(crate) id: String,
    /// The producer ID and epoch.
    pub(crate) session: Session,
    pub(crate) client: Option<Client>,
}

/// Notifies a broker that shared files have changed. A hint carries no state: it only saves the
/// wait for the next poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Hint {
    /// The sender has queued transaction markers for the receiver to write.
    Queue,
    /// The sender has written markers that the receiver queued.
    Done,
    /// The sender has fenced a producer epoch.
    Fences,
    /// The controller's assignment or a broker's registration has changed.
    Assignment,
}

/// A Kafka request for the controller, with the identity of its client.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ForwardedRequest {
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) client_id: Option<String>,
    pub(crate) client: Option<SocketAddr>,
    /// In base64.
    pub(crate) body: String,
}

/// A producer on a partition, as DescribeProducers reports it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Producer {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
    pub(crate) last_sequence: i32,
    pub(crate) last_timestamp: i64,
    pub(crate) coordinator_epoch: i32,
    pub(crate) txn_first_offset: Option<i64>,
}

/// The response to a [`Request`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Response {
    Verified(VerifyResult),
    Added(AddResult),
    /// For `VerifyGroup`: the coordinator's number for the open transaction, if the group is in it.
    InTxn(Option<u64>),
    Undecided(PendingMarkerReport),
    /// One entry per requested partition; `None` unless the receiver leads it.
    Producers(Vec<Option<Vec<Producer>>>),
    Failed(TxnError),
    Done,
    /// The body of the Kafka response, in base64.
    Forwarded(String),
    NotController,
    /// `None` if the request should be retried.
    Share(Option<Vec<Updated>>),
    /// Only for the partitions that the receiver leads.
    LogRanges(Vec<(Partition, (i64, i64))>),
    Admin(String),
    Plan(Result<Plan, MoveError>),
    Loads(Vec<(LogId, Load)>),
    Sizes(Vec<(LogId, u64)>),
    Progress(Vec<(LogId, Progress)>),
    DeadLetters(Result<(), Obstacle>),
}

pub(crate) const OPT_IN: &str = "errors.deadletterqueue.group.enable";

/// Why dead letters cannot be written now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum Obstacle {
    #[error("it does not exist")]
    Missing,
    #[error("its name does not start with {0:?} ({DEAD_LETTER_PREFIX})")]
    Prefix(String),
    #[error("it does not have {OPT_IN}=true")]
    NotEnabled,
    #[error("it is a mirror")]
    Mirror,
    #[error("{0}")]
    Failed(String),
}
