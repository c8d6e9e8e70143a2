//! Prometheus metrics of the log cleaner, and the per-partition result that feeds them.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use store_adapter::store::RewriteReport;

/// The result of compacting one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionOutcome {
    /// The offset that compaction reached, and the sizes before and after.
    pub rewritten: RewriteReport,
    /// Whether compaction rolled the store's active file, to make its records cleanable.
    pub sealed: bool,
}

/// Counters and gauges for the compaction of all partitions.
#[derive(Debug, Default)]
pub struct CompactionMetrics {
    compactions: Counter,
    bytes_before: Counter,
    bytes_after: Counter,
    uncleanable: Gauge,
    last_pass_seconds: Gauge<f64, AtomicU64>,
}

impl CompactionMetrics {
    /// Counts one partition's compaction, unless it examined no bytes.
    pub fn count(&self, outcome: &CompactionOutcome) {
        self.compactions
            .inc_by(u64::from(outcome.rewritten.bytes_before > 0));
        self.bytes_before.inc_by(outcome.rewritten.bytes_before);
        self.bytes_after.inc_by(outcome.rewritten.bytes_after);
    }

    /// Records a pass over all partitions: its duration, and how many could not be compacted.
    pub fn record_pass(&self, duration: Duration, uncleanable: i64) {
        self.last_pass_seconds.set(duration.as_secs_f64());
        self.uncleanable.set(uncleanable);
    }

    pub(super) fn register(&self, r: &mut Registry) {
        let help = "Partitions that cannot be fully compacted due to corruption or lack of space";
        let uncleanable = self.uncleanable.clone();
        r.register("compaction_uncleanable_partitions", help, uncleanable);
        let help = "Duration of the last compaction pass over all partitions";
        let last_pass = self.last_pass_seconds.clone();
        r.register_with_unit("compaction_last_look", help, Unit::Seconds, last_pass);
        let help = "Partition compactions completed";
        r.register("compactions", help, self.compactions.clone());
        let rows = [
            (
                "compaction_looked_at",
                "Bytes of record batches examined by compaction",
                &self.bytes_before,
            ),
            (
                "compaction_kept",
                "Bytes of record batches kept by compaction",
                &self.bytes_after,
            ),
        ];
        for (name, help, counter) in rows {
            r.register_with_unit(name, help, Unit::Bytes, counter.clone());
        }
    }
}
