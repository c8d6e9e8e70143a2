//! Every API, in every version, for a principal with exactly the required permissions, and for one
//! that lacks each of them in turn.

use std::fmt::Debug;
use std::ops::RangeInclusive;

use blackbox::raw::{ops, txn};
use bytes::Bytes;
use gateway_formats::messages::{StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest};
use kafka_protocol::protocol::Request;
use uuid::Uuid;

use super::{
    ALTER, CREATE, DELETE, DESCRIBE, GROUP, Permission, READ, TOPIC, TXN, WRITE, allow, codes, n,
    start,
};
use crate::apis::SUPPORTED_APIS;
use crate::kit::{P, plain};
use crate::share::codec::{self, Flags};

/// A required permission, and the error code returned without it.
type Requirement = (Permission, i16);

struct Row {
    key: i16,
    versions: RangeInclusive<i16>,
    needs: Vec<Requirement>,
    encode: Box<dyn Fn(i16) -> Vec<u8>>,
    decode: fn(Bytes, i16) -> Box<dyn Debug>,
}

fn row<R: Request<Response: Debug + 'static>>(
    versions: RangeInclusive<i16>,
    needs: &[Requirement],
    build: impl Fn(i16) -> R + 'static,
) -> Row {
    Row {
        key: R::KEY,
        versions,
        needs: needs.to_vec(),
        encode: Box::new(move |version| codec::encode(&build(version), version, Flags::default())),
        decode: |frame, version| Box::new(codec::decode::<R>(&frame, version).0),
    }
}

/// Rows, each as `VERSIONS NEEDS => Request: FIELDS;`.
macro_rules! rows {
    ($($versions:expr, $needs:expr => $name:ident { $($fields:tt)* };)*) => {
        vec![$(row($versions, &$needs, move |_| request!($name: $($fields)*))),*]
    };
}

fn rows(id: Uuid) -> Vec<Row> {
    const ALL: RangeInclusive<i16> = 0..=99;
    let topic = |operation| ((TOPIC, "t", operation), 29);
    let missing = |operation| ((TOPIC, "missing", operation), 29);
    let group = |operation| ((GROUP, "g", operation), 30);
    let share = |operation| ((GROUP, "s", operation), 30);
    let txn = |operation| ((TXN, "x", operation), 53);
    let cluster = |operation| ((4, "kafka-cluster", operation), 31);
    let (cluster_action, describe_configs, alter_configs) = (9, 10, 11);
    let transactional = || {
        let mut spec = P(77, 0, 0, 1).spec();
        spec.attributes = txn::TRANSACTIONAL;
        Some(spec.build())
    };
    let heartbeat = row(ALL, &[share(READ), topic(DESCRIBE)], |_| {
        let mut topology = crate::streams::topology("t");
        topology.subtopologies.truncate(1);
        topology.subtopologies[0].repartition_sink_topics.clear();
        StreamsGroupHeartbeatRequest {
            group_id: n("s"),
            topology: Some(topology),
            ..Default::default()
        }
    });
    let describe = row(ALL, &[share(DESCRIBE)], |_| StreamsGroupDescribeRequest {
        group_ids: vec![n("s")],
        ..Default::default()
    });
    let others = rows! {
        3..=12, [topic(WRITE)] => ProduceRequest { acks = -1, timeout_ms = 9000,
            topic_data[name = n("t"), partition_data[records = Some(plain(1))]] };
        13..=13, [topic(WRITE)] => ProduceRequest { acks = -1, timeout_ms = 9000,
            topic_data[topic_id = id, partition_data[records = Some(plain(1))]] };
        3..=12, [txn(WRITE), missing(WRITE)] => ProduceRequest { acks = -1,
            transactional_id = Some(n("x")),
            topic_data[name = n("missing"), partition_data[records = transactional()]] };
        4..=12, [topic(READ)] => FetchRequest { topics[topic = n("t"), partitions[partition = 0]] };
        13..=18, [topic(READ)] => FetchRequest { topics[topic_id = id, partitions[partition = 0]] };
        4..=12, [(cluster(cluster_action).0, 29)] => FetchRequest { replica_id = 9.into(),
            topics[topic = n("t"), partitions[partition = 0]] };
        ALL, [topic(DESCRIBE)] => ListOffsetsRequest { replica_id = (-1).into(),
            topics[name = n("t"), partitions[timestamp = -1]] };
        ALL, [topic(DESCRIBE)] => MetadataRequest { topics?[name = Some(n("t"))] };
        12..=13, [topic(DESCRIBE)] => MetadataRequest { topics?[name = None, topic_id = id] };
        4..=13, [missing(DESCRIBE)] => MetadataRequest { allow_auto_topic_creation = false,
            topics?[name = Some(n("missing"))] };
        ALL, [group(READ), topic(READ)] => OffsetCommitRequest { group_id = n("g"),
            topics[name = n("t"), partitions[committed_offset = 1]] };
        0..=7, [group(DESCRIBE), topic(DESCRIBE)] => OffsetFetchRequest { group_id = n("g"),
            topics?[name = n("t"), partition_indexes = vec![0]] };
        8..=9, [group(DESCRIBE), topic(DESCRIBE)] => OffsetFetchRequest {
            groups[group_id = n("g"), topics?[name = n("t"), partition_indexes = vec![0]]] };
        0..=3, [group(DESCRIBE)] => FindCoordinatorRequest { key = n("g") };
        4..=6, [txn(DESCRIBE)] => FindCoordinatorRequest { key_type = 1,
            coordinator_keys = vec![n("x")] };
        ALL, [group(READ)] => JoinGroupRequest { group_id = n("g"), session_timeout_ms = 1 };
        ALL, [group(READ)] => HeartbeatRequest { group_id = n("g") };
        ALL, [group(READ)] => LeaveGroupRequest { group_id = n("g") };
        0..=4, [group(READ)] => SyncGroupRequest { group_id = n("g") };
        5..=5, [group(READ)] => SyncGroupRequest { group_id = n("g"), protocol_type = n("t"),
            protocol_name = n("n") };
        ALL, [group(DESCRIBE)] => DescribeGroupsRequest { groups = vec![n("g")] };
        ALL, [] => ListGroupsRequest { states_filter = vec![] };
        ALL, [] => SaslHandshakeRequest { mechanism = n("PLAIN") };
        0..=2, [] => ApiVersionsRequest { client_software_name = n("") };
        ALL, [missing(CREATE)] => CreateTopicsRequest { validate_only = true, timeout_ms = 9000,
            topics[name = n("missing"), num_partitions = 0, replication_factor = 1] };
        1..=5, [missing(DELETE)] => DeleteTopicsRequest { timeout_ms = 9000,
            topic_names = vec![n("missing")] };
        6..=6, [missing(DELETE)] => DeleteTopicsRequest { timeout_ms = 9000,
            topics[name = Some(n("missing"))] };
        ALL, [topic(DELETE)] => DeleteRecordsRequest { timeout_ms = 9000,
            topics[name = n("t"), partitions[offset = 0]] };
        ALL, [txn(WRITE)] => InitProducerIdRequest { transactional_id = Some(n("x")),
            transaction_timeout_ms = 9000 };
        ALL, [cluster(12)] => InitProducerIdRequest { transactional_id = None };
        ALL, [(topic(WRITE).0, 31)] => InitProducerIdRequest { transactional_id = None };
        ALL, [topic(DESCRIBE)] => OffsetForLeaderEpochRequest {
            topics[topic = n("t"), partitions[partition = 0]] };
        0..=3, [txn(WRITE), topic(WRITE)] => AddPartitionsToTxnRequest {
            v3_and_below_transactional_id = n("x"), v3_and_below_producer_id = 999_999.into(),
            v3_and_below_topics[name = n("t"), partitions = vec![0]] };
        4..=5, [cluster(cluster_action)] => AddPartitionsToTxnRequest {
            transactions[transactional_id = n("y"), topics[name = n("t"), partitions = vec![0]]] };
        ALL, [txn(WRITE), group(READ)] => AddOffsetsToTxnRequest { transactional_id = n("x"),
            producer_id = 999_999.into(), group_id = n("g") };
        ALL, [txn(WRITE)] => EndTxnRequest { transactional_id = n("x"),
            producer_id = 999_999.into() };
        ALL, [cluster(ALTER)] => WriteTxnMarkersRequest {
            markers[topics[name = n("missing"), partition_indexes = vec![0]]] };
        ALL, [cluster(cluster_action)] => WriteTxnMarkersRequest {
            markers[topics[name = n("missing"), partition_indexes = vec![0]]] };
        ALL, [txn(WRITE), group(READ), missing(READ)] => TxnOffsetCommitRequest {
            transactional_id = n("x"), group_id = n("g"),
            topics[name = n("missing"), partitions[committed_offset = 1]] };
        ALL, [cluster(DESCRIBE)] => DescribeAclsRequest { resource_type_filter = 1,
            pattern_type_filter = 1, operation = 1, permission_type = 1 };
        ALL, [cluster(ALTER)] => CreateAclsRequest { creations[resource_type = 2,
            resource_name = n("o"), resource_pattern_type = 3, principal = n("User:o"),
            host = n("*"), operation = 3, permission_type = 3] };
        ALL, [cluster(ALTER)] => DeleteAclsRequest { filters[resource_type_filter = 1,
            pattern_type_filter = 1, operation = 1, permission_type = 1] };
        ALL, [topic(describe_configs)] => DescribeConfigsRequest {
            resources[resource_type = 2, resource_name = n("t")] };
        ALL, [cluster(describe_configs)] => DescribeConfigsRequest { resources[resource_type = 4] };
        ALL, [group(describe_configs)] => DescribeConfigsRequest {
            resources[resource_type = 32, resource_name = n("g")] };
        ALL, [topic(alter_configs)] => AlterConfigsRequest { validate_only = true,
            resources[resource_type = 2, resource_name = n("t")] };
        ALL, [cluster(ALTER)] => AlterReplicaLogDirsRequest {
            dirs[topics[name = n("t"), partitions = vec![0]]] };
        3..=4, [cluster(DESCRIBE)] => DescribeLogDirsRequest { topics = None };
        1..=2, [] => DescribeLogDirsRequest { topics = None };
        ALL, [] => SaslAuthenticateRequest { auth_bytes = Bytes::new() };
        ALL, [topic(ALTER)] => CreatePartitionsRequest { validate_only = true, timeout_ms = 9000,
            topics[name = n("t"), count = 2, assignments = None] };
        ALL, [((GROUP, "missing", DELETE), 30)] => DeleteGroupsRequest {
            groups_names = vec![n("missing")] };
        ALL, [cluster(ALTER)] => ElectLeadersRequest {
            topic_partitions?[topic = n("t"), partitions = vec![0]] };
        ALL, [cluster(alter_configs)] => IncrementalAlterConfigsRequest { validate_only = true,
            resources[resource_type = 4] };
        ALL, [topic(alter_configs)] => IncrementalAlterConfigsRequest { validate_only = true,
            resources[resource_type = 2, resource_name = n("t")] };
        ALL, [cluster(ALTER)] => AlterPartitionReassignmentsRequest {
            topics[name = n("t"), partitions[replicas = None]] };
        ALL, [cluster(DESCRIBE)] => ListPartitionReassignmentsRequest { topics = None };
        ALL, [group(DELETE), topic(READ)] => OffsetDeleteRequest { group_id = n("g"),
            topics[name = n("t"), partitions[partition_index = 0]] };
        ALL, [cluster(describe_configs)] => DescribeClientQuotasRequest { strict = false };
        ALL, [cluster(alter_configs)] => AlterClientQuotasRequest { validate_only = true,
            entries[entity[entity_type = n("user"), entity_name = None]] };
        ALL, [cluster(DESCRIBE)] => DescribeUserScramCredentialsRequest {
            users?[name = n("o")] };
        ALL, [cluster(ALTER)] => AlterUserScramCredentialsRequest {
            deletions[name = n("o"), mechanism = 1] };
        ALL, [cluster(DESCRIBE)] => DescribeQuorumRequest {
            topics[topic_name = n("__cluster_metadata"), partitions[partition_index = 0]] };
        ALL, [cluster(ALTER)] => UpdateFeaturesRequest {
            feature_updates[feature = n("no.such.version"), max_version_level = 1] };
        ALL, [] => DescribeClusterRequest { include_cluster_authorized_operations = true };
        ALL, [topic(READ)] => DescribeProducersRequest {
            topics[name = n("t"), partition_indexes = vec![0]] };
        ALL, [txn(DESCRIBE)] => DescribeTransactionsRequest { transactional_ids = vec![n("x")] };
        ALL, [] => ListTransactionsRequest { state_filters = vec![] };
        ALL, [group(READ), topic(DESCRIBE)] => ConsumerGroupHeartbeatRequest { group_id = n("g"),
            member_epoch = 5, subscribed_topic_names = Some(vec![n("t")]) };
        ALL, [group(DESCRIBE)] => ConsumerGroupDescribeRequest { group_ids = vec![n("g")] };
        0..=0, [cluster(describe_configs)] => ListConfigResourcesRequest {
            resource_types = vec![] };
        1..=1, [cluster(describe_configs)] => ListConfigResourcesRequest {
            resource_types = vec![2] };
        ALL, [topic(DESCRIBE)] => DescribeTopicPartitionsRequest { topics[name = n("t")] };
        ALL, [share(READ), topic(DESCRIBE)] => ShareGroupHeartbeatRequest { group_id = n("s"),
            member_id = n("m"), member_epoch = 5, subscribed_topic_names = Some(vec![n("t")]) };
        ALL, [share(DESCRIBE)] => ShareGroupDescribeRequest { group_ids = vec![n("s")] };
        ALL, [share(READ), topic(READ)] => ShareFetchRequest { group_id = Some(n("s")),
            member_id = n("m"), topics[topic_id = id, partitions[partition_index = 0]] };
        ALL, [share(READ)] => ShareAcknowledgeRequest { group_id = Some(n("s")),
            member_id = n("m") };
        ALL, [share(DESCRIBE), topic(DESCRIBE)] => DescribeShareGroupOffsetsRequest {
            groups[group_id = n("s"), topics?[topic_name = n("t"), partitions = vec![0]]] };
        ALL, [share(READ), topic(READ)] => AlterShareGroupOffsetsRequest { group_id = n("s"),
            topics[topic_name = n("t"), partitions[partition_index = 0]] };
        ALL, [share(DELETE), topic(READ)] => DeleteShareGroupOffsetsRequest { group_id = n("s"),
            topics[topic_name = n("t")] };
    };
    others.into_iter().chain([heartbeat, describe]).collect()
}

/// The fields of a denied response that have the valid value 0 where Kafka sends -1.
fn zeros(key: i16, version: i16, response: &impl Debug) -> Vec<&'static str> {
    let mut fields = match (key, version) {
        (10, ..4) => vec!["node_id", "port"],
        (78 | 90, _) => vec!["offset"],
        (22 | 26, _) => vec!["producer_id", "producer_epoch"],
        _ => vec!["offset", "watermark", "leader_epoch", "generation_id"],
    };
    let text = format!("{response:?}");
    fields.retain(|it| text.contains(&format!("{it}: 0,")));
    fields
}

#[test]
fn every_api_has_a_row() {
    let rows = rows(Uuid::nil());
    for (key, ..) in SUPPORTED_APIS {
        assert!(rows.iter().any(|row| row.key == key), "API key {key}");
    }
}

#[tokio::test]
async fn every_api_requires_the_same_acls_as_kafka() {
    // User `uR-L` has the permissions of row R, except the one at index L.
    let users = rows(Uuid::nil()).into_iter().enumerate();
    let users =
        users.flat_map(|(at, row)| (0..=row.needs.len()).map(move |it| format!("{at}-{it}")));
    let users: Vec<_> = users.map(|it| format!("u{it}")).collect();
    let (target, secured) = start(&users, &[]);
    let mut admin = target.with_topic("t", 1).await;
    let rows = rows(ops::metadata(&mut admin, "t").await.unwrap().topics[0].topic_id);
    let cases = rows
        .iter()
        .flat_map(|row| (0..=row.needs.len()).map(move |lacks| (row, lacks)));
    let cases: Vec<_> = cases.zip(&users).collect();
    let grants = cases.iter().flat_map(|((row, lacks), user)| {
        let held = row
            .needs
            .iter()
            .enumerate()
            .filter(move |(at, _)| at != lacks);
        held.map(|(_, need)| (user.as_str(), need.0))
    });
    allow(&mut admin, &grants.collect::<Vec<_>>()).await;
    txn::await_coordinator(&mut admin, "x").await.unwrap();
    super::acls::commit(&mut admin, "g", "t").await;
    let mut wrong = Vec::new();
    for ((row, lacks), user) in cases {
        let (key, min, max) = SUPPORTED_APIS
            .into_iter()
            .find(|it| it.0 == row.key)
            .unwrap();
        let mut client = secured.connect(user).await;
        for version in (min..=max).filter(|it| row.versions.contains(it)) {
            client.send_frame(&(row.encode)(version)).await.unwrap();
            let Some(frame) = client.receive_frame().await.unwrap() else {
                wrong.push(format!("key {key} v{version} lacking {lacks}: closed"));
                break;
            };
            let response = (row.decode)(frame, version);
            let found = codes(&response);
            if lacks < row.needs.len() {
                let zeros = zeros(key, version, &response).into_iter();
                wrong.extend(zeros.map(|field| format!("key {key} v{version}: {field} is 0")));
            }
            let is_right = match row.needs.get(lacks) {
                Some((_, code)) => found == [*code],
                None => !found.iter().any(|code| [29, 30, 31, 53].contains(code)),
            };
            if !is_right {
                wrong.push(format!("key {key} v{version} lacking {lacks}: {found:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    target.assert_log_clean(&[]);
}
