//! Finding the broker that serves a partition, a group or a transactional id.

use anyhow::{Context as _, Result};
use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::StrBytes;

use super::RawClient;
use super::ops::{self, check};

/// What a broker is responsible for.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
    /// Leading a partition of a topic.
    Partition(&'a str, i32),
    /// Coordinating a group.
    Group(&'a str),
    /// Coordinating a transactional id.
    Txn(&'a str),
}

/// The id and the address of the responsible broker, according to the one at `bootstrap`.
pub async fn find(bootstrap: &str, role: Role<'_>) -> Result<(usize, String)> {
    let mut client = RawClient::connect(bootstrap).await?;
    let (key, key_type) = match role {
        Role::Group(group) => (group, 0),
        Role::Txn(id) => (id, 1),
        Role::Partition(topic, index) => {
            let metadata = ops::metadata(&mut client, topic).await?;
            let mut partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
            let partition = partitions.find(|one| one.partition_index == index);
            let id = partition.context("no such partition")?.leader_id;
            let leader = metadata.brokers.iter().find(|broker| broker.node_id == id);
            let leader = leader.context("no leader")?;
            return Ok((id.0.try_into()?, format!("{}:{}", leader.host, leader.port)));
        }
    };
    let request = FindCoordinatorRequest::default()
        .with_key(StrBytes::from_string(key.to_owned()))
        .with_key_type(key_type);
    let found = client.call(&request, 2).await?;
    check(found.error_code, "FindCoordinator")?;
    Ok((
        found.node_id.0.try_into()?,
        format!("{}:{}", found.host, found.port),
    ))
}

/// Connects to the responsible broker.
pub async fn connect(bootstrap: &str, role: Role<'_>) -> Result<RawClient> {
    RawClient::connect(find(bootstrap, role).await?.1).await
}
