//! The requests of a store to its server.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use store_adapter::store::{LogStore, Tally};

type Value = fn(&Tally) -> f64;

#[allow(clippy::cast_precision_loss, reason = "Prometheus stores floats")]
const COUNTERS: [(&str, &str, Value); 4] = [
    ("store_requests", "Requests to the store's server", |it| {
        it.count as f64
    }),
    (
        "store_requests_failed",
        "Those that failed or timed out",
        |it| it.failures as f64,
    ),
    ("store_request_seconds", "The time that they took", |it| {
        it.time.as_secs_f64()
    }),
    (
        "store_request_bytes",
        "Bytes that they wrote or read",
        |it| it.bytes as f64,
    ),
];

#[derive(Debug)]
pub(super) struct StoreRequests(pub(super) Arc<dyn LogStore>);

impl Collector for StoreRequests {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(requests) = self.0.requests() else {
            return Ok(());
        };
        let totals = requests.totals();
        for (name, help, value) in COUNTERS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (operation, tally) in &totals {
                let labels = [("operation", *operation)];
                ConstCounter::new(value(tally)).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
