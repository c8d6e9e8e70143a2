//! The membership of `fencepost consume --group`, with the classic protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use coordinator::machine::group::{assigned_partitions, subscribed_topics};
use gateway_client::groups::{self, COMMIT_VERSION_MAX, CommittedOffset};
use gateway_client::retry::Retry;
use gateway_client::topics::{Cluster, PartitionId, str_bytes};
use gateway_client::{Client, CoordinatorKey};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolSubscription, GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    LeaveGroupRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Encodable as _, StrBytes};

use super::assignor::{self, ByTopic};
use crate::output::{Failure, check, print_diagnostic};

/// The default of Java and librdkafka.
const SESSION_TIMEOUT_MS: i32 = 45_000;
/// The time between commits and heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The time between the leader's checks for new partitions.
const METADATA_INTERVAL: Duration = Duration::from_secs(5);
/// A rebalance waits for the slowest member, by default for up to five minutes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(305);
/// The last versions that do not repeat the protocol's name, and that name a single member.
const SYNC_VERSION_MAX: i16 = 3;
const LEAVE_VERSION_MAX: i16 = 2;

/// The next offset to read, by partition.
pub(super) type Offsets = BTreeMap<PartitionId, i64>;

pub(super) struct Member {
    group: String,
    topic: String,
    /// Empty until the coordinator assigns one.
    id: StrBytes,
    generation: i32,
    /// The partitions that this member has distributed, if it is the leader.
    distributed: Option<ByTopic>,
    /// The positions up to which records have been flushed to the output.
    pub(super) printed: Offsets,
    committed: Offsets,
    /// Expires if no heartbeat succeeds for the session timeout.
    session: Retry,
    next_heartbeat: Duration,
    next_metadata_check: Duration,
}

/// Whether a failure means that the member has to join again.
fn needs_rejoin(failure: &Failure) -> bool {
    failure.is(ResponseError::RebalanceInProgress)
        || failure.is(ResponseError::IllegalGeneration)
        || failure.is(ResponseError::UnknownMemberId)
        || failure.is(ResponseError::MemberIdRequired)
}

impl Member {
    pub(super) fn new(client: &Client, group: &str, topic: &str) -> Self {
        let session_timeout = Duration::from_millis(SESSION_TIMEOUT_MS.unsigned_abs().into());
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            id: StrBytes::default(),
            generation: -1,
            distributed: None,
            printed: Offsets::new(),
            committed: Offsets::new(),
            session: client.retry_for(session_timeout),
            next_heartbeat: Duration::ZERO,
            next_metadata_check: Duration::ZERO,
        }
    }

    fn group_id(&self) -> GroupId {
        GroupId(str_bytes(&self.group))
    }

    /// Joins the group. Returns the assigned partitions, each with its committed offset if any.
    pub(super) async fn join(
        &mut self,
        client: &mut Client,
        retry_forever: bool,
    ) -> Result<BTreeMap<PartitionId, Option<i64>>, Failure> {
        self.printed.clear();
        self.committed.clear();
        let mut retry = None;
        loop {
            match self.try_join(client).await {
                Err(failure) if needs_rejoin(&failure) => {
                    if failure.is(ResponseError::UnknownMemberId) {
                        self.id = StrBytes::default();
                    }
                    retry = None;
                    client.retry().back_off().await;
                }
                Err(failure) if failure.is_transient() => {
                    // The limit counts from the first failure, because a join may take minutes.
                    let retry = retry.get_or_insert_with(|| client.retry_past_timeout());
                    if !retry.again().await {
                        if !retry_forever {
                            return Err(failure);
                        }
                        print_diagnostic(&format!("warning: {failure}; retrying"));
                        retry.restart();
                    }
                }
                result => return result,
            }
        }
    }

    async fn try_join(
        &mut self,
        client: &mut Client,
    ) -> Result<BTreeMap<PartitionId, Option<i64>>, Failure> {
        let group = self.group.clone();
        let context = || format!("failed to join group {group} with the range assignor");
        let (_, coordinator) = client.coordinator(CoordinatorKey::Group(&group)).await?;
        let mut patient = client.fork_with_timeout(JOIN_TIMEOUT);
        let join = self.join_request();
        let joined = patient.call(Some(&coordinator), |_| join).await?;
        if !joined.member_id.is_empty() {
            self.id = joined.member_id.clone();
        }
        check(joined.error_code, context)?;
        self.generation = joined.generation_id;
        let sync = SyncGroupRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_assignments(self.assign(client, &joined).await?);
        let synced = patient
            .call_with_max_version(Some(&coordinator), SYNC_VERSION_MAX, |_| sync)
            .await?;
        check(synced.error_code, context)?;
        self.session.restart();
        let mut assignment = assigned_partitions(&synced.assignment).unwrap_or_default();
        let own = assignment.remove(&self.topic).unwrap_or_default();
        let committed = self
            .stable_offsets(client, Vec::from_iter(own.clone()))
            .await?;
        let assigned = own.into_iter().map(|partition| {
            let tp = PartitionId::new(&self.topic, partition);
            let offset = committed.get(&tp).map(|it| it.offset);
            self.committed.extend(offset.map(|it| (tp.clone(), it)));
            (tp, offset)
        });
        Ok(assigned.collect())
    }

    /// The committed offsets of these partitions, once no transaction has pending ones.
    async fn stable_offsets(
        &mut self,
        client: &mut Client,
        partitions: Vec<i32>,
    ) -> Result<BTreeMap<PartitionId, CommittedOffset>, Failure> {
        let mut has_warned = false;
        loop {
            match groups::stable_offsets(client, &self.group, &self.topic, &partitions).await {
                Err(error) if error.is(ResponseError::UnstableOffsetCommit) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        print_diagnostic(&format!("warning: {error}; waiting for the transaction"));
                    }
                    // Joining again would rebalance the whole group.
                    client.sleep(HEARTBEAT_INTERVAL).await;
                    self.heartbeat(client).await?;
                }
                result => return Ok(result?),
            }
        }
    }

    fn join_request(&self) -> JoinGroupRequest {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![str_bytes(&self.topic)]);
        // It starts with its version, 0. The name of an existing topic is short enough to encode.
        let mut metadata = vec![0, 0];
        subscription.encode(&mut metadata, 0).unwrap_or_default();
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(str_bytes("range"))
            .with_metadata(Bytes::from(metadata));
        JoinGroupRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(SESSION_TIMEOUT_MS)
            .with_protocol_type(str_bytes("consumer"))
            .with_protocols(vec![protocol])
    }

    /// The assignments of all members if this one is the leader, and otherwise none.
    async fn assign(
        &mut self,
        client: &mut Client,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, Failure> {
        self.distributed = None;
        if joined.leader != self.id {
            return Ok(Vec::new());
        }
        let mut subscriptions = BTreeMap::new();
        for member in &joined.members {
            let topics = subscriptions.entry(member.member_id.as_str()).or_default();
            // A member with a malformed subscription gets the topics that were readable.
            subscribed_topics(&member.metadata, topics);
        }
        let topics: BTreeSet<&String> = subscriptions.values().flatten().collect();
        let partitions = load_partitions(client, topics.into_iter()).await?;
        let assignments = assignor::assign(&subscriptions, &partitions).into_iter();
        let assignments = assignments.map(|(id, topics)| {
            let topics = topics.into_iter();
            let topics = topics.map(|(name, numbers)| (TopicName(str_bytes(&name)), numbers));
            SyncGroupRequestAssignment::default()
                .with_member_id(str_bytes(id))
                .with_assignment(groups::assignment(topics))
        });
        self.distributed = Some(partitions);
        Ok(assignments.collect())
    }

    /// Commits and sends a heartbeat when that is due. Returns whether the assignment still holds.
    pub(super) async fn keep_alive(&mut self, client: &mut Client) -> Result<bool, Failure> {
        if client.monotonic() < self.next_heartbeat {
            return Ok(true);
        }
        let result = self.heartbeat(client).await;
        self.next_heartbeat = client.monotonic() + HEARTBEAT_INTERVAL;
        let failure = match result {
            Err(failure) if failure.is_transient() && !self.session.is_expired() => {
                return Ok(true);
            }
            Err(failure) if failure.is_transient() || needs_rejoin(&failure) => failure,
            result => return result,
        };
        if self.printed != self.committed {
            print_diagnostic(&format!("warning: {failure}; records may be printed again"));
        }
        Ok(false)
    }

    /// The commit comes first, so that nothing is uncommitted when the heartbeat reports a
    /// rebalance. Returns `false` if the leader must distribute other partitions.
    async fn heartbeat(&mut self, client: &mut Client) -> Result<bool, Failure> {
        self.commit(client).await?;
        let request = HeartbeatRequest::default()
            .with_group_id(self.group_id())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let key = CoordinatorKey::Group(&self.group);
        let response = client
            .call_coordinator(key, |_| request.clone(), |it| it.error_code)
            .await?;
        check(response.error_code, || key.to_string())?;
        self.session.restart();
        match &self.distributed {
            Some(before) if client.monotonic() >= self.next_metadata_check => {
                self.next_metadata_check = client.monotonic() + METADATA_INTERVAL;
                Ok(load_partitions(client, before.keys()).await? == *before)
            }
            _ => Ok(true),
        }
    }

    async fn commit(&mut self, client: &mut Client) -> Result<(), Failure> {
        if self.printed.is_empty() || self.printed == self.committed {
            return Ok(());
        }
        let offsets = self.printed.iter().map(|(tp, offset)| (tp, *offset, ""));
        let request = groups::commit_request(&self.group, offsets)
            .with_generation_id_or_member_epoch(self.generation)
            .with_member_id(self.id.clone());
        let key = CoordinatorKey::Group(&self.group);
        let build = |_| request.clone();
        let response = client
            .call_coordinator_with_max_version(key, COMMIT_VERSION_MAX, build, groups::commit_error)
            .await?;
        check(groups::commit_error(&response), || {
            format!("failed to commit the offsets of {key}")
        })?;
        self.committed.clone_from(&self.printed);
        Ok(())
    }

    /// Commits, and leaves the group so that the others need not wait for the session to expire.
    pub(super) async fn leave(&mut self, client: &mut Client) -> Result<(), Failure> {
        let committed = self.commit(client).await;
        if !self.id.is_empty() {
            let request = LeaveGroupRequest::default()
                .with_group_id(self.group_id())
                .with_member_id(self.id.clone());
            let key = CoordinatorKey::Group(&self.group);
            let build = |_| request.clone();
            let left = client
                .call_coordinator_with_max_version(key, LEAVE_VERSION_MAX, build, |it| {
                    it.error_code
                })
                .await;
            // If this fails, the session expires instead.
            drop(left);
        }
        committed
    }
}

/// The partitions of these topics. A missing topic has none.
async fn load_partitions(
    client: &mut Client,
    topics: impl Iterator<Item = &String>,
) -> Result<ByTopic, Failure> {
    let topics: Vec<String> = topics.cloned().collect();
    let cluster = Cluster::load(client, Some(&topics), false).await?;
    let with_partitions = topics.into_iter().map(|topic| {
        let numbers = cluster
            .partitions_of(&topic)
            .map(|(tp, _)| tp.partition)
            .collect();
        (topic, numbers)
    });
    Ok(with_partitions.collect())
}
