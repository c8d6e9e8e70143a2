//! Pipelined requests get the same responses as if each had waited for the previous response.

use std::time::Duration;

use blackbox::raw::group::commit_request;
use blackbox::raw::{RawClient, decode_response, encode_request, ops};
use bytes::Bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteGroupsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListGroupsRequest, MetadataRequest,
    OffsetDeleteRequest, OffsetFetchRequest, ProduceRequest,
};
use kafka_protocol::protocol::Request;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::groups::{connect, group_id};
use crate::kit::{
    P, Target, end_offset, partition_responses, plain, produce_request, skipped_on_kafka, text,
};
use crate::reading::{fetch_request, partitions, records};

const TIMEOUT: Duration = Duration::from_mins(2);

/// An encoded request, and a function that summarizes its response for comparison.
struct Call {
    frame: Bytes,
    summarize: Box<dyn Fn(Bytes) -> String + Send>,
}

fn call<R: Request, S: std::fmt::Debug>(
    request: &R,
    version: i16,
    summarize: impl Fn(R::Response) -> S + Send + 'static,
) -> Call {
    Call {
        frame: encode_request(request, version, 0).unwrap(),
        summarize: Box::new(move |frame| {
            let (_, response) = decode_response::<R>(frame, version).unwrap();
            format!("{:?}", summarize(response))
        }),
    }
}

async fn receive(client: &mut RawClient, call: &Call) -> String {
    (call.summarize)(client.receive_frame().await.unwrap().unwrap())
}

/// Sends all requests in one write.
async fn pipelined(client: &mut RawClient, calls: &[Call]) -> Vec<String> {
    let frames: Vec<&[u8]> = calls.iter().map(|call| &call.frame[..]).collect();
    client.send_bytes(&frames.concat()).await.unwrap();
    let mut responses = Vec::new();
    for call in calls {
        responses.push(receive(client, call).await);
    }
    responses
}

async fn sequential(client: &mut RawClient, calls: &[Call]) -> Vec<String> {
    let mut responses = Vec::new();
    for call in calls {
        client.send_bytes(&call.frame).await.unwrap();
        responses.push(receive(client, call).await);
    }
    responses
}

/// A request about one topic or group.
#[derive(Debug, Clone, Copy)]
enum Op {
    CreateTopic(i32),
    DeleteTopic,
    CreatePartitions(i32),
    Metadata,
    Produce,
    IdempotentProduce(i32),
    ListOffsets,
    Fetch,
    DeleteRecords,
    OffsetCommit(i64),
    OffsetFetch,
    OffsetDelete,
    DeleteGroup,
    ListGroups,
    AlterConfigs(u32),
    DescribeConfigs,
}

/// An operation, and the index of its topic and group.
type Step = (Op, u8);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let op = prop_oneof![
        1 => (1..3).prop_map(Op::CreateTopic),
        1 => Just(Op::DeleteTopic),
        1 => (1..4).prop_map(Op::CreatePartitions),
        1 => Just(Op::Metadata),
        3 => Just(Op::Produce),
        3 => (0..4).prop_map(Op::IdempotentProduce),
        1 => Just(Op::ListOffsets),
        1 => Just(Op::Fetch),
        1 => Just(Op::DeleteRecords),
        3 => (0_i64..9).prop_map(Op::OffsetCommit),
        2 => Just(Op::OffsetFetch),
        1 => Just(Op::OffsetDelete),
        1 => Just(Op::DeleteGroup),
        1 => Just(Op::ListGroups),
        1 => (1_u32..9).prop_map(Op::AlterConfigs),
        1 => Just(Op::DescribeConfigs),
    ];
    proptest::collection::vec((op, 0_u8..2), 2..15)
}

impl Op {
    fn to_call(self, topic: &str, group: &str) -> Call {
        match self {
            Self::CreateTopic(count) => create(topic, count),
            Self::DeleteTopic => {
                let request = DeleteTopicsRequest::default()
                    .with_topic_names(vec![ops::topic_name(topic)])
                    .with_timeout_ms(60_000);
                call(&request, 5, |r| r.responses[0].error_code)
            }
            Self::CreatePartitions(count) => {
                let grown = CreatePartitionsTopic::default()
                    .with_name(ops::topic_name(topic))
                    .with_count(count)
                    .with_assignments(None);
                let request = CreatePartitionsRequest::default()
                    .with_topics(vec![grown])
                    .with_timeout_ms(60_000);
                call(&request, 1, |r| r.results[0].error_code)
            }
            Self::Metadata => describe(topic),
            Self::Produce => produce(topic, plain(1)),
            Self::IdempotentProduce(sequence) => produce(topic, P(77, 0, sequence, 1).batch()),
            Self::ListOffsets => list_offsets(topic),
            Self::Fetch => {
                let request = fetch_request(topic, &[(0, 0)]);
                call(&request, 12, |r| {
                    let seen = partitions(&r);
                    let summarize = |p| {
                        let bytes = records(p).len();
                        (p.error_code, p.high_watermark, p.log_start_offset, bytes)
                    };
                    seen.iter().map(summarize).collect::<Vec<_>>()
                })
            }
            Self::DeleteRecords => delete_records(topic, &[0]),
            Self::OffsetCommit(offset) => commit(group, topic, offset),
            Self::OffsetFetch => committed(group, topic),
            Self::OffsetDelete => {
                let partition = OffsetDeleteRequestPartition::default();
                let topic_request = OffsetDeleteRequestTopic::default()
                    .with_name(ops::topic_name(topic))
                    .with_partitions(vec![partition]);
                let request = OffsetDeleteRequest::default()
                    .with_group_id(group_id(group))
                    .with_topics(vec![topic_request]);
                call(&request, 0, |r| {
                    let partitions = r.topics.into_iter().flat_map(|t| t.partitions);
                    let codes: Vec<i16> = partitions.map(|p| p.error_code).collect();
                    (r.error_code, codes)
                })
            }
            Self::DeleteGroup => {
                let request =
                    DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
                call(&request, 1, |r| r.results[0].error_code)
            }
            Self::ListGroups => {
                let group = group.to_owned();
                call(&ListGroupsRequest::default(), 2, move |r| {
                    r.groups.iter().any(|g| g.group_id.as_str() == group)
                })
            }
            Self::AlterConfigs(hours) => {
                let ms = (u64::from(hours) * 3_600_000).to_string();
                let entry = AlterableConfig::default()
                    .with_name(text("retention.ms"))
                    .with_value(Some(text(&ms)));
                let resource = AlterConfigsResource::default()
                    .with_resource_type(2)
                    .with_resource_name(text(topic))
                    .with_configs(vec![entry]);
                let request =
                    IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
                call(&request, 1, |r| r.responses[0].error_code)
            }
            Self::DescribeConfigs => {
                let resource = DescribeConfigsResource::default()
                    .with_resource_type(2)
                    .with_resource_name(text(topic))
                    .with_configuration_keys(Some(vec![text("retention.ms")]));
                let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
                call(&request, 4, |r| {
                    let result = &r.results[0];
                    let values = result.configs.iter().map(|config| config.value.clone());
                    (result.error_code, values.collect::<Vec<_>>())
                })
            }
        }
    }
}

fn create(topic: &str, count: i32) -> Call {
    let topic = CreatableTopic::default()
        .with_name(ops::topic_name(topic))
        .with_num_partitions(count)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(60_000);
    call(&request, 5, |r| r.topics[0].error_code)
}

fn describe(topic: &str) -> Call {
    let topic = MetadataRequestTopic::default().with_name(Some(ops::topic_name(topic)));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false);
    call(&request, 12, |r| {
        (r.topics[0].error_code, r.topics[0].partitions.len())
    })
}

fn produce(topic: &str, batch: Bytes) -> Call {
    let request = produce_request(topic, &[(0, Some(batch))]).with_timeout_ms(60_000);
    call(&request, 9, |r| {
        (
            partition_responses(&r)[0].error_code,
            partition_responses(&r)[0].base_offset,
        )
    })
}

fn list_offsets(topic: &str) -> Call {
    let request = ops::list_request(topic, &[(0, ops::LATEST), (1, ops::EARLIEST)]);
    call(&request, 5, |r| {
        let partitions = r.topics.into_iter().flat_map(|topic| topic.partitions);
        let ends = partitions.map(|p| (p.error_code, p.offset));
        ends.collect::<Vec<_>>()
    })
}

/// Deletes the records below the high watermarks.
fn delete_records(topic: &str, indices: &[i32]) -> Call {
    let offsets: Vec<_> = indices.iter().map(|index| (*index, -1)).collect();
    let request = ops::trim_request(topic, &offsets).with_timeout_ms(60_000);
    call(&request, 2, |r| {
        let partitions = r.topics.into_iter().flat_map(|topic| topic.partitions);
        let mut lows: Vec<_> = partitions
            .map(|p| (p.partition_index, p.error_code, p.low_watermark))
            .collect();
        lows.sort_unstable();
        lows
    })
}

fn commit(group: &str, topic: &str, offset: i64) -> Call {
    let request = commit_request(group, ("", -1), topic, &[(0, offset)]);
    call(&request, 7, |r| r.topics[0].partitions[0].error_code)
}

fn committed(group: &str, topic: &str) -> Call {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(ops::topic_name(topic))
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(group_id(group))
        .with_topics(Some(vec![topic]));
    call(&request, 5, |r| {
        let partition = &r.topics[0].partitions[0];
        (partition.committed_offset, partition.error_code)
    })
}

#[tokio::test]
async fn pipelined_requests_get_the_same_responses_as_sequential_ones() {
    // Kafka creates topics some time after it responds.
    if skipped_on_kafka() {
        return;
    }
    let (fast, slow) = (Target::start(&[]), Target::start(&[]));
    let connect = async |target: &Target| target.connect().await.with_timeout(TIMEOUT);
    let (mut fast, mut slow) = (connect(&fast).await, connect(&slow).await);
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    for case in 0..64_usize {
        let steps = steps().new_tree(&mut runner).unwrap().current();
        let calls = || -> Vec<Call> {
            let name = |which: &str, n: u8| format!("order-{case}-{which}-{n}");
            let first = (0..2).map(|n| create(&name("topic", n), 2));
            let steps = steps
                .iter()
                .map(|(op, n)| op.to_call(&name("topic", *n), &name("group", *n)));
            first.take(case % 3).chain(steps).collect()
        };
        let expected = sequential(&mut slow, &calls()).await;
        let got = pipelined(&mut fast, &calls()).await;
        assert_eq!(got, expected, "{case}: {steps:?}");
    }
}

/// A request that must run alone waits for the previous one, which another task completes. A lost
/// wake-up there is rare, and needs threads that compete for the cores.
#[test]
#[ignore = "stage stores: is slow"]
fn request_waiting_for_its_predecessor_never_misses_the_wakeup() {
    let race = async || {
        let target = Target::start(&[("store", "memory:")]);
        let mut client = target.with_topic("order-race", 1).await;
        let pair = |_| [produce("order-race", plain(1)), describe("order-race")];
        let calls: Vec<_> = (0..250).flat_map(pair).collect();
        for round in 1..=blackbox::scaled(20, 200) {
            let responses = pipelined(&mut client, &calls).await;
            assert_eq!(responses[498], format!("(0, {})", round * 250 - 1));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(race()));
        }
    });
}

#[tokio::test]
async fn offset_fetch_sees_an_earlier_pipelined_commit() {
    let target = Target::shared();
    target.with_topic("order-offsets", 1).await;
    let mut client = connect(&target, "order-offsets").await;
    for offset in 0..20 {
        let (group, topic) = ("order-offsets", "order-offsets");
        let both = [commit(group, topic, offset), committed(group, topic)];
        let responses = pipelined(&mut client, &both).await;
        assert_eq!(responses, ["0".to_owned(), format!("({offset}, 0)")]);
    }
}

#[tokio::test]
async fn requests_see_an_earlier_pipelined_create_topics() {
    if skipped_on_kafka() {
        return;
    }
    let target = Target::shared();
    let mut client = target.connect().await;
    for n in 0..5 {
        let topic = format!("order-topic-{n}");
        let all = [
            create(&topic, 2),
            describe(&topic),
            produce(&topic, plain(1)),
            list_offsets(&topic),
            Op::DeleteTopic.to_call(&topic, ""),
            describe(&topic),
        ];
        let responses = pipelined(&mut client, &all).await;
        let expected = ["0", "(0, 2)", "(0, 0)", "[(0, 1), (0, 0)]", "0", "(3, 0)"];
        assert_eq!(responses, expected, "{n}");
    }
}

#[tokio::test]
async fn delete_records_spares_a_later_pipelined_produce() {
    let target = Target::shared();
    let mut client = target.with_topic("order-trim", 8).await;
    let all: Vec<(i32, Option<Bytes>)> = (0..8).map(|index| (index, Some(plain(1)))).collect();
    let fill = produce_request("order-trim", &all);
    client.call(&fill, 9).await.unwrap();
    let last = || {
        let request = produce_request("order-trim", &[(7, Some(plain(1)))]);
        call(&request, 9, |r| {
            (
                partition_responses(&r)[0].error_code,
                partition_responses(&r)[0].base_offset,
            )
        })
    };
    for round in 1..4 {
        let both = [
            delete_records("order-trim", &[0, 1, 2, 3, 4, 5, 6, 7]),
            last(),
        ];
        let responses = pipelined(&mut client, &both).await;
        let lows: Vec<_> = (0..7)
            .map(|index| (index, 0, 1))
            .chain([(7, 0, round)])
            .collect();
        assert_eq!(responses[0], format!("{lows:?}"));
        assert_eq!(responses[1], format!("(0, {round})"));
        let starts = ops::list_offsets(&mut client, "order-trim", 8, ops::EARLIEST);
        assert_eq!(starts.await.unwrap()[7], i64::from(round));
    }
}

#[tokio::test]
async fn long_poll_does_not_see_a_later_pipelined_produce() {
    let target = Target::shared();
    let mut client = target.with_topic("order-poll", 1).await;
    let poll = fetch_request("order-poll", &[(0, 0)]).with_max_wait_ms(500);
    let poll = call(&poll, 12, |r| {
        (partitions(&r)[0].high_watermark, r.error_code)
    });
    let both = [poll, produce("order-poll", plain(1))];
    let responses = pipelined(&mut client, &both).await;
    assert_eq!(responses, ["(0, 0)", "(0, 0)"]);
}

#[tokio::test]
async fn list_offsets_sees_an_earlier_produce_with_acks_zero() {
    let target = Target::shared();
    let mut client = target.with_topic("order-silent", 1).await;
    for end in 1..=20 {
        let request = produce_request("order-silent", &[(0, Some(plain(1)))]);
        let silent = encode_request::<ProduceRequest>(&request.with_acks(0), 9, 0).unwrap();
        client.send_bytes(&silent).await.unwrap();
        assert_eq!(end_offset(&mut client, "order-silent").await, end);
    }
}
