//! AddPartitionsToTxn, AddOffsetsToTxn, and verifying that a partition or group was added
//! (KIP-890). Each function returns a `Decision` for the caller to carry out. A `Session` is the
//! request's producer ID and epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{
    AfterPersist, Cause, Client, Ctx, Decision, GATE_WAIT_MS, RequestedPartition, Session,
    TopicPartitions, TxnEntry, TxnError, TxnState, check_session, is_next_session, persist,
};

/// The maximum number of partitions in one transaction.
pub const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of consumer groups in one transaction.
pub const GROUPS_MAX: usize = 1_000;

/// The kind of request that adds a partition or group to a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddClass {
    /// AddPartitionsToTxn (version 0 to 3) or AddOffsetsToTxn, with its API version.
    Client(i16),
    /// Implied by Produce version 12 or TxnOffsetCommit version 5 and later (KIP-890).
    Implicit,
}

impl AddClass {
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
pub enum Added {
    /// Everything requested is in the transaction with this sequence number.
    InTxn(u64),
    /// Nothing was added, because these partitions do not exist.
    Missing(TopicPartitions),
}

/// The result of verifying partitions against the open transaction.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Verified {
    /// The transaction's sequence number.
    pub txn_seq: u64,
    /// The requested partitions that are not in the transaction.
    pub missing: TopicPartitions,
}

/// Adds partitions, for AddPartitionsToTxn below version 4 or implicitly for Produce.
pub fn add_partitions(
    entry: Option<&TxnEntry>,
    session: Session,
    requested: &[RequestedPartition],
    class: AddClass,
    client: Option<&Client>,
    ctx: &Ctx,
) -> Decision<Added> {
    let missing = partitions_of(
        requested
            .iter()
            .filter(|requested| requested.topic_id.is_none()),
    );
    if !missing.is_empty() {
        return Decision::Answer(Added::Missing(missing));
    }
    add(
        entry,
        session,
        class,
        client,
        ctx,
        requested.is_empty(),
        |next| {
            for one in requested {
                let before = one
                    .topic_id
                    .and_then(|id| next.topic_ids.insert(one.topic.clone(), id));
                if before.is_some_and(|before| Some(before) != one.topic_id) {
                    // The topic was deleted and recreated, so its old partitions are gone.
                    next.partitions.remove(&one.topic);
                }
                let known = next.partitions.entry(one.topic.clone()).or_default();
                known.insert(one.partition);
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
    class: AddClass,
    client: Option<&Client>,
    ctx: &Ctx,
) -> Decision<Added> {
    add(entry, session, class, client, ctx, false, |next| {
        next.groups.insert(group.clone());
        next.groups.len() <= GROUPS_MAX
    })
}

/// Begins a transaction unless one is open, and applies `insert`, which returns false if the
/// transaction exceeds its limits. A request that `is_empty` begins none.
fn add(
    entry: Option<&TxnEntry>,
    session: Session,
    class: AddClass,
    client: Option<&Client>,
    ctx: &Ctx,
    is_empty: bool,
    insert: impl FnOnce(&mut TxnEntry) -> bool,
) -> Decision<Added> {
    let entry = match check_can_add(entry, session, class.lacks_producer_fenced()) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    if is_empty {
        return Decision::Answer(Added::InTxn(entry.txn_seq));
    }
    let mut next = entry.clone();
    if entry.state != TxnState::Ongoing {
        next.clear_transaction();
        next.state = TxnState::Ongoing;
        next.start_ms = Some(ctx.now_ms);
        next.txn_seq += 1;
    }
    if !insert(&mut next) {
        return Decision::Refuse(class.limit_error());
    }
    let reply = Added::InTxn(next.txn_seq);
    if next == *entry {
        return Decision::Answer(reply);
    }
    next.txn_version = class.txn_version(ctx.version);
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
) -> Decision<Verified> {
    let entry = match check_can_add(entry, session, true) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    let is_in = |one: &&RequestedPartition| {
        // A recreated topic has a new ID, and its partitions are not in the transaction.
        let ids = entry.topic_ids.get(&one.topic).zip(one.topic_id.as_ref());
        let recreated = ids.is_some_and(|(known, requested)| known != requested);
        let known = entry.partitions.get(&one.topic);
        let known = known.is_some_and(|known| known.contains(&one.partition));
        entry.state == TxnState::Ongoing && known && !recreated
    };
    Decision::Answer(Verified {
        txn_seq: entry.txn_seq,
        missing: partitions_of(requested.iter().filter(|one| !is_in(one))),
    })
}

/// Checks that a group is in the open transaction, for TxnOffsetCommit below version 5. Returns the
/// transaction's sequence number if it is.
pub fn verify_group(
    entry: Option<&TxnEntry>,
    session: Session,
    group: &str,
) -> Decision<Option<u64>> {
    let entry = match check_can_add(entry, session, true) {
        Ok(entry) => entry,
        Err(blocked) => return blocked.into(),
    };
    let inside = entry.state == TxnState::Ongoing && entry.groups.contains(group);
    Decision::Answer(inside.then_some(entry.txn_seq))
}

/// Why a request cannot join or begin a transaction now.
enum Blocked {
    Reject(TxnError),
    Wait,
}

impl<R> From<Blocked> for Decision<R> {
    fn from(blocked: Blocked) -> Self {
        match blocked {
            Blocked::Reject(error) => Self::Refuse(error),
            Blocked::Wait => Self::Wait(GATE_WAIT_MS, TxnError::ConcurrentTransactions),
        }
    }
}

fn check_can_add(
    entry: Option<&TxnEntry>,
    session: Session,
    lacks_producer_fenced: bool,
) -> Result<&TxnEntry, Blocked> {
    let entry = entry.ok_or(Blocked::Reject(TxnError::InvalidProducerIdMapping))?;
    if is_next_session(entry, session) {
        return Err(Blocked::Wait);
    }
    check_session(entry, session.pid, session.epoch, lacks_producer_fenced)
        .map_err(Blocked::Reject)?;
    // `INV-T2`: a transaction's records must never precede the previous transaction's marker.
    if entry.state.prepared().is_some() || entry.is_gated() {
        return Err(Blocked::Wait);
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
    for one in requested {
        let known = partitions.entry(one.topic.clone()).or_default();
        known.insert(one.partition);
    }
    partitions
}
