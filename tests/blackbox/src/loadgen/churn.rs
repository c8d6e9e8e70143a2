//! Creates, uses and removes each kind of resource on a single broker, for tests that look for
//! leftovers. Every name starts with [`PREFIX`].

use std::ops::Range;

use anyhow::{Result, ensure};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    ApiVersionsRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, GroupId,
    ShareFetchRequest, ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::{Router, TxnProducer};
use crate::raw::batch::{BatchSpec, Record};
use crate::raw::{RawClient, fetch, group, ops};

/// The beginning of every name that is removed again.
pub const PREFIX: &str = "churned";
/// The topic that stays, and the group that stays.
const KEPT: &str = "kept";

/// Broker settings under which unused producers and transactional IDs expire within seconds.
pub const SETTINGS: [(&str, &str); 7] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.retention.check.interval.ms", "200"),
    ("producer.id.expiration.ms", "2000"),
    ("producer.id.expiration.check.interval.ms", "200"),
    ("transactional.id.expiration.ms", "3000"),
    (
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        "200",
    ),
    ("transaction.poll.interval.ms", "200"),
];

/// A kind of resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "Kafka's terms")]
pub enum Kind {
    Topic,
    TransactionalId,
    Producer,
    ClassicGroup,
    ConsumerGroup,
    ShareGroup,
    /// A group without offsets that is never deleted.
    AbandonedGroup,
    Client,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 8] = [
        Self::Topic,
        Self::TransactionalId,
        Self::Producer,
        Self::ClassicGroup,
        Self::ConsumerGroup,
        Self::ShareGroup,
        Self::AbandonedGroup,
        Self::Client,
    ];

    /// Creates and uses one resource for each number, and deletes it or leaves it to expire.
    pub async fn churn(self, address: &str, numbers: Range<usize>) -> Result<()> {
        for number in numbers {
            let name = &format!("{PREFIX}-{self:?}-{number}");
            let client = &mut RawClient::connect(address).await?;
            match self {
                Self::Topic => topic(client, name).await?,
                Self::TransactionalId => transactional_id(client, address, name).await?,
                Self::Producer => produce(client, KEPT).await?,
                Self::ClassicGroup => classic_group(client, name).await?,
                Self::ConsumerGroup => consumer_group(client, name).await?,
                Self::ShareGroup => share_group(client, name).await?,
                Self::AbandonedGroup => abandoned_groups(client, name).await?,
                Self::Client => identify(client, name).await?,
            }
        }
        // The remaining records and aborted transactions are not leftovers.
        delete_records(&mut RawClient::connect(address).await?, KEPT).await
    }
}

/// Creates the topic and the group that stay.
pub async fn prepare(address: &str) -> Result<()> {
    let client = &mut RawClient::connect(address).await?;
    ops::create_topic(client, KEPT, 1, &[]).await?;
    group::await_coordinator(client, KEPT).await?;
    group::commit(client, KEPT, ("", -1), KEPT, &[(0, 0)]).await
}

/// Makes the topic that stays write its snapshots.
pub async fn snapshot(address: &str) -> Result<()> {
    let client = &mut RawClient::connect(address).await?;
    let batch = BatchSpec {
        records: vec![Record::value("v")],
        ..BatchSpec::default()
    };
    ops::check(
        ops::produce(client, KEPT, 0, batch.build())
            .await?
            .error_code,
        "Produce",
    )?;
    delete_records(client, KEPT).await
}

fn text(name: &str) -> StrBytes {
    name.to_owned().into()
}

async fn produce(client: &mut RawClient, topic: &str) -> Result<()> {
    let (producer_id, producer_epoch) = ops::init_producer_id(client).await?;
    let batch = BatchSpec {
        producer_id,
        producer_epoch,
        base_sequence: 0,
        records: vec![Record::value("v")],
        ..BatchSpec::default()
    };
    ops::check(
        ops::produce(client, topic, 0, batch.build())
            .await?
            .error_code,
        "Produce",
    )
}

async fn delete_records(client: &mut RawClient, topic: &str) -> Result<()> {
    let request = ops::trim_request(topic, &[(0, -1)]);
    let response = client.call(&request, 2).await?;
    ops::check(response.topics[0].partitions[0].error_code, "DeleteRecords")
}

async fn topic(client: &mut RawClient, name: &str) -> Result<()> {
    ops::create_topic(client, name, 4, &[]).await?;
    produce(client, name).await?;
    // This writes the partition's snapshots.
    delete_records(client, name).await?;
    produce(client, name).await?;
    fetch::fetch(client, name, &[(0, 1)], 0, 1 << 20).await?;
    group::commit(client, KEPT, ("", -1), name, &[(0, 1)]).await?;
    ops::delete_topic(client, name).await
}

async fn transactional_id(client: &mut RawClient, address: &str, name: &str) -> Result<()> {
    // The second session fences the first, and aborts its transaction.
    for commits in [false, true] {
        let mut producer = TxnProducer::init(Router::new(address), name).await?;
        producer.send(KEPT, 0, &[Record::value("v")]).await?;
        producer.send_offset(KEPT, 1).await?;
        if commits {
            producer.end(true).await?;
        }
    }
    delete_group(client, name).await
}

async fn delete_group(client: &mut RawClient, name: &str) -> Result<()> {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(name))]);
    ops::check(
        client.call(&request, 2).await?.results[0].error_code,
        "DeleteGroups",
    )
}

async fn classic_group(client: &mut RawClient, name: &str) -> Result<()> {
    let joined = group::join(client, name, "", KEPT, 30_000).await?;
    let assignment = (joined.member_id.clone(), group::assignment(KEPT, &[0])?);
    group::sync(client, name, &joined, &[assignment]).await?;
    let member = (joined.member_id.as_str(), joined.generation_id);
    group::commit(client, name, member, KEPT, &[(0, 1)]).await?;
    group::leave(client, name, member.0).await?;
    delete_group(client, name).await
}

async fn abandoned_groups(client: &mut RawClient, name: &str) -> Result<()> {
    let joined = group::join(client, name, "", KEPT, 30_000).await?;
    group::leave(client, name, &joined.member_id).await?;
    group::committed(client, &format!("{name}-unknown"), KEPT, 1).await?;
    join_and_leave(client, &format!("{name}-consumer")).await
}

async fn consumer_group(client: &mut RawClient, name: &str) -> Result<()> {
    group::commit(client, name, ("", -1), KEPT, &[(0, 1)]).await?;
    join_and_leave(client, name).await?;
    delete_group(client, name).await
}

/// With the consumer protocol.
async fn join_and_leave(client: &mut RawClient, name: &str) -> Result<()> {
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(name)))
        .with_member_id(text(name))
        .with_rebalance_timeout_ms(30_000)
        .with_subscribed_topic_regex(Some(text(&format!("{KEPT}|{name}"))))
        .with_topic_partitions(Some(Vec::new()));
    for epoch in [0, -1] {
        let response = client
            .call(&request.clone().with_member_epoch(epoch), 1)
            .await?;
        ops::check(response.error_code, "ConsumerGroupHeartbeat")?;
    }
    Ok(())
}

async fn share_group(client: &mut RawClient, name: &str) -> Result<()> {
    let heartbeat = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(name)))
        .with_member_id(text(name))
        .with_subscribed_topic_names(Some(vec![ops::topic_name(KEPT)]));
    ops::check(
        client.call(&heartbeat, 1).await?.error_code,
        "ShareGroupHeartbeat",
    )?;
    let topic = FetchTopic::default()
        .with_topic_id(ops::metadata(client, KEPT).await?.topics[0].topic_id)
        .with_partitions(vec![FetchPartition::default()]);
    let request = ShareFetchRequest::default()
        .with_group_id(Some(GroupId(text(name))))
        .with_member_id(Some(text(name)))
        .with_max_records(10)
        .with_batch_size(10)
        .with_topics(vec![topic]);
    let fetched = client.call(&request, 1).await?;
    let mut partitions = fetched.responses.iter().flat_map(|it| &it.partitions);
    ensure!(
        fetched.error_code == 0 && partitions.all(|it| it.error_code == 0),
        "{fetched:?}"
    );
    let left = client.call(&heartbeat.with_member_epoch(-1), 1).await?;
    ops::check(left.error_code, "ShareGroupHeartbeat")?;
    delete_group(client, name).await
}

/// Reports a software name, and abandons a fetch session.
async fn identify(client: &mut RawClient, name: &str) -> Result<()> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text(name))
        .with_client_software_version(text("1"));
    ops::check(client.call(&request, 3).await?.error_code, "ApiVersions")?;
    let request = fetch::request(KEPT, &[(0, 0)], 0, 1 << 20).with_session_epoch(0);
    ops::check(client.call(&request, 12).await?.error_code, "Fetch")
}
