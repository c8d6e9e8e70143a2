//! Exports counters that the store, the coordinator and the transaction history keep as plain
//! atomics, so that they need not depend on Prometheus. Each scrape copies the current values.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator::service::groups::OffsetCounters;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use store_adapter::journal::JournalCounters;
use store_adapter::volume::SyncCounters;

use super::{HistoryCounters, Label, counter, gauge};

/// Copies of [`SyncCounters`], updated on each scrape.
#[derive(Debug)]
pub(super) struct VolumeMetrics {
    source: Arc<SyncCounters>,
    syncs: Family<[Label; 1], Counter>,
}

impl VolumeMetrics {
    pub(super) fn new(source: &Arc<SyncCounters>, r: &mut Registry) -> Self {
        let syncs = Family::default();
        r.register("volume_syncs", "Volume fsyncs, by kind", syncs.clone());
        let source = Arc::clone(source);
        Self { source, syncs }
    }

    pub(super) fn refresh(&self) {
        let SyncCounters { files, directories } = &*self.source;
        for (kind, count) in [("file", files), ("directory", directories)] {
            copy(count, &self.syncs.get_or_create_owned(&[("kind", kind)]));
        }
    }
}

/// Copies of [`HistoryCounters`], updated on each scrape.
#[derive(Debug)]
pub(super) struct HistoryMetrics {
    source: Arc<HistoryCounters>,
    lost: Family<[Label; 1], Counter>,
}

impl HistoryMetrics {
    pub(super) fn new(source: &Arc<HistoryCounters>, r: &mut Registry) -> Self {
        let lost = Family::default();
        let help = "State transitions that were not recorded in the transaction history";
        r.register("txn_history_lost", help, lost.clone());
        let source = Arc::clone(source);
        Self { source, lost }
    }

    pub(super) fn refresh(&self) {
        let HistoryCounters { dropped, failed } = &*self.source;
        for (cause, count) in [("queue", dropped), ("volume", failed)] {
            copy(count, &self.lost.get_or_create_owned(&[("cause", cause)]));
        }
    }
}

/// Copies of [`JournalCounters`], updated on each scrape.
#[derive(Debug)]
pub(super) struct JournalMetrics {
    source: Arc<JournalCounters>,
    syncs: Counter,
    group_commits: Counter,
    bytes: Counter,
    read_bytes: Counter,
    failed_reads: Counter,
    rewritten_bytes: Counter,
    files_to_pack: Gauge,
}

fn copy(from: &AtomicU64, to: &Counter) {
    to.inner()
        .store(from.load(Ordering::Relaxed), Ordering::Relaxed);
}

/// Copies of [`OffsetCounters`], updated on each scrape.
#[derive(Debug)]
pub(super) struct OffsetMetrics {
    source: Arc<OffsetCounters>,
    writes: Counter,
    failed: Counter,
}

impl OffsetMetrics {
    pub(super) fn new(source: &Arc<OffsetCounters>, r: &mut Registry) -> Self {
        Self {
            source: Arc::clone(source),
            writes: counter(
                r,
                "offset_writes",
                "Successful writes of consumer group files",
                None,
            ),
            failed: counter(
                r,
                "offset_writes_failed",
                "Writes of consumer group files that failed or have an unknown outcome",
                None,
            ),
        }
    }

    pub(super) fn refresh(&self) {
        copy(&self.source.writes, &self.writes);
        copy(&self.source.failed_writes, &self.failed);
    }
}

impl JournalMetrics {
    pub(super) fn new(source: Option<&Arc<JournalCounters>>, r: &mut Registry) -> Option<Self> {
        let bytes = Some(Unit::Bytes);
        let read = "Bytes read from journal files for readers, including gaps between batches";
        let written = "Bytes written to the journal by group commits";
        let failed = "Failed reads of journal files";
        let rewritten = "Bytes written to pack, compact or merge journal files, or to free space";
        let to_pack = "Closed journal files that packing has yet to examine";
        Some(Self {
            source: Arc::clone(source?),
            syncs: counter(r, "journal_syncs", "Journal file fsyncs", None),
            group_commits: counter(r, "journal_commits", "Journal group commits", None),
            bytes: counter(r, "journal_written", written, bytes.clone()),
            read_bytes: counter(r, "journal_read", read, bytes.clone()),
            rewritten_bytes: counter(r, "journal_rewritten", rewritten, bytes),
            failed_reads: counter(r, "journal_reads_failed", failed, None),
            files_to_pack: gauge(r, "journal_files_to_pack", to_pack, None),
        })
    }

    pub(super) fn refresh(&self) {
        copy(&self.source.syncs, &self.syncs);
        copy(&self.source.rounds, &self.group_commits);
        copy(&self.source.bytes, &self.bytes);
        copy(&self.source.read_bytes, &self.read_bytes);
        copy(&self.source.failed_reads, &self.failed_reads);
        copy(&self.source.rewritten_bytes, &self.rewritten_bytes);
        let files = self.source.files_to_pack();
        self.files_to_pack.set(files.try_into().unwrap_or(i64::MAX));
    }
}
