//! Metrics of the requests that a PostgreSQL or S3 store sends to its server.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeCounterValue, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use store_adapter::store::archive::{Archive, Usage};
use store_adapter::store::{LogStore, RequestTotals};

#[derive(Debug)]
pub(super) struct StoreRequests(pub(super) Arc<dyn LogStore>);

impl Collector for StoreRequests {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_archive(&mut encoder, self.0.archive().map(Archive::usage))?;
        let Some(requests) = self.0.requests() else {
            return Ok(());
        };
        let help = "Fraction in use of a limit of the store's server or format";
        let mut limits =
            encoder.encode_descriptor("store_limit_usage", help, None, MetricType::Gauge)?;
        for it in self.0.ceilings() {
            ConstGauge::new(it.used).encode(limits.encode_family(&[("limit", it.name)])?)?;
        }
        let totals = requests.totals();
        let (all, to) = (&totals, &mut encoder);
        let help = "Requests to the store's server";
        family(to, all, ("store_requests", help), |it| it.count)?;
        let help = "Requests to the store's server that failed";
        family(to, all, ("store_requests_failed", help), |it| it.failures)?;
        let help = "Time taken by requests to the store's server";
        family(to, all, ("store_request_seconds", help), |it| {
            it.time.as_secs_f64()
        })?;
        let help = "Bytes written or read by requests to the store's server";
        family(to, all, ("store_request_bytes", help), |it| it.bytes)
    }
}

fn encode_archive(encoder: &mut DescriptorEncoder<'_>, usage: Option<Usage>) -> fmt::Result {
    let mut gauge = |name, help, value: u64| {
        ConstGauge::new(value).encode(encoder.encode_descriptor(
            name,
            help,
            None,
            MetricType::Gauge,
        )?)
    };
    if let Some(it) = usage {
        gauge("archive_local_bytes", "In the database", it.local_bytes)?;
        gauge("archive_remote_bytes", "In the archive", it.archived_bytes)?;
        gauge("archive_backlog_bytes", "Due to move", it.backlog_bytes)?;
    }
    let (help, ms) = (
        "For how long a partition has had a backlog",
        usage.map_or(0, |it| it.lag_ms),
    );
    gauge("archive_lag_seconds", help, ms / 1000)
}

fn family<N: EncodeCounterValue>(
    encoder: &mut DescriptorEncoder<'_>,
    totals: &BTreeMap<&str, RequestTotals>,
    (name, help): (&str, &str),
    value: fn(&RequestTotals) -> N,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (operation, tally) in totals {
        let labels = [("operation", *operation)];
        ConstCounter::new(value(tally)).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
