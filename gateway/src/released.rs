//! The former names of public methods, so that code written for an earlier release still compiles.
//! Each forwards to the current method. Do not call them in new code.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::producer::ProducerStates;
use coordinator::machine::txn::TxnError;
use coordinator::service::txns::{PendingMarkerReport, TxnPorts};
use store_adapter::batch::{Batch, BatchHeader};
use store_adapter::ids::{LeaderEpoch, LogId, ProducerId};
use store_adapter::store::{Retained, StoreError, StoredBatch};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::app::boot::BootError;
use crate::broker::fetch_session::{FetchKey, FetchSessions, ResponseSummary};
use crate::broker::txns::hold::Holds;
use crate::broker::{Broker, Coordinators, StorageHealth};
use crate::config::{CompactionRules, Config, ConfigError, Setting, Settings, TopicRules};
use crate::metrics::{CompactionMetrics, Metrics, ProduceCheckCounters, StoreFailures};
use crate::net::connection::Activity;
use crate::net::frame::{FrameReader, ReadProgress};
use crate::net::order::Pipeline;
use crate::partition::validate::{SingleBatch, ValidateError, ValidatedBatch};
use crate::partition::{
    AbortedIndex, AppendError, AppendTicket, CleanerFilter, Guard, Isolation, ListedOffset,
    NewestOffsets, Partition, PartitionDeps, Planner, ReadError, Recovery, Scan, TrimError,
    TxnStart, VisibleOffsets,
};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::{ApiRequest, ApiResponse, RequestContext, Staged};
use crate::protocol::request_budget::{ByteBudget, PoolSet};
use crate::protocol::response_budget::{Reservation, ResponseBudget, ResponseReservation};

#[doc(hidden)]
impl AbortedIndex {
    pub fn has(&self, header: &BatchHeader) -> bool {
        self.contains(header)
    }
}

#[doc(hidden)]
impl Activity {
    pub fn ending(&self) -> CancellationToken {
        self.close_token()
    }
}

#[doc(hidden)]
impl ApiResponse {
    pub fn take_room(&mut self) -> ResponseReservation {
        self.take_reservation()
    }
}

#[doc(hidden)]
impl AppendError {
    pub fn is_of_storage(&self) -> bool {
        self.is_storage_error()
    }

    pub fn may_pass(&self) -> bool {
        self.is_transient()
    }
}

#[doc(hidden)]
impl BootError {
    pub fn no_space(&self) -> Option<&str> {
        self.disk_full_path()
    }
}

#[doc(hidden)]
impl Broker {
    pub async fn call(
        self: &Arc<Self>,
        context: &RequestContext,
        request: ApiRequest,
    ) -> Staged<ApiResponse> {
        let staged = self.call_any(context, request.into()).await;
        staged.map(|it| match it.into_released() {
            Some(response) => response,
            None => unreachable!("a response has the API of its request"),
        })
    }

    pub async fn relinquish(&self) {
        self.close().await;
    }

    pub fn answers(&self) -> &ResponseBudget {
        self.response_budget()
    }

    pub fn produce_classified(&self) -> &Arc<ProduceCheckCounters> {
        self.produce_checks()
    }

    pub fn store_refusals(&self) -> &Arc<StoreFailures> {
        self.store_failures()
    }

    pub fn condition(&self) -> StorageHealth {
        self.storage_health()
    }
}

#[doc(hidden)]
impl ByteBudget {
    pub fn taken(&self) -> usize {
        self.reserved_bytes()
    }
}

#[doc(hidden)]
impl CleanerFilter {
    pub fn known_bytes(&self) -> usize {
        self.producer_state_bytes()
    }

    pub fn judge(&self, batch: &Bytes) -> Retained {
        self.apply(batch)
    }
}

#[doc(hidden)]
impl CompactionMetrics {
    pub fn looked(&self, duration: Duration, uncleanable: i64) {
        self.record_pass(duration, uncleanable);
    }
}

#[doc(hidden)]
impl CompactionRules {
    pub fn allow(&self, other: &Self) -> bool {
        self.allow_removals_of(other)
    }
}

#[doc(hidden)]
impl Config {
    pub fn wrong_listeners(settings: &Settings) -> Vec<ConfigError> {
        Self::listener_errors(settings)
    }
}

#[doc(hidden)]
impl Coordinators {
    pub async fn undecided(
        &self,
        producers: &BTreeSet<ProducerId>,
    ) -> Result<PendingMarkerReport, TxnError> {
        self.pending_markers(producers).await
    }
}

#[doc(hidden)]
impl FetchSessions {
    pub fn answer(&mut self, session_id: i32, key: &FetchKey, summary: ResponseSummary) -> bool {
        self.record_response(session_id, key, summary)
    }
}

#[doc(hidden)]
impl FrameReader {
    pub async fn begun(&mut self, can_start: bool) -> io::Result<bool> {
        self.wait_for_frame(can_start).await
    }

    pub fn stand(&mut self) {
        self.pause();
    }

    pub fn go_on(&mut self) {
        self.resume();
    }
}

#[doc(hidden)]
impl Guard {
    pub fn approved_for(&mut self, txn_seq: u64) {
        self.approve(txn_seq);
    }
}

#[doc(hidden)]
impl Holds {
    pub fn around(self: &Arc<Self>, ports: TxnPorts) -> TxnPorts {
        self.wrap(ports)
    }
}

#[doc(hidden)]
impl Metrics {
    pub fn count_errors(&self, response: &ApiResponse) {
        self.count_any_errors(&response.clone().into());
    }
}

#[doc(hidden)]
impl NewestOffsets {
    pub fn note(&mut self, key: &[u8], offset: i64) {
        self.insert(key, offset);
    }
}

#[doc(hidden)]
impl Partition {
    pub fn append_opening(
        self: &Arc<Self>,
        batch: &Batch,
        txn_start: TxnStart<'_>,
        permit: RequestMemory,
    ) -> AppendTicket {
        self.append_in_txn(batch, txn_start, permit)
    }

    pub fn refuse_first(&self, header: &BatchHeader) {
        self.record_rejection(header);
    }

    pub fn look<R>(&self, read: impl FnOnce(&ProducerStates) -> R) -> (VisibleOffsets, R) {
        self.with_producers(read)
    }

    pub fn unavailable(&self) -> Option<AppendError> {
        self.storage_error()
    }

    pub fn missing(&self) -> i64 {
        self.lost_offsets()
    }

    pub fn elsewhere(&self) -> Option<AppendError> {
        self.not_leader_error()
    }

    pub async fn judge_batch(
        &self,
        batch: &SingleBatch,
        rules: &TopicRules,
        now_ms: i64,
        budget: &mut usize,
    ) -> Result<ValidatedBatch, ValidateError> {
        self.validate_batch(batch, rules, now_ms, budget).await
    }

    pub fn unopened(
        id: LogId,
        topic: Arc<str>,
        epoch: LeaderEpoch,
        expiration_ms: i64,
        deps: PartitionDeps,
    ) -> Arc<Self> {
        Self::new_closed(id, topic, epoch, expiration_ms, deps)
    }

    pub fn not_opened(&self, error: &StoreError) {
        self.record_open_failure(error);
    }

    pub async fn at_time(
        &self,
        timestamp_ms: i64,
        isolation: Isolation,
    ) -> Result<ListedOffset, ReadError> {
        self.offset_for_timestamp(timestamp_ms, isolation).await
    }

    pub async fn cut_bytes(&self) -> Result<u64, TrimError> {
        self.uncounted_bytes().await
    }

    pub fn unsaved(&self) -> u64 {
        self.unsaved_bytes()
    }

    pub async fn relinquish(&self) {
        self.snapshot_if_changed().await;
    }
}

#[doc(hidden)]
impl Pipeline {
    pub fn is_free(&self) -> bool {
        self.can_overlap()
    }

    pub async fn free(&mut self) -> bool {
        self.wait_can_overlap().await
    }

    pub fn is_settled(&self) -> bool {
        self.is_idle()
    }

    pub async fn settled(&mut self) -> bool {
        self.wait_idle().await
    }
}

#[doc(hidden)]
impl Planner {
    pub fn begins(&mut self, timestamp: i64) {
        self.set_first_dirty_timestamp(timestamp);
    }

    pub fn opens(&mut self, timestamp: i64) {
        self.set_first_active_timestamp(timestamp);
    }

    pub fn is_idle(&self) -> bool {
        self.has_nothing_to_clean()
    }
}

#[doc(hidden)]
impl PoolSet {
    pub fn meets(self, others: Self) -> bool {
        self.intersects(others)
    }
}

#[doc(hidden)]
impl ReadProgress {
    pub fn came_ms(&self) -> u64 {
        self.last_received_ms()
    }
}

#[doc(hidden)]
impl Recovery {
    pub fn next(&self) -> Option<i64> {
        self.next_offset()
    }
}

#[doc(hidden)]
impl Reservation {
    pub fn fit(&mut self, bytes: usize) -> bool {
        self.try_resize(bytes)
    }
}

#[doc(hidden)]
impl ResponseBudget {
    pub fn taken(&self) -> usize {
        self.reserved_bytes()
    }

    pub fn take_beside(&self, wanted: usize, min: usize, overhead: usize) -> Option<Reservation> {
        self.take_with_overhead(wanted, min, overhead)
    }

    pub async fn room(&self, bytes: usize) -> Reservation {
        self.reserve(bytes).await
    }

    pub async fn released(&self, releases: &mut watch::Receiver<()>) {
        self.wait_for_release(releases).await;
    }
}

#[doc(hidden)]
impl Scan {
    pub fn take(&mut self, batch: &StoredBatch) -> bool {
        self.add_batch(batch)
    }
}

#[doc(hidden)]
impl Settings {
    pub fn of_listeners(&self) -> impl Iterator<Item = (&str, Setting)> {
        self.listener_settings()
    }

    pub fn wrong(&self) -> impl Iterator<Item = ConfigError> {
        self.errors()
    }

    pub fn is(&self, name: &str) -> bool {
        self.is_true(name)
    }

    pub fn refuse(&self, name: &str, allowed: impl Into<String>) -> ConfigError {
        self.invalid_value(name, allowed)
    }
}

#[doc(hidden)]
impl TopicRules {
    pub fn look_inside(&self) -> bool {
        self.must_decompress()
    }
}
