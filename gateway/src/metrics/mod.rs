//! The Prometheus metrics served at `/metrics`. They are defined and registered here; other modules
//! only update them.
//!
//! Handles are typed and resolved at startup, so the request path does no lookup by metric name.
//! Labels never come from clients, because client IDs and transactional IDs are unbounded.

mod compaction;
mod copies;
mod history;
mod log_limit;
mod racks;
mod security;
mod store;
mod txns;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use coordinator::machine::producer::Verdict;
use coordinator::service::groups::OffsetCounters;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use store_adapter::journal::JournalCounters;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::SyncCounters;

use self::copies::{HistoryMetrics, JournalMetrics, OffsetMetrics, VolumeMetrics};
pub use self::log_limit::LogLimit;
pub(crate) use self::racks::RackMetrics;
pub(crate) use self::security::SecurityMetrics;
use crate::protocol::api::{AnyResponse, api_table};
pub use crate::protocol::error_name::name as error_name;

pub use compaction::{CompactionMetrics, CompactionOutcome};
pub use history::HistoryCounters;
pub(crate) use txns::TxnMetrics;

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::{
    CompactionMetrics as Compactions, CompactionOutcome as Compacted,
    ProduceCheckCounters as ProduceClassified, StorageGauges as ConditionGauges,
    StoreFailures as StoreRefusals,
};

type Label = (&'static str, &'static str);
type ErrorLabels = [(&'static str, String); 2];

/// The registry, and the handles for updating its metrics.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// Indexed by API key; see [`Metrics::api`].
    apis: Vec<Option<Arc<ApiMetrics>>>,
    /// Shared by all unsupported API keys.
    unknown_api: Arc<ApiMetrics>,
    errors: Family<ErrorLabels, Counter>,
    /// Open connections.
    pub connections: Gauge,
    /// Connections accepted.
    pub connections_opened: Counter,
    /// Connections rejected by a connection limit.
    pub connections_rejected: Counter,
    /// Connections closed because of an invalid or failed request.
    pub connections_aborted: Counter,
    /// Bytes of complete frames received.
    pub bytes_in: Counter,
    /// Bytes written to sockets.
    pub bytes_out: Counter,
    /// The part of `bytes_out` that the kernel sent directly from files.
    pub bytes_from_files: Counter,
    /// Bytes reserved in the request memory budget, which counts in whole KiB.
    pub inflight_bytes: Gauge,
    /// Bytes reserved in the response memory budget.
    pub answer_bytes: Gauge,
    /// Storage health.
    pub condition: StorageGauges,
    pub(crate) store_impaired: Gauge,
    pub(crate) dead_letters: Gauge,
    pub(crate) failing_checks: Family<[Label; 1], Gauge>,
    pub(crate) moves: MoveGauges,
    journal: Option<JournalMetrics>,
    offsets: OffsetMetrics,
    history: HistoryMetrics,
    volume: VolumeMetrics,
}

/// Storage health gauges, updated on each scrape.
#[derive(Debug)]
pub struct StorageGauges {
    /// Partitions hosted by this broker.
    pub partitions: Gauge,
    /// Partitions whose storage is unavailable or corrupt.
    pub partitions_offline: Gauge,
    /// Store shards (sets of partition logs that share files) that are not open.
    pub shards_offline: Gauge,
    /// Files found to be corrupt.
    pub damaged_files: Gauge,
    /// 1 while the disk is full.
    pub disk_full: Gauge,
}

impl StorageGauges {
    fn new(r: &mut Registry) -> Self {
        let mut gauge = |name, help| gauge(r, name, help, None);
        Self {
            partitions: gauge("partitions", "Partitions hosted by this broker"),
            partitions_offline: gauge(
                "partitions_offline",
                "Partitions whose storage is unavailable or corrupt",
            ),
            shards_offline: gauge("shards_offline", "Store shards that are offline"),
            damaged_files: gauge("damaged_files", "Files found to be corrupt"),
            disk_full: gauge("disk_full", "1 while the disk is full, otherwise 0"),
        }
    }
}

/// The partitions that this broker copies to another shard, updated on each scrape.
#[derive(Debug)]
pub(crate) struct MoveGauges {
    pub(crate) all: Gauge,
    pub(crate) blocked: Gauge,
}

impl MoveGauges {
    fn new(r: &mut Registry) -> Self {
        let mut gauge = |name, help| gauge(r, name, help, None);
        Self {
            all: gauge("partition_moves", "Partitions being copied"),
            blocked: gauge("partition_moves_blocked", "Moves that wait or fail"),
        }
    }
}

/// The metrics of one API.
#[derive(Debug)]
pub struct ApiMetrics {
    /// Requests received, whether or not they got a response.
    pub requests: Counter,
    /// Requests that are fully received and await a response.
    pub inflight: Gauge,
    /// Seconds from a request's last byte to its response.
    pub seconds: Histogram,
}

/// Counts produced batches by the result of their epoch, sequence and transaction checks.
#[derive(Debug)]
pub struct ProduceCheckCounters {
    family: Family<[Label; 1], Counter>,
    accept: Counter,
    duplicate: Counter,
    out_of_order: Counter,
    fenced: Counter,
    invalid: Counter,
}

impl Default for ProduceCheckCounters {
    fn default() -> Self {
        let family = Family::<[Label; 1], Counter>::default();
        let class = |result| family.get_or_create_owned(&[("result", result)]);
        Self {
            accept: class("accept"),
            duplicate: class("duplicate"),
            out_of_order: class("out_of_order"),
            fenced: class("fenced"),
            invalid: class("invalid"),
            family,
        }
    }
}

impl ProduceCheckCounters {
    /// Counts one batch.
    pub fn count(&self, verdict: &Verdict) {
        let class = match verdict {
            Verdict::Accept => &self.accept,
            Verdict::DuplicateDurable(_) | Verdict::DuplicateQueued(_) => &self.duplicate,
            Verdict::OutOfOrder => &self.out_of_order,
            Verdict::StaleEpoch => &self.fenced,
            Verdict::InvalidTxnState | Verdict::InvalidRecord => &self.invalid,
        };
        class.inc();
    }
}

/// Counts failed store operations by cause.
#[derive(Debug, Default)]
pub struct StoreFailures {
    family: Family<[Label; 1], Counter>,
}

impl StoreFailures {
    /// Counts one failure.
    pub fn count(&self, error: &StoreError) {
        let cause = match error {
            StoreError::Fenced | StoreError::Uncertain { fenced: true } => "fenced",
            StoreError::Full { .. } => "full",
            StoreError::Unavailable(_) => "unavailable",
            StoreError::Uncertain { fenced: false } => "uncertain",
            StoreError::Corrupt { .. } => "corrupt",
            StoreError::Offline(_) => "offline",
            StoreError::EndMismatch { .. }
            | StoreError::NotFound
            | StoreError::OutOfRange { .. }
            | StoreError::TooLarge { .. }
            | StoreError::Unsupported(_) => "request",
        };
        self.family.get_or_create(&[("cause", cause)]).inc();
    }
}

/// Counters that the services own, for [`Metrics::new`] to register.
#[derive(Debug, Clone)]
pub struct Sources {
    /// The flush policy in effect.
    pub durability: &'static str,
    /// Scheme of the store.
    pub store: &'static str,
    /// Produced batches, by check result.
    pub produce_classified: Arc<ProduceCheckCounters>,
    /// Failed store operations of the partitions.
    pub store_refusals: Arc<StoreFailures>,
    /// Compaction counters.
    pub compactions: Arc<CompactionMetrics>,
    /// Journal counters; `None` for a store without a journal.
    pub journal: Option<Arc<JournalCounters>>,
    /// Writes of group files.
    pub offsets: Arc<OffsetCounters>,
    /// Transitions lost from the transaction history.
    pub history: Arc<HistoryCounters>,
    /// The fsyncs in the data directory.
    pub syncs: Arc<SyncCounters>,
}

impl Sources {
    /// Counters that no service updates, for tests without a broker.
    pub fn none() -> Self {
        Self {
            durability: "fsync",
            store: "memory",
            produce_classified: Arc::default(),
            store_refusals: Arc::default(),
            compactions: Arc::default(),
            journal: None,
            offsets: Arc::default(),
            history: Arc::default(),
            syncs: Arc::default(),
        }
    }
}

impl Metrics {
    /// Registers everything.
    pub fn new(sources: &Sources) -> Self {
        let mut registry = Registry::with_prefix("fencepost");
        let (apis, unknown_api) = register_apis(&mut registry);
        let errors = Family::<ErrorLabels, Counter>::default();
        let help = "Error codes returned in responses, by API and error name";
        registry.register("request_errors", help, errors.clone());
        register_info(&mut registry, sources);
        let classified = sources.produce_classified.family.clone();
        registry.register("produce_classified", "Batches by check result", classified);
        let failures = sources.store_refusals.family.clone();
        registry.register(
            "store_refusals",
            "Store operations that failed, by cause",
            failures,
        );
        let r = &mut registry;
        Self {
            connections: gauge(r, "connections", "Open connections", None),
            connections_opened: counter(r, "connections_opened", "Connections accepted", None),
            connections_rejected: counter(
                r,
                "connections_rejected",
                "Connections rejected by a connection limit",
                None,
            ),
            connections_aborted: counter(
                r,
                "connections_aborted",
                "Connections closed because of an invalid or failed request",
                None,
            ),
            bytes_in: counter(r, "received", "Request bytes received", Some(Unit::Bytes)),
            bytes_out: counter(r, "sent", "Response bytes sent", Some(Unit::Bytes)),
            bytes_from_files: counter(
                r,
                "sent_from_files",
                "Response bytes sent directly from journal files (zero-copy)",
                Some(Unit::Bytes),
            ),
            inflight_bytes: gauge(
                r,
                "requests_in_memory",
                "Memory held by requests in flight",
                Some(Unit::Bytes),
            ),
            answer_bytes: gauge(
                r,
                "responses_in_memory",
                "Memory held by large responses that are not yet sent",
                Some(Unit::Bytes),
            ),
            condition: StorageGauges::new(r),
            moves: MoveGauges::new(r),
            failing_checks: {
                let family = Family::default();
                let help = "1 while a readiness check fails or is degraded";
                r.register("check_failing", help, family.clone());
                family
            },
            dead_letters: gauge(
                r,
                "share_dead_letters_pending",
                "Dead letters that are not yet written",
                None,
            ),
            store_impaired: gauge(
                r,
                "store_access_impaired",
                "1 while this broker gets no new work because it failed to use the store",
                None,
            ),
            journal: JournalMetrics::new(sources.journal.as_ref(), r),
            offsets: OffsetMetrics::new(&sources.offsets, r),
            history: HistoryMetrics::new(&sources.history, r),
            volume: VolumeMetrics::new(&sources.syncs, r),
            apis,
            unknown_api,
            errors,
            registry,
        }
    }

    pub(crate) fn with_transactions(mut self, txns: &TxnMetrics) -> Self {
        txns.register(&mut self.registry);
        self
    }

    pub(crate) fn with_racks(mut self, racks: &RackMetrics) -> Self {
        racks.register(&mut self.registry);
        self
    }

    pub(crate) fn with_security(mut self, security: &SecurityMetrics) -> Self {
        security.register(&mut self.registry);
        self
    }

    pub(crate) fn with_store(mut self, store: &Arc<dyn LogStore>) -> Self {
        let requests = store::StoreRequests(Arc::clone(store));
        self.registry.register_collector(Box::new(requests));
        self
    }

    /// The metrics of API `key`. All unsupported keys share one set.
    pub fn api(&self, key: i16) -> &Arc<ApiMetrics> {
        let row = usize::try_from(key).ok().and_then(|key| self.apis.get(key));
        row.and_then(Option::as_ref).unwrap_or(&self.unknown_api)
    }

    /// Counts the error codes in `response`.
    pub(crate) fn count_any_errors(&self, response: &AnyResponse) {
        response.for_each_error_code(&mut |code| {
            if code == 0 {
                return;
            }
            let labels = [
                ("api", response.name().to_owned()),
                ("error", error_name(code)),
            ];
            self.errors.get_or_create(&labels).inc();
        });
    }

    /// The OpenMetrics text.
    ///
    /// # Errors
    /// Only if a formatter fails, which the standard ones do not.
    pub fn encode(&self) -> Result<String, std::fmt::Error> {
        // These services keep their own counters; copy the current values into the registry.
        if let Some(journal) = &self.journal {
            journal.refresh();
        }
        self.offsets.refresh();
        self.history.refresh();
        self.volume.refresh();
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

/// Returns the metrics indexed by API key, and the set for unsupported keys.
fn register_apis(registry: &mut Registry) -> (Vec<Option<Arc<ApiMetrics>>>, Arc<ApiMetrics>) {
    let requests = Family::<[Label; 1], Counter>::default();
    let inflight = Family::<[Label; 1], Gauge>::default();
    // 100 us to 13 s.
    let seconds = Family::<[Label; 1], Histogram>::new_with_constructor(|| {
        Histogram::new(exponential_buckets(0.0001, 2.0, 18))
    });
    registry.register("requests", "Requests received, by API", requests.clone());
    let help = "Requests awaiting a response, by API";
    registry.register("requests_inflight", help, inflight.clone());
    let help = "Time from the last byte of a request to its response, by API";
    registry.register_with_unit("request", help, Unit::Seconds, seconds.clone());
    let handles = |name: &'static str| {
        let label = [("api", name)];
        Arc::new(ApiMetrics {
            requests: requests.get_or_create_owned(&label),
            inflight: inflight.get_or_create_owned(&label),
            seconds: seconds.get_or_create_owned(&label),
        })
    };
    let mut apis = Vec::new();
    for api in api_table() {
        let index = usize::try_from(api.key).unwrap_or(0);
        apis.resize(apis.len().max(index + 1), None);
        apis[index] = Some(handles(api.name));
    }
    (apis, handles("unknown"))
}

fn register_info(registry: &mut Registry, sources: &Sources) {
    sources.compactions.register(registry);
    // Gauges, because parsers of the classic text format reject the type `info`.
    let mut info = |name: &str, help: &str, labels: Vec<(&'static str, &'static str)>| {
        let family = Family::<_, Gauge>::default();
        family.get_or_create(&labels).set(1);
        registry.register(name, help, family);
    };
    let version = vec![("version", env!("CARGO_PKG_VERSION"))];
    info("build_info", "Fencepost version", version);
    let policy = ("flush_policy", sources.durability);
    let labels = vec![policy, ("store", sources.store)];
    info("durability_info", "Flush policy and store in use", labels);
}

fn counter(r: &mut Registry, name: &str, help: &str, unit: Option<Unit>) -> Counter {
    let counter = Counter::<u64, AtomicU64>::default();
    match unit {
        Some(unit) => r.register_with_unit(name, help, unit, counter.clone()),
        None => r.register(name, help, counter.clone()),
    }
    counter
}

fn gauge(r: &mut Registry, name: &str, help: &str, unit: Option<Unit>) -> Gauge {
    let gauge = Gauge::default();
    match unit {
        Some(unit) => r.register_with_unit(name, help, unit, gauge.clone()),
        None => r.register(name, help, gauge.clone()),
    }
    gauge
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use kafka_protocol::messages::ApiVersionsResponse;

    use super::*;
    use crate::partition::CompactionOutcome;

    #[test]
    fn encoded_text_has_the_recorded_values() {
        let sources = Sources {
            store: "sled",
            journal: Some(Arc::default()),
            ..Sources::none()
        };
        let metrics = Metrics::new(&sources);
        metrics.api(3).requests.inc();
        metrics.api(9999).requests.inc();
        metrics.bytes_in.inc_by(12);
        metrics.bytes_from_files.inc_by(13);
        sources.produce_classified.count(&Verdict::Accept);
        let journal = sources.journal.as_ref().unwrap();
        journal.syncs.store(4, Ordering::Relaxed);
        journal.read_bytes.store(7, Ordering::Relaxed);
        journal.failed_reads.store(8, Ordering::Relaxed);
        sources.offsets.writes.store(5, Ordering::Relaxed);
        sources.history.dropped.store(6, Ordering::Relaxed);
        sources.syncs.directories.store(7, Ordering::Relaxed);
        let rewritten = store_adapter::store::RewriteReport {
            unsifted_upto: None,
            upto: 1,
            bytes_before: 9,
            bytes_after: 8,
        };
        let sealed = false;
        sources
            .compactions
            .count(&CompactionOutcome { rewritten, sealed });
        let denied = ApiVersionsResponse::default().with_error_code(35);
        metrics.count_any_errors(&AnyResponse::ApiVersions(Box::new(denied.into())));
        metrics.count_any_errors(&AnyResponse::Metadata(Box::default()));
        let text = metrics.encode().unwrap();
        for line in [
            "fencepost_requests_total{api=\"Metadata\"} 1",
            "fencepost_requests_total{api=\"unknown\"} 1",
            "fencepost_received_bytes_total 12",
            "fencepost_sent_from_files_bytes_total 13",
            "fencepost_produce_classified_total{result=\"accept\"} 1",
            "fencepost_request_errors_total{api=\"ApiVersions\",error=\"UNSUPPORTED_VERSION\"} 1",
            "fencepost_durability_info{flush_policy=\"fsync\",store=\"sled\"} 1",
            "fencepost_compactions_total 1",
            "fencepost_compaction_looked_at_bytes_total 9",
            "fencepost_compaction_kept_bytes_total 8",
            "fencepost_journal_syncs_total 4",
            "fencepost_journal_read_bytes_total 7",
            "fencepost_journal_reads_failed_total 8",
            "fencepost_offset_writes_total 5",
            "fencepost_txn_history_lost_total{cause=\"queue\"} 6",
            "fencepost_volume_syncs_total{kind=\"directory\"} 7",
            "# EOF",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} not in\n{text}");
        }
        assert!(!text.contains("api=\"Metadata\",error"));
    }
}
