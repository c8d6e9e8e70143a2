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
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::model::{
    LsoView, Next, OpenTxn, Remedy, SlotGapView, Source, age, client_of, next, shown_state,
};
use crate::peers::Query;
use crate::remedy::{Target, remedies, sentence};
use crate::views::{NoPartition, PartitionView, TxnViews};
use crate::{App, Problem};

/// Maximum open transactions examined per partition. The rest are only counted.
const OPEN_MAX: usize = 1000;
/// Maximum rechecks of partitions that change while they are examined.
const LOOKS_MAX: usize = 3;

/// The characters to percent-encode in a path segment: all but the unreserved ones.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Percent-encodes `text` as a URL path segment.
pub(crate) fn segment(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).collect()
}

/// A transaction that is open on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) pid: i64,
    pub(crate) first_offset: i64,
    epoch: i16,
    last_timestamp_ms: i64,
    pub(crate) last_append_ms: i64,
}

/// A snapshot of a partition's offsets and open transactions.
#[derive(Debug, Clone)]
pub(crate) struct Looked {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) view: PartitionView,
    /// Sorted by first offset.
    pub(crate) open: Vec<Open>,
    pub(crate) count: usize,
    /// No coordinator here knows the transactions of a mirror topic, and they do not hang.
    is_mirror: bool,
}

impl Looked {
    pub(crate) fn at(
        views: &dyn TxnViews,
        topic: &str,
        partition: i32,
    ) -> Result<Self, NoPartition> {
        let (mut open, mut count) = (Vec::new(), 0);
        let view = views.partition(topic, partition, &mut |producers| {
            count = producers.open_txns().count();
            let first = producers.open_txns().take(OPEN_MAX);
            open.extend(first.filter_map(|(first_offset, pid)| {
                let entry = producers.producer(pid)?;
                Some(Open {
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
            open,
            count,
            is_mirror: views.data().is_mirror(topic),
        })
    }

    /// Whether this snapshot has the transaction open.
    fn has(&self, one: &Open) -> bool {
        let same = |open: &Open| (open.pid, open.first_offset) == (one.pid, one.first_offset);
        self.open.iter().any(same)
    }
}

/// The transactional id of a producer, as its coordinator describes it.
#[derive(Serialize, Deserialize)]
struct Owner {
    id: String,
    entry: Entry,
    next: Next,
    /// The fault that holds its markers.
    held: Option<u64>,
}

/// Serialized in the format of slot files.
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
pub(crate) struct Known {
    owners: BTreeMap<i64, Owner>,
    missing_slots: Vec<SlotGapView>,
    /// The partitions kept changing while they were examined.
    #[serde(skip)]
    is_unsure: bool,
}

impl Known {
    /// Queries every coordinator of the cluster.
    async fn of(app: &App, looks: &[Looked]) -> Result<Self, Problem> {
        let open = looks.iter().flat_map(|look| &look.open);
        let wanted: BTreeSet<i64> = open.map(|one| one.pid).collect();
        if wanted.is_empty() {
            return Ok(Self::default());
        }
        let (parts, _) = app.ask_others::<Self>(Query::Owners(wanted.clone())).await;
        let mut known = app.beside(move |app| Self::own(app, &wanted)).await?;
        for part in parts {
            SlotGapView::merge(&mut known.missing_slots, &part.missing_slots);
            for (pid, owner) in part.owners {
                // A slot that has just moved may be reported twice.
                let age = |owner: &Owner| owner.entry.0.last_update_ms;
                if known
                    .owners
                    .get(&pid)
                    .is_none_or(|other| age(other) < age(&owner))
                {
                    known.owners.insert(pid, owner);
                }
            }
        }
        Ok(known)
    }

    /// Searches the active transactional ids of this broker, then all if a producer is missing.
    pub(crate) fn own(app: &App, wanted: &BTreeSet<i64>) -> Self {
        let (views, mut found) = (&*app.txns, BTreeMap::new());
        let note = |found: &mut BTreeMap<_, _>, id: &Arc<str>, entry: &TxnEntry| {
            let owed = entry.owed.iter().map(|owed| owed.producer_id.0);
            let before = entry.prev_pid.map(|pid| pid.0);
            // A match on the current producer ID wins over a previous ID or a pending marker.
            for pid in owed.chain(before).filter(|pid| wanted.contains(pid)) {
                found
                    .entry(pid)
                    .or_insert_with(|| (id.clone(), entry.clone()));
            }
            if wanted.contains(&entry.pid.0) {
                found.insert(entry.pid.0, (id.clone(), entry.clone()));
            }
        };
        let mut gaps = views.visit_active(&mut |id, entry| note(&mut found, id, entry));
        if found.len() < wanted.len() {
            found.clear();
            gaps = views.visit(&mut |id, entry| note(&mut found, id, entry));
        }
        let holds = views.holds();
        let owners = found.into_iter().map(|(pid, (id, entry))| {
            let held = holds.iter().find(|hold| hold.holds(Some(&id)));
            let owner = Owner {
                id: id.to_string(),
                next: next(views, &id, &entry, views.now_ms()),
                held: held.map(|hold| hold.number),
                entry: Entry(entry),
            };
            (pid, owner)
        });
        Self {
            owners: owners.collect(),
            missing_slots: gaps.into_iter().map(Into::into).collect(),
            is_unsure: false,
        }
    }

    /// Queries the coordinators until their state is consistent with `looks`, which it may refresh.
    pub(crate) async fn settled(app: &App, looks: &mut [Looked]) -> Result<Self, Problem> {
        let mut known = Self::of(app, looks).await?;
        for _ in 0..LOOKS_MAX {
            if !known.look_again(&*app.txns, looks) {
                return Ok(known);
            }
            known = Self::of(app, looks).await?;
        }
        known.is_unsure = true;
        Ok(known)
    }

    /// The remedies for a transaction that is open on a partition.
    pub(crate) fn remedies(
        &self,
        views: &dyn TxnViews,
        look: &Looked,
        txn: &OpenTxn,
    ) -> Vec<Remedy> {
        let target = Target {
            id: txn.transactional_id.as_deref(),
            producer_id: txn.producer_id,
            txn_seq: txn.txn_seq,
            at: Some((&look.topic, look.partition, txn.first_offset)),
        };
        let held = self.owners.get(&txn.producer_id).and_then(|it| it.held);
        remedies(&txn.standing, &target, held, &views.kafka_address())
    }

    /// Classifies an open transaction by comparing it with its coordinator's state.
    pub(crate) fn standing(&self, look: &Looked, open: &Open) -> &'static str {
        if look.is_mirror {
            return "mirrored";
        }
        let Some(Entry(entry)) = self.owners.get(&open.pid).map(|owner| &owner.entry) else {
            let is_sure = self.missing_slots.is_empty() && !self.is_unsure;
            return if is_sure { "hanging" } else { "unknown" };
        };
        let has = |partitions: &coordinator::machine::txn::TopicPartitions| {
            let numbers = partitions.get(look.topic.as_str());
            numbers.is_some_and(|numbers| numbers.contains(&look.partition))
        };
        let owes = entry.owed.iter().any(|owed| {
            let mut entries = owed.entries.values();
            owed.producer_id.0 == open.pid && entries.any(|one| has(&one.partitions))
        });
        let takes_part = entry.pid.0 == open.pid && has(&entry.partitions);
        match entry.state {
            _ if owes => "queued",
            TxnState::Ongoing if takes_part => "ongoing",
            TxnState::PrepareCommit | TxnState::PrepareAbort if takes_part => "deciding",
            _ if self.is_unsure => "unknown",
            _ => "hanging",
        }
    }

    /// Rereads the partitions that seem to have a hanging transaction. Returns whether one of those
    /// transactions has ended, in which case the coordinators must be queried again.
    fn look_again(&self, views: &dyn TxnViews, looks: &mut [Looked]) -> bool {
        let mut moved = false;
        for look in looks {
            let open = look.open.iter();
            let hanging: Vec<_> = open
                .filter(|one| self.standing(look, one) == "hanging")
                .copied()
                .collect();
            if hanging.is_empty() {
                continue;
            }
            // If the partition is now deleted or closed, keep its earlier snapshot.
            let Ok(now) = Looked::at(views, &look.topic, look.partition) else {
                continue;
            };
            if hanging.iter().any(|one| !now.has(one)) {
                *look = now;
                moved = true;
            }
        }
        moved
    }

    pub(crate) fn open_txn(&self, look: &Looked, open: &Open, now_ms: i64) -> OpenTxn {
        let standing = self.standing(look, open);
        let owner = self.owners.get(&open.pid).filter(|_| !look.is_mirror);
        let live = matches!(standing, "ongoing" | "deciding" | "queued");
        let next = match (owner, standing) {
            (Some(owner), _) if live => owner.next.clone(),
            (_, "mirrored") => {
                Next::nothing("It ends when its marker is copied from the source cluster.")
            }
            (_, "unknown") => Next::nothing("The coordinator could not confirm its state."),
            _ => Next::nothing(
                "It will not end on its own: the coordinator has no record of it on this \
                 partition.",
            ),
        };
        let entry = owner.map(|owner| &owner.entry.0).filter(|_| live);
        let start_ms = entry.and_then(|entry| entry.start_ms);
        OpenTxn {
            producer_id: open.pid,
            producer_epoch: open.epoch,
            first_offset: open.first_offset,
            last_timestamp_ms: open.last_timestamp_ms,
            standing: standing.into(),
            transactional_id: owner.map(|owner| owner.id.clone()),
            txn_seq: entry.map(|entry| entry.txn_seq),
            state: owner.map(|owner| shown_state(&owner.entry.0).name().into()),
            start_ms,
            start: start_ms.map(rfc3339),
            age_ms: start_ms.map(|start| age(start, now_ms)),
            timeout_ms: entry.map(|entry| entry.timeout_ms),
            client: entry.and_then(|entry| entry.client.as_ref()).map(client_of),
            next,
        }
    }

    fn explained(&self, views: &dyn TxnViews, look: &Looked) -> LsoView {
        let source = Source::owner(views);
        let view = &look.view;
        let open = look.open.iter();
        let open_transactions: Vec<_> = open
            .map(|one| self.open_txn(look, one, source.as_of_ms))
            .collect();
        let holder = open_transactions.first().cloned();
        let holder = holder.filter(|_| view.last_stable < view.high_watermark);
        let held_back = view.high_watermark.saturating_sub(view.last_stable);
        let summary = match &holder {
            None => format!(
                "Nothing is held back. The last stable offset equals the high watermark ({}).",
                view.last_stable
            ),
            Some(holder) => sentence(holder, held_back),
        };
        let remedies = holder
            .as_ref()
            .map_or_else(Vec::new, |it| self.remedies(views, look, it));
        LsoView {
            topic: look.topic.clone(),
            topic_id: view.topic_id.clone(),
            partition: look.partition,
            leader_epoch: view.leader_epoch,
            log_start_offset: view.log_start,
            last_stable_offset: view.last_stable,
            high_watermark: view.high_watermark,
            held_back,
            summary,
            holder,
            remedies,
            open_count: look.count,
            open_transactions,
            missing_slots: self.missing_slots.clone(),
            source,
        }
    }
}

/// Explains the last stable offset of a partition that this broker leads.
pub(crate) async fn explain(app: &App, topic: String, partition: i32) -> Result<LsoView, Problem> {
    let look = move |app: &App| Looked::at(&*app.txns, &topic, partition);
    let mut looks = [app.beside(look).await??];
    let known = Known::settled(app, &mut looks).await?;
    let explained = move |app: &App| known.explained(&*app.txns, &looks[0]);
    app.beside(explained).await
}
