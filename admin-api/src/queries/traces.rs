//! When a transaction wrote its first record and its marker to each partition and group, for its
//! timeline. Only the partition's leader or the group's coordinator has these times (a [`Trace`]),
//! so every broker gets this query.

use coordinator::machine::txn::Trace;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::model::Lane;

/// Requests the write times of transaction number `txn_seq` of producer `pid`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TraceQuery {
    /// The transaction's partitions and groups: one swimlane of the timeline each.
    pub(crate) lanes: Vec<Lane>,
    pub(crate) pid: i64,
    pub(crate) txn_seq: u64,
    /// Whether the transaction is still in progress.
    pub(crate) is_active: bool,
}

impl TraceQuery {
    /// One trace per partition or group, in order; `None` where this broker has none.
    pub(crate) fn traces(&self, app: &App) -> Vec<Option<Trace>> {
        let (data, pid, seq, is_active) =
            (app.gateway.data(), self.pid, self.txn_seq, self.is_active);
        let trace = |participant: &Lane| match participant.partition {
            Some(partition) => data.trace((&participant.name, partition), pid, seq, is_active),
            None => data.groups()?.trace(&participant.name, pid, seq, is_active),
        };
        self.lanes.iter().map(trace).collect()
    }
}
