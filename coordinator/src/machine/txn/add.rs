//! AddPartitionsToTxn, AddOffsetsToTxn, and verifying that a partition or group was added
//! (KIP-890). Each function returns a `Decision` for the caller to carry out. A `Session` is the
//! request's producer ID and epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{
    AfterPersist, Cause, Client, Ctx, Decision, PREVIOUS_TXN_WAIT_MS, RequestedPartition, Session,
    TopicPartitions, TxnEntry, TxnError, TxnState, check_session, is_next_session, persist,
};

/// The maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of consumer groups in one transaction.
pub const GROUPS_MAX: usize = 1_000;

/// The kind of request that adds a partition or group to a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddKind {
    /// AddPartitionsToTxn (version 0 to 3) or AddOffsetsToTxn, with its API version.
    Client(i16),
    /// Implied by Produce version 12 or TxnOffsetCommit version 5 and later (KIP-890).
    Implicit,
}

impl AddKind {
    fn lacks_producer_fenced(self) -> bool {
        match self {
            Self::Client(version) => version < 2,
            // Neither Produce nor TxnOffsetCommit returns `PRODUCER_FENCED (90)`.
            Self::Implicit => true,
        }
    }

    /// The error for a transaction that would exceed its limits. Versions that predate
    /// `TRANSACTION_ABORTABLE (120)` get `INVALID_REQUEST (42)`.
    fn limit_error(self) -> TxnError {
        match self {
            Self::Client(version) if version < 4 => TxnError::InvalidRequest,
            Self::Client(_) | Self::Implicit => TxnError::TooLarge,
        }
    }

    fn txn_version(self, finalized: i8) -> i8 {
        match self {
            Self::Client(_) => finalized.min(1),
            Self::Implicit => 2,
        }
    }
}

/// The result of adding partitions or a group.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum AddResult {
    /// Everything requested is in this transaction. Each transactional ID numbers its transactions.
    InTxn(u64),
    /// Nothing was added, because these partitions do not exist.
    Missing(TopicPartitions),
}

/// The result of verifying partitions against the open transaction.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct VerifyResult {
    /// The transaction's number within its transactional ID.
    pub txn_seq: u64,
    /// The requested partitions that are not in the transaction.
    pub missing: TopicPartitions,
}

/// Adds partitions, for AddPartitionsToTxn below version 4 or implicitly for Produce.
pub fn add_partitions(
    entry: Option<&TxnEntry>,
    session: Session,
    requested: &[RequestedPartition],
    kind: AddKind,
    client: Option<&Client>,
    ctx: &Ctx,
) -> Decision<AddResult> {
    let missing = partitions_of(
        requested
            .iter()
            .filter(|requested| requested.topic_id.is_none()),
    );
    if !missing.is_empty() {
        return Decision::Answer(AddResult::Missing(missing));
    }
    add(
        entry,
        session,
        kind,
        client,
        ctx,
        requested.is_empty(),
        |next| {
            for partition in requested {
                let old_id = partition
                    .topic_id
                    .and_then(|id| next.topic_ids.insert(partition.topic.clone(), id));
                if old_id.is_some_and(|old_id| Some(old_id) != partition.topic_id) {
                    // The topic was deleted and recreated, so its old partitions are gone.
                    next.partitions.remove(&partition.topic);
                }
                let indexes = next.partitions.entry(partition.topic.clone()).or_default();
                indexes.insert(partition.partition);
            }
            count(&next.partitions) <= PARTITIONS_MAX
        },
    )
}

/// Adds a group, for AddOffsetsToTxn or implicitly for TxnOffsetCommit.
pub fn add_groups(
    entry: Option<&TxnEntry>,
    session: Session,
    group: &Arc<str>,
    kind: AddKind,
    client: Option<&Client>,
    ctx: &Ctx,
) -> Decision<AddResult> {
    add(entry, session, kind, client, ctx, false, |next| {
        next.groups.insert(group.clone());
        next.groups.len() <= GROUPS_MAX
    })
}

/// Begins a transaction unless one is open, and applies `insert`, which returns false if the
/// transaction exceeds its limits. A request that `is_empty` begins none.
fn add(
    entry: Option<&TxnEntry>,
    session: Session,
    kind: AddKind,
    client: Option<&Client>,
    ctx: &Ctx,
    is_empty: bool,
    insert: impl FnOnce(&mut TxnEntry) -> bool,
) -> Decision<AddResult> {
    let entry = match check_can_add(entry, session, kind.lacks_producer_fenced()) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    if is_empty {
        return Decision::Answer(AddResult::InTxn(entry.txn_seq));
    }
    let mut next = entry.clone();
    if entry.state != TxnState::Ongoing {
        next.clear_transaction();
        next.state = TxnState::Ongoing;
        next.start_ms = Some(ctx.now_ms);
        next.txn_seq += 1;
    }
    if !insert(&mut next) {
        return Decision::Refuse(kind.limit_error());
    }
    let reply = AddResult::InTxn(next.txn_seq);
    if next == *entry {
        return Decision::Answer(reply);
    }
    next.txn_version = kind.txn_version(ctx.version);
    if let Some(client) = client {
        next.client = Some(client.clone());
    }
    let then = AfterPersist::Answer(reply);
    persist(entry.state, next, Vec::new(), Cause::Client, ctx, then)
}

/// Checks that partitions are in the open transaction, for Produce below version 12.
pub fn verify_partitions(
    entry: Option<&TxnEntry>,
    session: Session,
    requested: &[RequestedPartition],
) -> Decision<VerifyResult> {
    let entry = match check_can_add(entry, session, true) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    let is_in_txn = |partition: &&RequestedPartition| {
        // A recreated topic has a new ID, and its partitions are not in the transaction.
        let ids = entry
            .topic_ids
            .get(&partition.topic)
            .zip(partition.topic_id.as_ref());
        let recreated = ids.is_some_and(|(added, requested)| added != requested);
        let indexes = entry.partitions.get(&partition.topic);
        let added = indexes.is_some_and(|added| added.contains(&partition.partition));
        entry.state == TxnState::Ongoing && added && !recreated
    };
    Decision::Answer(VerifyResult {
        txn_seq: entry.txn_seq,
        missing: partitions_of(requested.iter().filter(|partition| !is_in_txn(partition))),
    })
}

/// Checks that a group is in the open transaction, for TxnOffsetCommit below version 5. Returns the
/// transaction's number if it is.
pub fn verify_group(
    entry: Option<&TxnEntry>,
    session: Session,
    group: &str,
) -> Decision<Option<u64>> {
    let entry = match check_can_add(entry, session, true) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    let is_in_txn = entry.state == TxnState::Ongoing && entry.groups.contains(group);
    Decision::Answer(is_in_txn.then_some(entry.txn_seq))
}

/// Why a request cannot join or begin a transaction now.
enum AddError {
    Reject(TxnError),
    Wait,
}

impl<R> From<AddError> for Decision<R> {
    fn from(blocked: AddError) -> Self {
        match blocked {
            AddError::Reject(error) => Self::Refuse(error),
            AddError::Wait => Self::Wait(PREVIOUS_TXN_WAIT_MS, TxnError::ConcurrentTransactions),
        }
    }
}

/// With `lacks_producer_fenced`, the request's API version has no `PRODUCER_FENCED (90)`, so a
/// fenced producer gets `INVALID_PRODUCER_EPOCH (47)`.
fn check_can_add(
    entry: Option<&TxnEntry>,
    session: Session,
    lacks_producer_fenced: bool,
) -> Result<&TxnEntry, AddError> {
    let entry = entry.ok_or(AddError::Reject(TxnError::InvalidProducerIdMapping))?;
    // EndTxn already returned a new producer ID, which takes effect when that transaction
    // completes.
    if is_next_session(entry, session) {
        return Err(AddError::Wait);
    }
    check_session(entry, session.pid, session.epoch, lacks_producer_fenced)
        .map_err(AddError::Reject)?;
    // `INV-T2`: a transaction's records must never precede the previous transaction's marker.
    if entry.state.prepared().is_some() || entry.awaits_markers() {
        return Err(AddError::Wait);
    }
    Ok(entry)
}

fn count(partitions: &TopicPartitions) -> usize {
    partitions.values().map(BTreeSet::len).sum()
}

/// Groups a request's partitions by topic.
pub fn partitions_of<'a>(
    requested: impl Iterator<Item = &'a RequestedPartition>,
) -> TopicPartitions {
    let mut partitions = TopicPartitions::new();
    for partition in requested {
        let indexes = partitions.entry(partition.topic.clone()).or_default();
        indexes.insert(partition.partition);
    }
    partitions
}
