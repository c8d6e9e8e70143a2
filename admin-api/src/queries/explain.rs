//! Explains why a partition's last stable offset is below its high watermark.
//!
//! A transaction is *hanging* if it is open on the partition, but its coordinator has neither a
//! transaction in progress nor a pending marker for that partition. The partition is read first,
//! then the coordinators. Before a transaction is reported as hanging, the partition is read again,
//! because the transaction may have ended in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::txn::{TxnEntry, TxnState};
use coordinator::volume::format::{Extra, TxnEntryFile, rfc3339};
use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};

use super::inherited;
use super::outcome::{Case, TIME_MAX, TOO_SLOW};
use super::proof::Batches;
use super::remedy::{Target, describe_blocking_txn, remedies};
use super::remote::Query;
use crate::app::App;
use crate::model::{
    LsoView, Next, OpenTxn, Remedy, SlotGapView, Source, Standing, TxnOutcome, age, client_of,
    next_step, reported_state,
};
use crate::problem::{NoPartition, Problem};
use crate::views::{OFFSETS_TOPIC, PartitionView, TxnViews};

/// Maximum open transactions examined per partition. The rest are only counted.
const OPEN_TXNS_MAX: usize = 1000;
/// Maximum rechecks of partitions that change while they are examined.
const RECHECKS_MAX: usize = 3;
/// Healthy transactions block consumers too, but for less than this.
pub(crate) const STALLED_MS: i64 = 5_000;

/// A transaction that is open on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenTxnState {
    pub(crate) pid: i64,
    pub(crate) first_offset: i64,
    epoch: i16,
    last_timestamp_ms: i64,
    pub(crate) last_append_ms: i64,
}

/// A snapshot of a partition's offsets and open transactions.
#[derive(Debug, Clone)]
pub(crate) struct PartitionSnapshot {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) view: PartitionView,
    /// Sorted by first offset.
    pub(crate) open_txns: Vec<OpenTxnState>,
    pub(crate) open_count: usize,
    /// Whether the topic is copied from another cluster. No coordinator of this cluster knows its
    /// transactions, yet they do not hang.
    is_mirror: bool,
}

impl PartitionSnapshot {
    pub(crate) fn read(
        views: &dyn TxnViews,
        topic: &str,
        partition: i32,
    ) -> Result<Self, NoPartition> {
        let (mut open_txns, mut open_count) = (Vec::new(), 0);
        let view = views.partition(topic, partition, &mut |producers| {
            open_count = producers.open_txns().count();
            let first = producers.open_txns().take(OPEN_TXNS_MAX);
            open_txns.extend(first.filter_map(|(first_offset, pid)| {
                let entry = producers.producer(pid)?;
                Some(OpenTxnState {
                    pid: pid.0,
                    first_offset,
                    epoch: entry.epoch.0,
                    last_timestamp_ms: entry.last_timestamp,
                    last_append_ms: entry.last_append_ms,
                })
            }));
        })?;
        Ok(Self {
            topic: topic.to_owned(),
            partition,
            view,
            open_txns,
            open_count,
            is_mirror: views.data().is_mirror(topic),
        })
    }

    /// Whether this snapshot has the transaction open.
    fn has_open(&self, txn: &OpenTxnState) -> bool {
        let same =
            |open: &OpenTxnState| (open.pid, open.first_offset) == (txn.pid, txn.first_offset);
        self.open_txns.iter().any(same)
    }
}

/// The transactional id of a producer, as its coordinator describes it.
#[derive(Serialize, Deserialize)]
struct TxnIdState {
    id: String,
    entry: Entry,
    /// What happens to the ID next if no operator intervenes.
    next: Next,
    /// The ID of the injected fault that delays its markers, if any.
    held: Option<u64>,
}

/// A [`TxnEntry`] that is sent between brokers in its on-disk format.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "TxnEntryFile", into = "TxnEntryFile")]
struct Entry(TxnEntry);

impl From<TxnEntryFile> for Entry {
    fn from(file: TxnEntryFile) -> Self {
        Self(file.into_entry(0).0)
    }
}

impl From<Entry> for TxnEntryFile {
    fn from(entry: Entry) -> Self {
        Self::of(&entry.0, &Extra::new())
    }
}

/// The coordinators' state for the producers of open transactions.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CoordinatorState {
    /// The transactional ID that owns each producer ID.
    owners: BTreeMap<i64, TxnIdState>,
    /// The slots (partitions of coordinator state) that could not be read.
    missing_slots: Vec<SlotGapView>,
    /// The partitions kept changing while they were examined.
    #[serde(skip)]
    is_unsure: bool,
}

impl CoordinatorState {
    /// Queries every coordinator of the cluster.
    async fn fetch(app: &App, snapshots: &[PartitionSnapshot]) -> Result<Self, Problem> {
        let open = snapshots.iter().flat_map(|snapshot| &snapshot.open_txns);
        Self::of_producers(app, open.map(|txn| txn.pid).collect()).await
    }

    /// Whether a transaction's records on a partition are offset commits of known groups.
    pub(crate) fn is_staging(&self, snapshot: &PartitionSnapshot, open: &OpenTxnState) -> bool {
        snapshot.topic == OFFSETS_TOPIC
            && self.status(snapshot, open) != Standing::Hanging
            && (self.owners.get(&open.pid)).is_some_and(|it| !it.entry.0.groups.is_empty())
    }

    pub(crate) fn transactional_id(&self, pid: i64) -> Option<String> {
        self.owners.get(&pid).map(|it| it.id.clone())
    }

    /// Replaces the `known` outcome of an ongoing transaction's older records with a worse one.
    pub(crate) async fn add_inherited(&self, app: &App, pid: i64, known: &mut Option<TxnOutcome>) {
        if let Some(owner) = self.owners.get(&pid) {
            let inherited = inherited::outcome(app, &owner.id, &owner.entry.0).await;
            let both = inherited.into_iter().chain(known.take());
            *known = both.max_by_key(TxnOutcome::urgency);
        }
    }

    pub(crate) async fn of_producers(app: &App, pids: BTreeSet<i64>) -> Result<Self, Problem> {
        if pids.is_empty() {
            return Ok(Self::default());
        }
        let (responses, _) = app.query_peers::<Self>(Query::Owners(pids.clone())).await;
        let mut coordinators = app.run_blocking(move |app| Self::local(app, &pids)).await?;
        for response in responses {
            // A slot stays missing only if no broker could read it.
            SlotGapView::merge(&mut coordinators.missing_slots, &response.missing_slots);
            for (pid, id_state) in response.owners {
                // Two brokers may report a slot that has just moved. The newer entry wins.
                let updated_ms = |id_state: &TxnIdState| id_state.entry.0.last_update_ms;
                if coordinators
                    .owners
                    .get(&pid)
                    .is_none_or(|other| updated_ms(other) < updated_ms(&id_state))
                {
                    coordinators.owners.insert(pid, id_state);
                }
            }
        }
        Ok(coordinators)
    }

    /// Searches the active transactional ids of this broker, then all if a producer is missing.
    pub(crate) fn local(app: &App, pids: &BTreeSet<i64>) -> Self {
        let (views, mut by_pid) = (&*app.gateway, BTreeMap::new());
        let record = |by_pid: &mut BTreeMap<_, _>, id: &Arc<str>, entry: &TxnEntry| {
            // `owed` lists the markers that other brokers have yet to confirm.
            let pending = entry.owed.iter().map(|pending| pending.producer_id.0);
            let previous_pid = entry.prev_pid.map(|pid| pid.0);
            // A match on the current producer ID wins over a previous ID or a pending marker.
            for pid in pending.chain(previous_pid).filter(|pid| pids.contains(pid)) {
                by_pid
                    .entry(pid)
                    .or_insert_with(|| (id.clone(), entry.clone()));
            }
            if pids.contains(&entry.pid.0) {
                by_pid.insert(entry.pid.0, (id.clone(), entry.clone()));
            }
        };
        let mut gaps = views.visit_active(&mut |id, entry| record(&mut by_pid, id, entry));
        if by_pid.len() < pids.len() {
            by_pid.clear();
            gaps = views.visit(&mut |id, entry| record(&mut by_pid, id, entry));
        }
        let holds = views.holds();
        let owners = by_pid.into_iter().map(|(pid, (id, entry))| {
            let marker_hold = holds.iter().find(|hold| hold.applies_to(Some(&id)));
            let id_state = TxnIdState {
                id: id.to_string(),
                next: next_step(views, &id, &entry, views.as_of_ms()),
                held: marker_hold.map(|hold| hold.number),
                entry: Entry(entry),
            };
            (pid, id_state)
        });
        Self {
            owners: owners.collect(),
            missing_slots: gaps.into_iter().map(Into::into).collect(),
            is_unsure: false,
        }
    }

    /// Queries the coordinators until their state is consistent with `snapshots`, which it may
    /// refresh.
    pub(crate) async fn fetch_consistent(
        app: &App,
        snapshots: &mut [PartitionSnapshot],
    ) -> Result<Self, Problem> {
        let mut coordinators = Self::fetch(app, snapshots).await?;
        for _ in 0..RECHECKS_MAX {
            if !coordinators.recheck(&*app.gateway, snapshots) {
                return Ok(coordinators);
            }
            coordinators = Self::fetch(app, snapshots).await?;
        }
        coordinators.is_unsure = true;
        Ok(coordinators)
    }

    /// The remedies for a transaction that is open on a partition.
    pub(crate) fn remedies(
        &self,
        views: &dyn TxnViews,
        snapshot: &PartitionSnapshot,
        txn: &OpenTxn,
    ) -> Vec<Remedy> {
        let target = Target {
            id: txn.transactional_id.as_deref(),
            producer_id: txn.producer_id,
            txn_seq: txn.txn_seq,
            outcome: txn.outcome.as_ref(),
            first_record: Some((&snapshot.topic, snapshot.partition, txn.first_offset)),
        };
        let hold_id = self.owners.get(&txn.producer_id).and_then(|it| it.held);
        remedies(txn.standing, &target, hold_id, views)
    }

    /// Classifies an open transaction by comparing it with its coordinator's state. The API calls
    /// this status `standing`.
    pub(crate) fn status(&self, snapshot: &PartitionSnapshot, open: &OpenTxnState) -> Standing {
        if snapshot.is_mirror {
            return Standing::Mirrored;
        }
        let Some(Entry(entry)) = self.owners.get(&open.pid).map(|id_state| &id_state.entry) else {
            let is_conclusive = self.missing_slots.is_empty() && !self.is_unsure;
            return if is_conclusive {
                Standing::Hanging
            } else {
                Standing::Unknown
            };
        };
        let has_partition = |partitions: &coordinator::machine::txn::TopicPartitions| {
            let numbers = partitions.get(snapshot.topic.as_str());
            numbers.is_some_and(|numbers| numbers.contains(&snapshot.partition))
        };
        let is_queued = entry.owed.iter().any(|pending| {
            let mut entries = pending.entries.values();
            pending.producer_id.0 == open.pid && entries.any(|txn| has_partition(&txn.partitions))
        });
        let is_participant = entry.pid.0 == open.pid && has_partition(&entry.partitions);
        match entry.state {
            _ if is_queued => Standing::Queued,
            TxnState::Ongoing if is_participant => Standing::Ongoing,
            TxnState::PrepareCommit | TxnState::PrepareAbort if is_participant => {
                Standing::Deciding
            }
            _ if self.is_unsure => Standing::Unknown,
            _ => Standing::Hanging,
        }
    }

    /// Rereads the partitions that seem to have a hanging transaction. Returns whether one of those
    /// transactions has ended, in which case the coordinators must be queried again.
    fn recheck(&self, views: &dyn TxnViews, snapshots: &mut [PartitionSnapshot]) -> bool {
        let mut changed = false;
        for snapshot in snapshots {
            let open = snapshot.open_txns.iter();
            let hanging: Vec<_> = open
                .filter(|txn| self.status(snapshot, txn) == Standing::Hanging)
                .copied()
                .collect();
            if hanging.is_empty() {
                continue;
            }
            // If the partition is now deleted or closed, keep its earlier snapshot.
            let Ok(current) = PartitionSnapshot::read(views, &snapshot.topic, snapshot.partition)
            else {
                continue;
            };
            if hanging.iter().any(|txn| !current.has_open(txn)) {
                *snapshot = current;
                changed = true;
            }
        }
        changed
    }

    pub(crate) fn open_txn(
        &self,
        snapshot: &PartitionSnapshot,
        open: &OpenTxnState,
        now_ms: i64,
    ) -> OpenTxn {
        let status = self.status(snapshot, open);
        let id_state = self.owners.get(&open.pid).filter(|_| !snapshot.is_mirror);
        let is_in_progress = matches!(
            status,
            Standing::Ongoing | Standing::Deciding | Standing::Queued
        );
        let next = match (id_state, status) {
            (Some(id_state), _) if is_in_progress => id_state.next.clone(),
            (_, Standing::Mirrored) => {
                Next::nothing("It ends when its marker is copied from the source cluster.")
            }
            (_, Standing::Unknown) => Next::nothing("The coordinator could not confirm its state."),
            _ => Next::nothing(
                "It will not end on its own: the coordinator has no record of it on this \
                 partition.",
            ),
        };
        let entry = id_state
            .map(|id_state| &id_state.entry.0)
            .filter(|_| is_in_progress);
        let start_ms = entry.and_then(|entry| entry.start_ms);
        OpenTxn {
            producer_id: open.pid,
            producer_epoch: open.epoch,
            first_offset: open.first_offset,
            last_timestamp_ms: open.last_timestamp_ms,
            standing: status,
            transactional_id: id_state.map(|id_state| id_state.id.clone()),
            txn_seq: entry.map(|entry| entry.txn_seq),
            state: id_state.map(|id_state| reported_state(&id_state.entry.0).name().into()),
            start_ms,
            start: start_ms.map(rfc3339),
            age_ms: start_ms.map(|start| age(start, now_ms)),
            timeout_ms: entry.map(|entry| entry.timeout_ms),
            client: entry.and_then(|entry| entry.client.as_ref()).map(client_of),
            next,
            outcome: None,
        }
    }

    /// Whether the open batches hang, or are older than the transaction that will decide them.
    pub(crate) fn lacks_marker(&self, snapshot: &PartitionSnapshot, open: &OpenTxnState) -> bool {
        match self.status(snapshot, open) {
            Standing::Ongoing => self.owners[&open.pid].entry.0.epoch.0 > open.epoch,
            status => status == Standing::Hanging,
        }
    }

    /// The outcomes of the transactions that lack a marker, by producer.
    async fn outcomes(&self, app: &App, snapshot: &PartitionSnapshot) -> BTreeMap<i64, TxnOutcome> {
        let (mut outcomes, deadline) = (BTreeMap::new(), app.gateway.sleep(TIME_MAX).shared());
        for open in &snapshot.open_txns {
            let owner = self.owners.get(&open.pid).map(|it| (&*it.id, &it.entry.0));
            if !self.lacks_marker(snapshot, open) {
                continue;
            }
            let batches = Batches {
                partition: (&snapshot.topic, snapshot.partition),
                pid: open.pid,
                epoch: open.epoch,
                last_write_ms: open.last_append_ms,
            };
            let case = Case {
                app,
                log_start: snapshot.view.log_start,
                first_offset: open.first_offset,
                batches,
                owner,
            };
            let outcome = match select(deadline.clone(), Box::pin(case.outcome())).await {
                Either::Left(_) => TxnOutcome::unread(TOO_SLOW),
                Either::Right((outcome, _)) => outcome,
            };
            outcomes.insert(open.pid, outcome);
        }
        outcomes
    }

    pub(crate) async fn lso_view(&self, app: &App, snapshot: &PartitionSnapshot) -> LsoView {
        let (views, mut outcomes) = (&*app.gateway, self.outcomes(app, snapshot).await);
        let source = Source::owner(views);
        let view = &snapshot.view;
        let open = snapshot.open_txns.iter();
        let open_transactions: Vec<_> = open
            .map(|txn| OpenTxn {
                outcome: outcomes.remove(&txn.pid),
                ..self.open_txn(snapshot, txn, source.as_of_ms)
            })
            .collect();
        let holder = open_transactions.first().cloned();
        let holder = holder.filter(|_| view.last_stable < view.high_watermark);
        let held_back = view.high_watermark.saturating_sub(view.last_stable);
        let summary = match &holder {
            None if held_back > 0 => "The transaction that held it back has just ended.".to_owned(),
            None if snapshot.open_count > 0 => {
                "An open transaction, whose records were deleted, will hold back the next record."
                    .to_owned()
            }
            None => format!(
                "Nothing is held back. The last stable offset equals the high watermark ({}).",
                view.last_stable
            ),
            Some(holder) => describe_blocking_txn(holder, held_back),
        };
        let remedies = holder
            .as_ref()
            .map_or_else(Vec::new, |it| self.remedies(views, snapshot, it));
        LsoView {
            topic: snapshot.topic.clone(),
            topic_id: view.topic_id.clone(),
            partition: snapshot.partition,
            leader: Some(views.leader_of(&snapshot.topic, snapshot.partition)),
            leader_epoch: view.leader_epoch,
            log_start_offset: view.log_start,
            last_stable_offset: view.last_stable,
            high_watermark: view.high_watermark,
            held_back,
            summary,
            holder,
            remedies,
            open_count: snapshot.open_count,
            open_transactions,
            missing_slots: self.missing_slots.clone(),
            source,
        }
    }
}

/// Explains the last stable offset of a partition that this broker leads.
pub(crate) async fn explain(app: &App, topic: String, partition: i32) -> Result<LsoView, Problem> {
    let read_snapshot = move |app: &App| PartitionSnapshot::read(&*app.gateway, &topic, partition);
    let mut snapshots = [app.run_blocking(read_snapshot).await??];
    let coordinators = CoordinatorState::fetch_consistent(app, &mut snapshots).await?;
    let mut view = coordinators.lso_view(app, &snapshots[0]).await;
    let is_stalled = |it: &&mut OpenTxn| {
        it.standing == Standing::Ongoing && it.age_ms >= Some(STALLED_MS) && it.outcome.is_none()
    };
    if let Some(holder) = view.holder.as_mut().filter(is_stalled) {
        coordinators
            .add_inherited(app, holder.producer_id, &mut holder.outcome)
            .await;
        view.remedies = coordinators.remedies(&*app.gateway, &snapshots[0], holder);
    }
    Ok(view)
}
