//! When transactions began and ended on one partition or group. This is kept in memory for
//! inspection, and no decision depends on it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use store_adapter::ids::ProducerId;

/// The maximum number of producers tracked. The lowest producer ID is evicted first.
const PRODUCERS_MAX: usize = 1024;

/// The time of a write in ms since the Unix epoch, and its offset if it went to a partition.
pub type WritePosition = (i64, Option<i64>);

/// The first and last write of one transaction on a partition or group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Trace {
    /// Its first records, or the first offsets that it staged with TxnOffsetCommit.
    pub first: Option<WritePosition>,
    /// Its marker, or the commit or discard of its staged offsets.
    pub marker: Option<WritePosition>,
}

#[derive(Debug, Default)]
struct ProducerTraces {
    open: Option<WritePosition>,
    /// The last transaction that ended, with its number within its transactional ID (`txn_seq`).
    ended: Option<(u64, Trace)>,
}

/// The open and the last ended transaction of each producer.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Traces(BTreeMap<ProducerId, ProducerTraces>);

impl Traces {
    fn entry(&mut self, pid: ProducerId) -> &mut ProducerTraces {
        if self.0.len() >= PRODUCERS_MAX && !self.0.contains_key(&pid) {
            self.0.pop_first();
        }
        self.0.entry(pid).or_default()
    }

    /// Records the first write of a transaction.
    pub fn begin(&mut self, pid: ProducerId, first: WritePosition) {
        self.entry(pid).open = Some(first);
    }

    /// Records the end of a transaction. A duplicate changes nothing.
    pub fn end(&mut self, pid: ProducerId, txn_seq: Option<u64>, marker: WritePosition) {
        let traces = self.entry(pid);
        if txn_seq.is_some_and(|seq| traces.ended.is_some_and(|(last, _)| seq <= last)) {
            return;
        }
        let (first, marker) = (traces.open.take(), Some(marker));
        traces.ended = txn_seq
            .map(|seq| (seq, Trace { first, marker }))
            .or(traces.ended);
    }

    /// The first write of the producer's open transaction.
    pub fn open(&self, pid: ProducerId) -> Option<WritePosition> {
        self.0.get(&pid)?.open
    }

    /// A transaction's trace, if known. `is_active` means its coordinator has not completed it.
    pub fn get(&self, pid: ProducerId, txn_seq: u64, is_active: bool) -> Option<Trace> {
        let traces = self.0.get(&pid)?;
        match traces.ended {
            Some((last, trace)) if last >= txn_seq => (last == txn_seq).then_some(trace),
            _ => is_active.then_some(Trace {
                first: traces.open,
                marker: None,
            }),
        }
    }

    /// Forgets the producers that `keep` rejects.
    pub fn retain(&mut self, keep: impl Fn(ProducerId) -> bool) {
        self.0.retain(|pid, _| keep(*pid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_belongs_to_one_transaction() {
        let (mut traces, pid) = (Traces::default(), ProducerId(7));
        traces.begin(pid, (10, Some(0)));
        traces.end(pid, Some(1), (20, Some(5)));
        traces.begin(pid, (30, Some(6)));
        traces.end(pid, Some(1), (40, None));
        let times = |seq, is_active| {
            let trace = traces.get(pid, seq, is_active)?;
            Some([trace.first, trace.marker].map(|it| it.map(|(ms, _)| ms)))
        };
        assert_eq!(times(1, false), Some([Some(10), Some(20)]));
        assert_eq!(times(2, true), Some([Some(30), None]));
        assert_eq!((times(0, true), times(2, false)), (None, None));
    }

    #[test]
    fn the_number_of_producers_is_bounded() {
        let mut traces = Traces::default();
        (0..2_000).for_each(|pid| traces.begin(ProducerId(pid), (0, None)));
        assert_eq!(traces.0.len(), 1024);
        assert!(traces.open(ProducerId(1_999)).is_some());
    }
}
