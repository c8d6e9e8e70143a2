//! When a transaction wrote its first record and its marker to each partition and group.

use coordinator::machine::txn::Trace;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::model::Lane;

/// The lanes of a transaction whose times are wanted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TraceQuery {
    pub(crate) lanes: Vec<Lane>,
    pub(crate) pid: i64,
    pub(crate) txn_seq: u64,
    pub(crate) is_active: bool,
}

impl TraceQuery {
    /// What this broker remembers of each lane.
    pub(crate) fn traces(&self, app: &App) -> Vec<Option<Trace>> {
        let (data, pid, seq, is_active) = (app.txns.data(), self.pid, self.txn_seq, self.is_active);
        let trace = |lane: &Lane| match lane.partition {
            Some(partition) => data.trace((&lane.name, partition), pid, seq, is_active),
            None => data.groups()?.trace(&lane.name, pid, seq, is_active),
        };
        self.lanes.iter().map(trace).collect()
    }
}
