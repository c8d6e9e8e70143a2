//! Mirror topics and faults through the embedded library.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use gateway::api::{ApiRequest, ApiResponse, ConnectionContext, RequestContext, Staged};
use gateway::{FaultRule, Gateway, import};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, ProduceRequest, TopicName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The first error code of the response to a request that seems to come from `peer`.
async fn call(gateway: &Gateway, peer: &str, version: i16, request: ApiRequest) -> i16 {
    let context = RequestContext {
        connection: Arc::new(ConnectionContext {
            id: 1,
            peer: format!("{peer}:1").parse().ok(),
            local: None,
            listener: 0,
            software: OnceLock::new(),
            turns: gateway::turns::Turns::default(),
        }),
        version,
        client_id: None,
        received: Duration::ZERO,
        admitted: gateway::admitted::RequestMemory::default(),
    };
    let response = match gateway.broker().call(&context, request).await {
        Staged::Now(response) => Some(response),
        Staged::Later(response) => Some(response.await),
        _ => None,
    };
    match response {
        Some(ApiResponse::CreateTopics(it)) => it.topics[0].error_code,
        Some(ApiResponse::Produce(it)) => it.responses[0].partition_responses[0].error_code,
        _ => i16::MIN,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_hosts_manage_mirrors() {
    let builder = Gateway::builder()
        .ephemeral()
        .set(import::HOSTS_CONFIG, "192.0.2.0/28");
    let gateway = builder.start().await.unwrap();
    let config = CreatableTopicConfig::default()
        .with_name(import::SOURCE_CONFIG.into())
        .with_value(Some("a/b".into()));
    let topic = CreatableTopic::default()
        .with_name(TopicName("t".into()))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![config]);
    let create = CreateTopicsRequest::default().with_topics(vec![topic]);
    let peers = [("192.0.2.16", 31), ("192.0.2.15", 0)];
    for (peer, code) in peers {
        let request = ApiRequest::CreateTopics(Box::new(create.clone()));
        assert_eq!(call(&gateway, peer, 7, request).await, code);
    }
    let topic = TopicProduceData::default()
        .with_topic_id(gateway.broker().topics()[0].id)
        .with_partition_data(vec![PartitionProduceData::default()]);
    let probe = ProduceRequest::default()
        .with_acks(import::ACKS)
        .with_topic_data(vec![topic]);
    for (peer, code) in peers {
        let request = ApiRequest::Produce(Box::new(probe.clone()));
        assert_eq!(call(&gateway, peer, import::VERSION, request).await, code);
    }
    assert!(gateway.faults().is_none());
    gateway.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_injects_faults() {
    let builder = Gateway::builder().ephemeral().set("enable.faults", "true");
    let gateway = builder.start().await.unwrap();
    let mut rule = FaultRule::new("disconnect");
    (rule.api, rule.nth) = (Some("ListGroups".to_owned()), Some(2));
    gateway.faults().unwrap().add(rule).unwrap();
    let mut stream = tokio::net::TcpStream::connect(&gateway.addresses().kafka)
        .await
        .unwrap();
    // ListGroups v0, without a client id.
    let request = [0, 0, 0, 10, 0, 16, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
    stream.write_all(&request.repeat(3)).await.unwrap();
    let mut responses = Vec::new();
    stream.read_to_end(&mut responses).await.unwrap();
    assert_eq!(responses[..8], [0, 0, 0, 10, 0, 0, 0, 7]);
    assert_eq!(responses.len(), 14);
    assert_eq!(gateway.faults().unwrap().list()[0].fired, 1);
    gateway.shutdown().await;
}
