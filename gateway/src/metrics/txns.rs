//! The transaction coordinator's counters and histograms. The admin API derives the gauges for
//! transactions, partitions and groups on each scrape.

use std::time::Duration;

use coordinator::machine::txn::Transition;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use super::Label;

#[derive(Debug)]
pub(crate) struct TxnMetrics {
    transitions: Family<[Label; 3], Counter>,
    durations: Family<[Label; 1], Histogram>,
    /// Write latency of the coordinator's state files, one per slot (hash bucket of transactional
    /// IDs).
    slot_writes: Family<[Label; 1], Histogram>,
}

const SLOT: [Label; 1] = [("kind", "slot")];

fn outcome(commit: bool) -> [Label; 1] {
    [("outcome", if commit { "commit" } else { "abort" })]
}

impl Default for TxnMetrics {
    fn default() -> Self {
        let metrics = Self {
            transitions: Family::default(),
            // 1 ms to 17 min, and 0.25 ms to 8 s.
            durations: Family::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.001, 2.0, 21))
            }),
            slot_writes: Family::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.000_25, 2.0, 16))
            }),
        };
        // `rate` misses the first event of a series that does not start at zero.
        for cause in ["client", "new-session", "reaper", "admin"] {
            let abort = [
                ("from", "Ongoing"),
                ("to", "PrepareAbort"),
                ("cause", cause),
            ];
            metrics.transitions.get_or_create_owned(&abort);
        }
        for commit in [true, false] {
            metrics.durations.get_or_create_owned(&outcome(commit));
        }
        metrics.slot_writes.get_or_create_owned(&SLOT);
        metrics
    }
}

impl TxnMetrics {
    pub(crate) fn count(&self, transition: &Transition) {
        let (from, to) = (transition.from.name(), transition.to.name());
        let labels = [
            ("from", from),
            ("to", to),
            ("cause", transition.cause.name()),
        ];
        self.transitions.get_or_create(&labels).inc();
    }

    pub(crate) fn record_completion(&self, commit: bool, duration: Duration) {
        let histogram = self.durations.get_or_create(&outcome(commit));
        histogram.observe(duration.as_secs_f64());
    }

    pub(crate) fn record_slot_write(&self, duration: Duration) {
        (self.slot_writes.get_or_create(&SLOT)).observe(duration.as_secs_f64());
    }

    pub(super) fn register(&self, r: &mut Registry) {
        let help = "State transitions of transactional ids";
        r.register("transaction_transitions", help, self.transitions.clone());
        let help = "Time from the start of a transaction to its completion, by outcome";
        r.register_with_unit(
            "transaction_duration",
            help,
            Unit::Seconds,
            self.durations.clone(),
        );
        let help = "Time to replace a state file durably, including its fsyncs";
        r.register_with_unit(
            "state_file_write",
            help,
            Unit::Seconds,
            self.slot_writes.clone(),
        );
    }
}
