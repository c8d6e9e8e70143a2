//! Fetch sessions (KIP-227).

use blackbox::raw::{RawClient, ops};
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use crate::idempotence::topic_id;
use crate::kit::{Target, plain, produce};
use crate::reading::{fetch_request, partitions, records};

const VERSION: i16 = 12;

/// An incremental request that changes nothing.
fn incremental(id: i32, epoch: i32) -> FetchRequest {
    fetch_request("", &[])
        .with_topics(Vec::new())
        .with_session_id(id)
        .with_session_epoch(epoch)
}

async fn call(client: &mut RawClient, request: &FetchRequest) -> FetchResponse {
    client.call(request, VERSION).await.unwrap()
}

/// Opens a session over partitions 0 and 1, both at offset 0.
async fn open(client: &mut RawClient, topic: &str) -> i32 {
    let request = fetch_request(topic, &[(0, 0), (1, 0)]).with_session_epoch(0);
    let response = call(client, &request).await;
    assert_eq!(response.error_code, 0);
    assert_ne!(response.session_id, 0);
    assert_eq!(partitions(&response).len(), 2, "a full response");
    response.session_id
}

fn indices(response: &FetchResponse) -> Vec<i32> {
    partitions(response)
        .iter()
        .map(|p| p.partition_index)
        .collect()
}

#[tokio::test]
async fn incremental_response_has_only_changed_partitions() {
    let target = Target::shared();
    let mut client = target.with_topic("session", 2).await;
    let id = open(&mut client, "session").await;
    let quiet = call(&mut client, &incremental(id, 1)).await;
    assert_eq!((quiet.error_code, quiet.session_id), (0, id));
    assert!(quiet.responses.is_empty());

    assert_eq!(produce(&mut client, "session", plain(2)).await, (0, 0));
    let changed = call(&mut client, &incremental(id, 2)).await;
    assert_eq!(indices(&changed), [0]);
    assert!(!records(&partitions(&changed)[0]).is_empty());

    // The consumer advances to the end offset, where nothing has changed.
    let moved = fetch_request("session", &[(0, 2)])
        .with_session_id(id)
        .with_session_epoch(3);
    let response = call(&mut client, &moved).await;
    assert!(response.responses.is_empty());

    // Changes to a forgotten partition are not reported.
    let forget = ForgottenTopic::default()
        .with_topic(ops::topic_name("session"))
        .with_partitions(vec![0]);
    let request = incremental(id, 4).with_forgotten_topics_data(vec![forget]);
    assert_eq!(call(&mut client, &request).await.error_code, 0);
    assert_eq!(produce(&mut client, "session", plain(1)).await, (0, 2));
    let response = call(&mut client, &incremental(id, 5)).await;
    assert!(response.responses.is_empty());
}

#[tokio::test]
async fn partition_both_added_and_forgotten_is_forgotten() {
    let target = Target::shared();
    let topic = "wanted-and-forgotten";
    let mut client = target.with_topic(topic, 3).await;
    let id = open(&mut client, topic).await;
    // Partition 1 is in the session, and partition 2 is not.
    let forget = ForgottenTopic::default()
        .with_topic(ops::topic_name(topic))
        .with_partitions(vec![1, 2]);
    let request = fetch_request(topic, &[(1, 0), (2, 0)])
        .with_session_id(id)
        .with_session_epoch(1)
        .with_forgotten_topics_data(vec![forget]);
    let response = call(&mut client, &request).await;
    assert_eq!((response.error_code, response.session_id), (0, id));
    assert!(response.responses.is_empty());
    for partition in [0, 1, 2] {
        let sent = ops::produce(&mut client, topic, partition, plain(1)).await;
        assert_eq!(sent.unwrap().error_code, 0);
    }
    let changed = call(&mut client, &incremental(id, 2)).await;
    assert_eq!(indices(&changed), [0]);
}

#[tokio::test]
async fn new_high_watermark_alone_counts_as_a_change() {
    let target = Target::shared();
    let mut client = target.with_topic("watermark", 2).await;
    assert_eq!(produce(&mut client, "watermark", plain(1)).await, (0, 0));
    let request = fetch_request("watermark", &[(0, 1), (1, 0)]).with_session_epoch(0);
    let opened = call(&mut client, &request).await;
    let id = opened.session_id;
    assert_eq!(produce(&mut client, "watermark", plain(1)).await, (0, 1));
    // Fetch at the new end offset: no records, but a high watermark that the session has not seen.
    let moved = fetch_request("watermark", &[(0, 2)])
        .with_session_id(id)
        .with_session_epoch(1);
    let response = call(&mut client, &moved).await;
    assert_eq!(indices(&response), [0]);
    let partition = &partitions(&response)[0];
    assert_eq!((partition.high_watermark, records(partition).len()), (2, 0));
}

#[tokio::test]
async fn unknown_sessions_and_wrong_epochs() {
    let target = Target::shared();
    let mut client = target.with_topic("epochs-of-sessions", 2).await;
    let id = open(&mut client, "epochs-of-sessions").await;
    for (request, code) in [
        (incremental(id, 5), 71),
        (incremental(id, 2), 71),
        // Only epoch -1 means sessionless.
        (incremental(id, -2), 71),
        (incremental(id, i32::MIN), 71),
        (incremental(0, -2), 70),
        (incremental(id.wrapping_add(12_345), 1), 70),
    ] {
        let response = call(&mut client, &request).await;
        assert_eq!((response.error_code, response.session_id), (code, 0));
        assert!(response.responses.is_empty());
    }
    // A wrong epoch does not close the session. The right one is still accepted, once.
    assert_eq!(call(&mut client, &incremental(id, 1)).await.error_code, 0);
    assert_eq!(call(&mut client, &incremental(id, 1)).await.error_code, 71);
    assert_eq!(call(&mut client, &incremental(id, 2)).await.error_code, 0);
    // Epoch -1 closes it.
    let close = fetch_request("epochs-of-sessions", &[(0, 0)]).with_session_id(id);
    let response = call(&mut client, &close).await;
    assert_eq!((response.error_code, response.session_id), (0, 0));
    assert_eq!(indices(&response), [0]);
    assert_eq!(call(&mut client, &incremental(id, 3)).await.error_code, 70);
}

#[tokio::test]
async fn session_cannot_mix_topic_names_and_ids() {
    let target = Target::shared();
    let mut client = target.with_topic("names-or-ids", 2).await;
    let id = open(&mut client, "names-or-ids").await;
    let by_id = client.call(&incremental(id, 1), 13).await.unwrap();
    assert_eq!(by_id.error_code, 106);
    let topic = topic_id(&mut client, "names-or-ids").await;
    let mut request = fetch_request("", &[(0, 0)]).with_session_epoch(0);
    request.topics[0].topic_id = topic;
    let opened = client.call(&request, 13).await.unwrap();
    assert_ne!(opened.session_id, 0);
    let response = call(&mut client, &incremental(opened.session_id, 1)).await;
    assert_eq!(response.error_code, 106);
}

#[tokio::test]
async fn fetch_is_sessionless_without_cache_slots() {
    let target = Target::start(&[("max.incremental.fetch.session.cache.slots", "0")]);
    let mut client = target.with_topic("no-slot", 1).await;
    let request = fetch_request("no-slot", &[(0, 0)]).with_session_epoch(0);
    let response = call(&mut client, &request).await;
    assert_eq!((response.error_code, response.session_id), (0, 0));
    assert_eq!(indices(&response), [0]);
    let none = fetch_request("no-slot", &[(0, 0)]);
    assert_eq!(call(&mut client, &none).await.session_id, 0);
}
