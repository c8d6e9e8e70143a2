//! A minimal consumer for `fencepost demo`, which reads one topic with `read_committed`. It is the
//! only member of its group, so it assigns all partitions to itself and never rebalances.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{BufMut as _, Bytes, BytesMut};
use gateway_client::batches::{self, ReadOptions};
use gateway_client::fetch::OFFSET_OUT_OF_RANGE;
use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{self, ClusterClient};
use gateway_client::topics::{PartitionId, str_bytes};
use gateway_client::{ConnectOptions, CoordinatorKey};
use gateway_commands::output::{Failure, check};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, JoinGroupRequest,
    JoinGroupResponse, OffsetCommitRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::Encodable;

/// The last JoinGroup version that needs no second request to get a member ID.
const JOIN_VERSION: i16 = 3;
/// The last OffsetCommit version that identifies topics by name.
const COMMIT_VERSION: i16 = 9;

pub(super) struct Consumer {
    remote: ClusterClient,
    group: &'static str,
    topic: &'static str,
    membership: JoinGroupResponse,
    pub(super) positions: BTreeMap<PartitionId, i64>,
}

/// A message of the consumer protocol, in version 0.
fn encode_versioned(message: &impl Encodable) -> Result<Bytes, Failure> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    let encoded = message.encode(&mut bytes, 0).map(|()| bytes.freeze());
    encoded.map_err(|error| Failure::Rejected(error.to_string()))
}

impl Consumer {
    pub(super) async fn join(
        connect: &ConnectOptions,
        group: &'static str,
        topic: &'static str,
    ) -> Result<Self, Failure> {
        let mut remote = ClusterClient::open(connect).await?;
        let partitions = remote.cluster.partition_ids([&topic.to_owned()]);
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![str_bytes(topic)]);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(str_bytes("range"))
            .with_metadata(encode_versioned(&subscription)?);
        let join = JoinGroupRequest::default()
            .with_group_id(GroupId(str_bytes(group)))
            .with_session_timeout_ms(1_800_000)
            .with_rebalance_timeout_ms(10_000)
            .with_protocol_type(str_bytes("consumer"))
            .with_protocols(vec![protocol]);
        let (client, key) = (&mut remote.client, CoordinatorKey::Group(group));
        let (build, code) = (|_| join.clone(), |it: &JoinGroupResponse| it.error_code);
        let membership = client
            .call_coordinator_with_max_version(key, JOIN_VERSION, build, code)
            .await?;
        check(membership.error_code, || {
            format!("failed to join group {group}")
        })?;
        let topic_partitions = TopicPartition::default()
            .with_topic(TopicName(str_bytes(topic)))
            .with_partitions(partitions.iter().map(|tp| tp.partition).collect());
        let assignment =
            ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic_partitions]);
        let own_assignment = SyncGroupRequestAssignment::default()
            .with_member_id(membership.member_id.clone())
            .with_assignment(encode_versioned(&assignment)?);
        let sync = SyncGroupRequest::default()
            .with_group_id(GroupId(str_bytes(group)))
            .with_generation_id(membership.generation_id)
            .with_member_id(membership.member_id.clone())
            .with_protocol_type(Some(str_bytes("consumer")))
            .with_protocol_name(Some(str_bytes("range")))
            .with_assignments(vec![own_assignment]);
        let synced = client.call(None, |_| sync.clone()).await?;
        check(synced.error_code, || {
            format!("failed to join group {group}")
        })?;
        Ok(Self {
            remote,
            group,
            topic,
            membership,
            positions: partitions.into_iter().map(|tp| (tp, 0)).collect(),
        })
    }

    /// Fetches, commits, and returns the number of records. The commit keeps the session alive.
    pub(super) async fn poll(&mut self) -> Result<usize, Failure> {
        let mut count = 0;
        let fetched = self
            .remote
            .fetch(&self.positions, Isolation::ReadCommitted)
            .await;
        for (tp, fetched) in remote::all(fetched)? {
            let (data, position) = (fetched.data, self.positions[&tp]);
            let options = ReadOptions {
                position,
                end_offset: i64::MAX,
                last_stable_offset: data.last_stable_offset,
                aborted: batches::aborted_transactions(&data),
                shows_all: false,
            };
            let next = if data.error_code == OFFSET_OUT_OF_RANGE {
                remote::all(self.remote.bounds([&tp]).await)?[&tp].start
            } else {
                let read = batches::read(data.records.unwrap_or_default(), &options, |_| {
                    count += 1;
                    ControlFlow::Continue(())
                });
                read.map_err(Failure::Rejected)?
            };
            self.positions.insert(tp, next);
        }
        self.commit().await.map(|()| count)
    }

    /// Ignores a rejected commit, because the user may be experimenting with the group.
    async fn commit(&mut self) -> Result<(), Failure> {
        let partitions = self
            .positions
            .iter()
            .map(|(PartitionId { partition, .. }, offset)| {
                OffsetCommitRequestPartition::default()
                    .with_partition_index(*partition)
                    .with_committed_offset(*offset)
            });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(str_bytes(self.topic)))
            .with_partitions(partitions.collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(str_bytes(self.group)))
            .with_generation_id_or_member_epoch(self.membership.generation_id)
            .with_member_id(self.membership.member_id.clone())
            .with_topics(vec![topic]);
        let client = &mut self.remote.client;
        client
            .call_with_max_version(None, COMMIT_VERSION, |_| request.clone())
            .await?;
        Ok(())
    }
}
