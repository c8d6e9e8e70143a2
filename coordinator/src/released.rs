//! The former names of public methods, so that code written for an earlier release still compiles.
//! Each forwards to the current method. Do not call them in new code.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use store_adapter::ids::{BrokerId, LeaderEpoch, LogId, OwnerEpoch, ProducerEpoch, ProducerId};
use store_adapter::runtime::BoxFuture;
use uuid::Uuid;

use crate::machine::group::Now;
use crate::machine::group::classic::{ClassicGroup, Effects};
use crate::machine::group::consumer::{Member, Partition, ResolvedRegex};
use crate::machine::group::error::GroupError;
use crate::machine::group::offsets::{
    Change, Image, LastDecision, Membership, OffsetBook, OffsetTable, PrepareError,
};
use crate::machine::producer::{BatchMeta, MarkerInfo, MarkerVerdict, ProducerStates};
use crate::machine::txn::{
    Dispatch, PendingDecision, PendingWork, TopicPartitions, TxnEntry, TxnError,
};
use crate::service::cluster::{ClusterNode, CorruptFile, Levels, NodeError, TopicIndex};
use crate::service::groups::cell::CellState;
use crate::service::groups::{Groups, Offsets, PendingWrite};
use crate::service::marker_queue::{
    ListedFile, MarkerQueues, QueueEntryStatus, QueueFileError, QueueName, ReceivedEntry,
};

use crate::service::txns::{PendingMarkerReport, PendingQueueFile, Txns};
use crate::volume::format::MarkerQueueFile;

#[doc(hidden)]
impl CellState {
    pub fn parked(&self) -> usize {
        self.pending_count()
    }
}

#[doc(hidden)]
impl ClassicGroup {
    pub fn die(&mut self, error: GroupError, now: Now) -> Effects {
        self.mark_dead(error, now)
    }
}

#[doc(hidden)]
impl ClusterNode {
    pub fn refused(&self) -> Option<String> {
        self.write_failure()
    }

    pub fn leads(&self, log: LogId) -> Option<LeaderEpoch> {
        self.leader_epoch(log)
    }

    pub fn damage(&self) -> Vec<CorruptFile> {
        self.corrupt_files()
    }

    pub async fn report_damage(&self, path: &str, reason: &str) {
        self.report_corruption(path, reason).await;
    }

    pub async fn finalize(&self, levels: Levels) -> Result<(), NodeError> {
        self.finalize_features(levels).await
    }
}

#[doc(hidden)]
impl Dispatch {
    pub fn owed(&self, entries: BTreeMap<BrokerId, PendingWork>) -> PendingDecision {
        self.pending_decision(entries)
    }
}

#[doc(hidden)]
impl Groups {
    pub fn resolve(&self, regex: Arc<str>, matches: impl Fn(&str) -> bool) -> ResolvedRegex {
        self.resolve_regex(regex, matches)
    }

    pub fn emptied(&self, group: &str) -> Option<PendingWrite> {
        self.pending_leave_write(group)
    }

    pub fn forget(&self, group: &str) -> bool {
        self.unload_if_idle(group)
    }
}

#[doc(hidden)]
impl MarkerQueueFile {
    pub fn asked(&self) -> PendingWork {
        self.pending_work()
    }

    pub fn asking(&self, work: &PendingWork) -> Self {
        self.with_work(work)
    }
}

#[doc(hidden)]
impl MarkerQueues {
    pub async fn received(&self) -> Result<Vec<ReceivedEntry>, QueueFileError> {
        self.received_entries().await
    }

    pub async fn done(&self, entry: &ReceivedEntry) -> Result<(), QueueFileError> {
        self.acknowledge(entry).await
    }

    pub async fn look(
        &self,
        name: QueueName,
        txn_seq: u64,
        wanted: MarkerQueueFile,
    ) -> Result<QueueEntryStatus, QueueFileError> {
        self.entry_status(name, txn_seq, wanted).await
    }

    pub async fn all(&self) -> Result<Vec<ListedFile>, QueueFileError> {
        self.list_all().await
    }

    pub async fn settle(
        &self,
        txns: &Txns,
        id: &str,
        this_broker: BrokerId,
        is_deleted: impl Fn(Uuid) -> bool,
    ) {
        self.reconcile(txns, id, this_broker, is_deleted).await;
    }

    pub async fn sweep(&self, txns: &Txns) -> Result<(), QueueFileError> {
        self.remove_obsolete(txns).await
    }
}

#[doc(hidden)]
impl Member {
    pub fn holds(&self) -> impl Iterator<Item = Partition> {
        self.owned_partitions()
    }
}

#[doc(hidden)]
impl OffsetBook {
    pub fn ahead(&self) -> &OffsetTable {
        self.working()
    }

    pub fn is_settled(&self) -> bool {
        self.is_in_sync()
    }

    pub fn is_concluded(&self, change: Change) -> bool {
        self.is_completed(change)
    }

    pub fn unchanged(&self) -> Result<Change, PrepareError> {
        self.last_change()
    }

    pub fn begin(&mut self, membership: &Membership) -> Option<Change> {
        self.record_existence(membership)
    }

    pub fn note_membership(&mut self, membership: &Membership) -> Option<Change> {
        self.record_membership(membership)
    }

    pub fn written(&mut self, image: &Image) {
        self.on_write_succeeded(image);
    }

    pub fn not_written(&mut self) -> Change {
        self.on_write_failed()
    }

    pub fn maybe_written(&mut self) -> Change {
        self.on_write_uncertain()
    }

    pub fn reloaded(&mut self, table: OffsetTable) {
        self.on_read(table);
    }

    pub fn remembers(&self) -> bool {
        self.has_decisions()
    }
}

#[doc(hidden)]
impl OffsetTable {
    pub fn applied(&self) -> &BTreeMap<ProducerId, LastDecision> {
        self.last_decisions()
    }

    pub fn is_nothing(&self) -> bool {
        self.is_group_absent()
    }
}

#[doc(hidden)]
impl Offsets {
    pub fn held_slot(&self, group: &str) -> Option<(u32, OwnerEpoch)> {
        self.owned_slot(group)
    }
}

#[doc(hidden)]
impl ProducerStates {
    pub fn remember_refusals(&mut self, before: &mut Self) {
        self.inherit_rejections(before);
    }

    pub fn judge_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        marker: &MarkerInfo,
        now_ms: i64,
    ) -> MarkerVerdict {
        self.validate_marker(id, epoch, marker, now_ms)
    }

    pub fn refuse(&mut self, batch: &BatchMeta) {
        self.record_rejection(batch);
    }

    pub fn redirect(&mut self, batch: &BatchMeta) {
        self.record_unwritten(batch);
    }

    pub fn follows_redirected(&self, batch: &BatchMeta) -> bool {
        self.follows_unwritten(batch)
    }
}

#[doc(hidden)]
impl TopicIndex {
    pub fn is_damaged(&self, name: &str) -> bool {
        self.is_corrupt(name)
    }

    pub fn damaged(&self) -> impl Iterator<Item = &str> {
        self.corrupt_names()
    }
}

#[doc(hidden)]
impl TxnEntry {
    pub fn owes(&self) -> bool {
        self.has_pending_work()
    }

    pub fn is_gated(&self) -> bool {
        self.awaits_markers()
    }
}

#[doc(hidden)]
impl Txns {
    pub fn overdue(&self, now_ms: i64) -> Vec<Arc<str>> {
        self.timed_out_ids(now_ms)
    }

    pub fn unfinished(&self) -> Vec<Arc<str>> {
        self.prepared_ids()
    }

    pub fn owed(&self) -> Vec<Arc<str>> {
        self.ids_with_pending_markers()
    }

    pub fn expired(&self, now_ms: i64) -> Vec<Arc<str>> {
        self.expired_ids(now_ms)
    }

    pub async fn reap(&self, id: &str) -> Result<bool, TxnError> {
        self.abort_if_timed_out(id).await
    }

    pub fn owed_entries(&self, id: &str) -> Result<Vec<PendingQueueFile>, TxnError> {
        self.pending_entries(id)
    }

    pub async fn is_void(&self, name: QueueName, file: &MarkerQueueFile) -> bool {
        self.is_obsolete(name, file).await
    }

    pub async fn flushed(&self, timeout: Duration) {
        self.flush_and_wait(timeout).await;
    }

    pub fn reread(&self) -> BoxFuture<'static, ()> {
        self.wait_for_reload()
    }

    pub fn why_stuck(&self, id: &str) -> Option<Arc<str>> {
        self.finish_error(id)
    }

    pub async fn undecided(
        &self,
        wanted: &BTreeSet<ProducerId>,
    ) -> Result<PendingMarkerReport, TxnError> {
        self.pending_markers(wanted).await
    }

    pub fn undecided_of(
        &self,
        ids: &[Arc<str>],
        wanted: &BTreeSet<ProducerId>,
    ) -> Result<BTreeMap<ProducerId, TopicPartitions>, TxnError> {
        self.pending_markers_of(ids, wanted)
    }
}
