//! The offsets of the groups that this broker coordinates.
//!
//! A change is validated and added to `offsets.book` under its group's lock, which fixes its order.
//! It is acknowledged, and visible to OffsetFetch, only once the group's file is durable (INV-G2).
//! Transactional offsets are staged: stored, but not visible until their transaction commits.
//!
//! `check_loaded` fails until the file has been read, and `check_ready` also while it must be
//! reread or rewritten. A group is *awaiting rejoin* for a limited time after loading if it had
//! members that the file does not list. Meanwhile it does not count as empty.

use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::{CellState, Offsets, PendingWrite};
use crate::machine::group::GroupError;
use crate::machine::group::classic::{Caller, ClassicState};
use crate::machine::group::consumer::ConsumerError;
use crate::machine::group::offsets::{
    CommitContext, DecisionOutcome, Membership, NewOffset, NewTxn, OffsetLookup, StageError, TxnEnd,
};
use crate::service::metadata::view::TopicIndex;

/// Settings for committed offsets.
#[derive(Debug, Clone)]
pub struct OffsetConfig {
    /// `offset.metadata.max.bytes`.
    pub metadata_max_bytes: usize,
    /// `offsets.retention.minutes`, in milliseconds.
    pub retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub retention_check_interval: Duration,
    /// `producer.id.expiration.ms`: how long decided transactions are remembered.
    pub producer_id_expiration_ms: i64,
}

impl Default for OffsetConfig {
    fn default() -> Self {
        Self {
            metadata_max_bytes: 4096,
            retention_ms: 7 * 24 * 3_600_000,
            retention_check_interval: Duration::from_mins(10),
            producer_id_expiration_ms: 24 * 3_600_000,
        }
    }
}

/// A topic and some of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPartitions {
    /// Its name.
    pub topic: Arc<str>,
    /// Partition numbers.
    pub partitions: Vec<i32>,
}

/// An OffsetCommit request.
#[derive(Debug, Clone)]
pub struct OffsetCommit<'a> {
    /// The committing member.
    pub caller: Caller<'a>,
    /// The generation. It is negative for a consumer that does not use group membership.
    pub generation: i32,
    /// The offsets to commit. Their partitions must exist.
    pub offsets: Vec<NewOffset>,
    /// The retention that the client requested, in milliseconds (v2-4).
    pub retention_ms: Option<i64>,
    /// The error for a member whose group does not exist.
    pub missing: GroupError,
}

/// The OffsetFetch result for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchedOffset {
    /// A committed offset.
    Committed {
        /// The offset.
        offset: i64,
        /// Leader epoch, -1 where the client gave none.
        leader_epoch: i32,
        /// The client's metadata.
        metadata: Arc<str>,
    },
    /// No offset is committed.
    None,
    /// An open transaction has staged an offset for this partition.
    Unstable,
}

/// The results for one topic, in request order, or by partition number when fetching all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedTopic {
    /// Its name.
    pub topic: Arc<str>,
    /// The partitions.
    pub partitions: Vec<(i32, FetchedOffset)>,
}

/// Whether an offset's topic was deleted or recreated. `id` is the topic ID at commit time.
pub(super) fn is_topic_deleted(topics: &TopicIndex, name: &str, id: Option<Uuid>) -> bool {
    let Some(id) = id else {
        return false;
    };
    let is_recreated = topics.get(name).is_some_and(|topic| topic.id != id);
    is_recreated || topics.is_deleted(id)
}

impl Offsets {
    /// Handles OffsetCommit. On return, the commit is ordered after all earlier ones.
    ///
    /// # Errors
    /// A membership error; [`GroupError::CoordinatorLoading`] while the group's file is unreadable;
    /// [`GroupError::OffsetsTooLarge`]; or [`GroupError::CoordinatorNotAvailable`] if the offset
    /// budget is exhausted.
    pub fn commit(
        &self,
        group: &str,
        commit: OffsetCommit<'_>,
    ) -> Result<PendingWrite, GroupError> {
        self.commit_by_epoch(group, commit, true)
            .map_err(ConsumerError::into_classic)
    }

    /// Like [`Offsets::commit`], with the errors of consumer groups. `has_epoch` is true if the
    /// request version carries a member epoch.
    ///
    /// # Errors
    /// As [`Offsets::commit`].
    pub fn commit_by_epoch(
        &self,
        group: &str,
        commit: OffsetCommit<'_>,
        has_epoch: bool,
    ) -> Result<PendingWrite, ConsumerError> {
        // A standalone consumer does not use group membership, and its commit may create the group.
        let is_standalone = commit.generation < 0;
        let not_found_error = commit.missing;
        let groups = &self.shared.groups;
        let committed = self
            .shared
            .groups
            .with_cell(group, is_standalone, |state, now| {
                state.offsets.check_loaded()?;
                state.check_not_share()?;
                if !is_standalone && state.is_missing() {
                    return Err(not_found_error.into());
                }
                if is_standalone && state.is_awaiting_rejoin() {
                    return Err(GroupError::UnknownMemberId.into());
                }
                let member = (commit.caller.member_id, commit.generation);
                match &state.consumer {
                    Some(consumer) => consumer.check_commit(member, has_epoch, &commit.offsets)?,
                    None => state
                        .classic
                        .check_commit(commit.caller, commit.generation)?,
                }
                state.offsets.check_ready()?;
                state.classic.touch(commit.caller.member_id, now);
                if commit.offsets.is_empty() {
                    return Ok(PendingWrite::ready());
                }
                let book = &state.offsets.book;
                groups.check_offset_budget(|| book.growth(&commit.offsets))?;
                let context = CommitContext {
                    now_ms: now.wall_ms,
                    retention_ms: commit.retention_ms,
                    membership: membership(state),
                };
                let prepared = state.offsets.book.commit(commit.offsets, &context);
                Ok(state.offsets.add_waiter(prepared)?)
            })?;
        committed.unwrap_or(Err(not_found_error.into()))
    }

    /// Handles OffsetFetch for the requested partitions, or with `None` for all that have an
    /// offset.
    ///
    /// # Errors
    /// [`GroupError::CoordinatorLoading`] while the group's file can't be read.
    pub fn fetch(
        &self,
        group: &str,
        requested: Option<&[TopicPartitions]>,
        require_stable: bool,
    ) -> Result<Vec<FetchedTopic>, GroupError> {
        let topics = Arc::clone(&self.shared.view.borrow().topics);
        let fetched = self.shared.groups.with_cell(group, false, |state, _| {
            state.offsets.check_ready()?;
            Ok(fetch_offsets(state, requested, require_stable, &topics))
        })?;
        fetched.unwrap_or_else(|| Ok(no_offsets(requested)))
    }

    /// Handles OffsetDelete. Returns one result per topic, and the pending write.
    ///
    /// # Errors
    /// [`GroupError::InvalidGroupId`] for an empty group ID, [`GroupError::GroupIdNotFound`],
    /// [`GroupError::NonEmptyGroup`] if the group has members of another protocol type than
    /// `consumer`, and as [`Offsets::fetch`].
    pub fn delete(
        &self,
        group: &str,
        topics: &[TopicPartitions],
    ) -> Result<(Vec<Result<(), GroupError>>, PendingWrite), GroupError> {
        if group.is_empty() {
            return Err(GroupError::InvalidGroupId);
        }
        let deleted = self.shared.groups.with_cell(group, false, |state, _| {
            if state.is_missing() {
                return Err(GroupError::GroupIdNotFound);
            }
            state.check_not_share()?;
            state.classic.can_delete_offsets()?;
            let awaiting_rejoin = state.is_awaiting_rejoin();
            let is_consumer_type = membership(state).protocol_type.as_deref() == Some("consumer");
            if awaiting_rejoin && !is_consumer_type {
                return Err(GroupError::NonEmptyGroup);
            }
            let mut keys = Vec::new();
            let outcomes = topics.iter().map(|requested| {
                // The subscriptions of members that have not rejoined yet are unknown.
                if awaiting_rejoin || state.is_subscribed_to(&requested.topic) {
                    return Err(GroupError::SubscribedToTopic);
                }
                let partitions = requested.partitions.iter();
                keys.extend(partitions.map(|number| (Arc::clone(&requested.topic), *number)));
                Ok(())
            });
            let outcomes = outcomes.collect();
            let prepared = state.offsets.book.delete(&keys);
            Ok((outcomes, state.offsets.add_waiter(prepared)?))
        })?;
        deleted.unwrap_or(Err(GroupError::GroupIdNotFound))
    }

    /// Handles DeleteGroups for one empty group. The deletion is ordered when this call returns,
    /// and durable when the future completes.
    ///
    /// # Errors
    /// Of the future: [`GroupError::GroupIdNotFound`], [`GroupError::NonEmptyGroup`], and as
    /// [`Offsets::fetch`].
    pub fn delete_group(
        &self,
        group: &str,
    ) -> impl Future<Output = Result<(), GroupError>> + Send + use<> {
        let deleted = self.shared.groups.with_cell(group, false, |state, _| {
            state.classic.can_delete()?;
            self.shared.groups.check_share_is_idle(group, state)?;
            state.offsets.check_ready()?;
            if state.is_missing() {
                return Err(GroupError::GroupIdNotFound);
            }
            if state.is_awaiting_rejoin() || state.has_consumers() {
                return Err(GroupError::NonEmptyGroup);
            }
            if state.offsets.is_blank() {
                // Nothing is stored or being written, so there is no file to change.
                return Ok(PendingWrite::ready());
            }
            let prepared = state.offsets.book.delete_group();
            state.offsets.add_waiter(prepared)
        });
        let (groups, group) = (self.shared.groups.clone(), group.to_owned());
        async move {
            let deleted = deleted?.unwrap_or(Err(GroupError::GroupIdNotFound));
            deleted?.durable().await?;
            // If a client has joined or committed meanwhile, this is a new group and stays loaded.
            groups.unload_if_idle(&group);
            Ok(())
        }
    }

    /// Stages offsets for TxnOffsetCommit. The caller has already verified the transaction.
    ///
    /// # Errors
    /// As [`Offsets::commit`], and [`StageError`] inside.
    pub fn stage(
        &self,
        group: &str,
        caller: Caller<'_>,
        generation: i32,
        txn: &NewTxn,
        offsets: Vec<NewOffset>,
    ) -> Result<Result<PendingWrite, StageError>, GroupError> {
        let is_standalone = generation < 0;
        let (view, groups) = (&self.shared.view, &self.shared.groups);
        let staged = self
            .shared
            .groups
            .with_cell(group, is_standalone, |state, now| {
                state.offsets.check_loaded()?;
                state.check_not_share()?;
                if !is_standalone && state.is_missing() {
                    return Err(GroupError::IllegalGeneration);
                }
                let names_member = !caller.member_id.is_empty() || caller.instance_id.is_some();
                if is_standalone && names_member && state.is_awaiting_rejoin() {
                    return Err(GroupError::UnknownMemberId);
                }
                match &state.consumer {
                    Some(consumer) => consumer.check_txn_commit(caller, generation, &offsets)?,
                    None => state.classic.check_txn_commit(caller, generation)?,
                }
                state.offsets.check_ready()?;
                // The topic may have been recreated since the request arrived. Staging for the old
                // topic must not discard offsets committed for the new one.
                let topics = Arc::clone(&view.borrow().topics);
                let mut new_offsets = offsets.iter();
                if new_offsets.any(|new| is_topic_deleted(&topics, &new.topic, Some(new.topic_id)))
                {
                    return Ok(Err(StageError::TopicGone));
                }
                let book = &state.offsets.book;
                groups.check_offset_budget(|| book.staged_growth(txn, &offsets))?;
                let membership = membership(state);
                match state.offsets.book.stage(txn, offsets, &membership) {
                    Ok(change) => {
                        // Record the time of the transaction's first offsets, for the admin API.
                        if state.traces.open(txn.producer_id).is_none() {
                            state.traces.begin(txn.producer_id, (now.wall_ms, None));
                        }
                        Ok(Ok(state.offsets.add_waiter(Ok(change))?))
                    }
                    Err(error) => Ok(Err(error)),
                }
            })?;
        staged.unwrap_or(Err(GroupError::IllegalGeneration))
    }

    /// Commits or drops a transaction's staged offsets. A duplicate waits for the first call and
    /// changes nothing. Returns `Ok(None)` if an earlier transaction of the producer is still open
    /// here. The decision is recorded even for a missing group, because a TxnOffsetCommit may still
    /// be in flight.
    ///
    /// # Errors
    /// As [`Offsets::fetch`].
    pub fn decide(&self, group: &str, end: TxnEnd) -> Result<Option<PendingWrite>, GroupError> {
        if group.is_empty() {
            // No offsets can be staged under an empty group ID.
            return Ok(Some(PendingWrite::ready()));
        }
        let decided = self.shared.groups.with_cell(group, true, |state, now| {
            state.offsets.check_ready()?;
            let book = &mut state.offsets.book;
            let decided = book.decide(end, now.wall_ms);
            let prepared = match decided {
                Ok(DecisionOutcome::EarlierOpen) => return Ok(None),
                Ok(DecisionOutcome::With(change)) => {
                    let (pid, txn_seq) = (end.producer_id, Some(end.number.txn_seq));
                    state.traces.end(pid, txn_seq, (now.wall_ms, None));
                    Ok(change)
                }
                Err(error) => Err(error),
            };
            state.offsets.add_waiter(prepared).map(Some)
        })?;
        decided.unwrap_or(Err(GroupError::CoordinatorNotAvailable))
    }
}

/// The membership summary that is stored with the group's offsets.
pub(super) fn membership(state: &CellState) -> Membership {
    if let Some(consumer) = &state.consumer {
        return Membership {
            protocol_type: Some(consumer.roster().protocol_type().into()),
            empty_since_ms: consumer.empty_since(),
        };
    }
    if let Some(protocol_type) = state.classic.protocol_type() {
        return Membership {
            protocol_type: Some(Arc::clone(protocol_type)),
            empty_since_ms: state.classic.empty_since(),
        };
    }
    // No member has joined since the group was loaded, so the stored summary still applies.
    let table = state.offsets.book.working();
    let empty_since = state
        .classic
        .empty_since()
        .filter(|_| !state.is_awaiting_rejoin());
    Membership {
        protocol_type: table.protocol_type().cloned(),
        empty_since_ms: table.empty_since_ms().or(empty_since),
    }
}

pub(super) fn is_stable(state: &CellState) -> bool {
    state.classic.state() == ClassicState::Stable
}

fn fetch_offsets(
    state: &CellState,
    requested: Option<&[TopicPartitions]>,
    require_stable: bool,
    topics: &TopicIndex,
) -> Vec<FetchedTopic> {
    let book = &state.offsets.book;
    let topic_exists = |name: &str, id: Option<Uuid>| !is_topic_deleted(topics, name, id);
    let fetch_one = |topic: &str, partition: i32| match book.fetch(
        topic,
        partition,
        require_stable,
        topic_exists,
    ) {
        OffsetLookup::Committed(committed) => FetchedOffset::Committed {
            offset: committed.offset,
            leader_epoch: committed.leader_epoch.unwrap_or(-1),
            metadata: Arc::clone(&committed.metadata),
        },
        OffsetLookup::None => FetchedOffset::None,
        OffsetLookup::Unstable => FetchedOffset::Unstable,
    };
    if let Some(requested) = requested {
        let topic = |requested: &TopicPartitions| FetchedTopic {
            topic: Arc::clone(&requested.topic),
            partitions: requested
                .partitions
                .iter()
                .map(|number| (*number, fetch_one(&requested.topic, *number)))
                .collect(),
        };
        return requested.iter().map(topic).collect();
    }
    let ids = book.durable().topic_ids();
    let live_topics = book.durable().committed().iter();
    let live_topics =
        live_topics.filter(|(topic, _)| topic_exists(topic, ids.get(*topic).copied()));
    live_topics
        .map(|(topic, partitions)| FetchedTopic {
            topic: Arc::clone(topic),
            partitions: partitions
                .keys()
                .map(|number| (*number, fetch_one(topic, *number)))
                .collect(),
        })
        .collect()
}

/// The OffsetFetch result for a group that does not exist.
fn no_offsets(requested: Option<&[TopicPartitions]>) -> Vec<FetchedTopic> {
    let none = |requested: &TopicPartitions| FetchedTopic {
        topic: Arc::clone(&requested.topic),
        partitions: requested
            .partitions
            .iter()
            .map(|number| (*number, FetchedOffset::None))
            .collect(),
    };
    requested.unwrap_or_default().iter().map(none).collect()
}
