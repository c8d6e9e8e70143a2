//! A client that creates, deletes and recreates topics, and one that only requests producer IDs.

use gateway::api::{ApiRequest, ApiResponse};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::clients::{Client, init_producer_id};
use super::net::Connection;
use super::txns;
use crate::raw::ops::topic_name;

/// InitProducerId requests in flight.
const IDS_IN_FLIGHT: usize = 40;

/// The partition count of a topic, which is the suffix of its name.
pub(crate) fn partitions_of(name: &str) -> usize {
    name.rsplit('-')
        .next()
        .map_or(0, |n| n.parse().unwrap_or(0))
}

/// Creates and deletes topics for ever.
pub(crate) async fn churn(client: Client, auto_partitions: u32) {
    // A creation that a broken connection interrupted is retried.
    let mut retry: Option<String> = None;
    loop {
        let connection = client.connect().await;
        for _ in 0..=client.world.below(20) {
            let done = match client.world.below(10) {
                0..5 => {
                    let (number, partitions) = (client.world.below(2), client.world.below(2));
                    let fresh = format!("churn-{number}-{}", 1 + partitions);
                    let name = retry.take().unwrap_or(fresh);
                    let done = create(&client, &connection, &name).await;
                    retry = done.is_none().then_some(name);
                    done
                }
                5..8 => delete(&client, &connection).await,
                8 => {
                    let name = format!("auto-{}-{auto_partitions}", client.world.below(4));
                    observe(&client, &connection, Some(&name), true).await
                }
                _ => observe(&client, &connection, None, false).await,
            };
            if done.is_none() {
                break;
            }
            client.pause(0, 10).await;
        }
    }
}

/// The transaction checks do not model compaction.
const UNCOMPACTED: (&str, &str) = ("cleanup.policy", "delete");

fn config((key, value): (&'static str, &'static str)) -> CreatableTopicConfig {
    CreatableTopicConfig::default()
        .with_name(StrBytes::from_static_str(key))
        .with_value(Some(StrBytes::from_static_str(value)))
}

/// Creates a topic; `None` when the connection broke.
pub(crate) async fn create(client: &Client, connection: &Connection, name: &str) -> Option<i16> {
    let partitions = i32::try_from(partitions_of(name)).unwrap_or(1);
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(1)
        .with_configs(if txns::is_topic(name) {
            vec![config(UNCOMPACTED)]
        } else {
            Vec::new()
        });
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let request = ApiRequest::CreateTopics(Box::new(request));
    let response = client.call(connection, request, 7).await?;
    let ApiResponse::CreateTopics(response) = response else {
        client
            .history
            .violation("unexpected response to CreateTopics");
        return None;
    };
    let result = response.topics.first()?;
    client.world.note(&format!(
        "create {name}: {} {} by {}",
        result.error_code, result.topic_id, connection.server
    ));
    match ResponseError::try_from_code(result.error_code) {
        None => client
            .history
            .topic(result.topic_id, name, partitions_of(name)),
        Some(ResponseError::TopicAlreadyExists) => {}
        Some(error) if error.is_retriable() => {}
        Some(error) => {
            let message = format!("CreateTopics {name} returned {error:?}");
            client.history.violation(&message);
        }
    }
    Some(result.error_code)
}

pub(crate) async fn delete(client: &Client, connection: &Connection) -> Option<i16> {
    let topics = client.history.topics().into_iter();
    let churned: Vec<(Uuid, String)> = topics
        .filter(|(_, state)| !state.deleted && !state.name.starts_with("main"))
        .map(|(id, state)| (id, state.name))
        .collect();
    if churned.is_empty() {
        return Some(0);
    }
    let (id, name) = &churned[client.world.index(churned.len())];
    client.history.deleting(*id);
    let state = DeleteTopicState::default()
        .with_name(None)
        .with_topic_id(*id);
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![state])
        .with_timeout_ms(30_000);
    let request = ApiRequest::DeleteTopics(Box::new(request));
    let response = client.call(connection, request, 6).await?;
    let ApiResponse::DeleteTopics(response) = response else {
        client
            .history
            .violation("unexpected response to DeleteTopics");
        return None;
    };
    let code = response.responses.first()?.error_code;
    let server = connection.server;
    client
        .world
        .note(&format!("delete {name} {id}: {code} by {server}"));
    match ResponseError::try_from_code(code) {
        None => client.history.deleted(*id),
        Some(ResponseError::UnknownTopicId) => {}
        Some(error) if error.is_retriable() => {}
        Some(error) => {
            let message = format!("DeleteTopics {name} returned {error:?}");
            client.history.violation(&message);
        }
    }
    Some(code)
}

/// Checks topic metadata against the history; `None` when the connection broke.
async fn observe(
    client: &Client,
    connection: &Connection,
    name: Option<&str>,
    create: bool,
) -> Option<i16> {
    let before = client.history.topics();
    let topics = client.metadata(connection, name, create).await?;
    let newest = client.net.current() == Some(connection.server);
    for topic in topics {
        if topic.error_code != 0 {
            continue;
        }
        let gone = before
            .get(&topic.topic_id)
            .is_some_and(|state| state.deleted);
        if newest && gone {
            let message = format!("topic {} is back after its deletion", topic.topic_id);
            client.history.violation(&message);
        }
        record_topic(client, &topic);
    }
    Some(0)
}

/// Records a topic from a Metadata response, and checks that it has all its partitions.
pub(crate) fn record_topic(client: &Client, topic: &MetadataResponseTopic) {
    let name = topic.name.as_ref().map_or("", |name| name.as_str());
    if name == super::shares::dead_letters::TOPIC {
        return;
    }
    client
        .history
        .topic(topic.topic_id, name, topic.partitions.len());
    if topic.partitions.len() != partitions_of(name) {
        let message = format!("topic {name} has {} partitions", topic.partitions.len());
        client.history.violation(&message);
    }
}

/// Requests producer IDs for ever.
pub(crate) async fn request_producer_ids(client: Client) {
    loop {
        let connection = client.connect().await;
        let mut in_flight = std::collections::VecDeque::new();
        loop {
            while in_flight.len() < IDS_IN_FLIGHT {
                match connection.send(init_producer_id(), 4, Vec::new()).await {
                    Ok(wait) => in_flight.push_back(wait),
                    Err(_) => break,
                }
            }
            let Some(wait) = in_flight.pop_front() else {
                break;
            };
            match client.await_response(wait).await {
                Some(ApiResponse::InitProducerId(response)) if response.error_code == 0 => {
                    client.history.session(response.producer_id.0);
                }
                Some(_) => client.pause(1, 20).await,
                None => break,
            }
            if client.world.chance(10) {
                client.pause(0, 4).await;
            }
        }
    }
}
