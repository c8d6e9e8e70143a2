//! DescribeLogDirs, AlterReplicaLogDirs and ListConfigResources.

use std::collections::BTreeMap;

use blackbox::raw::{RawClient, ops};
use bytes::Bytes;
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, ListConfigResourcesRequest};

use crate::kit::{Target, differs, on_kafka, plain, produce};
use crate::tools::tool;

/// Describes the only log directory, for the given partitions or for all.
async fn describe_log_dir(
    client: &mut RawClient,
    version: i16,
    requested: Option<&[(&str, &[i32])]>,
) -> DescribeLogDirsResult {
    let topics = requested.map(|requested| {
        let topics = requested.iter().map(|(name, partitions)| {
            DescribableLogDirTopic::default()
                .with_topic(ops::topic_name(name))
                .with_partitions(partitions.to_vec())
        });
        topics.collect()
    });
    let request = DescribeLogDirsRequest::default().with_topics(topics);
    let mut response = client.call(&request, version).await.unwrap();
    assert_eq!(response.error_code, 0, "v{version}");
    assert_eq!(response.results.len(), 1, "v{version}");
    let directory = response.results.remove(0);
    assert_eq!(directory.error_code, 0, "v{version}");
    directory
}

/// Stored size of a batch. Fencepost adds a journal frame header.
fn stored_size(batch: &Bytes) -> i64 {
    let header = differs("log-dir-sizes", 0, 64);
    i64::try_from(batch.len()).unwrap() + header
}

/// Size in bytes of every partition, by index.
fn sizes(topic: &DescribeLogDirsTopic) -> BTreeMap<i32, i64> {
    let partitions = topic.partitions.iter();
    let sizes = partitions.map(|partition| {
        assert_eq!((partition.offset_lag, partition.is_future_key), (0, false));
        (partition.partition_index, partition.partition_size)
    });
    sizes.collect()
}

fn names(directory: &DescribeLogDirsResult) -> Vec<&str> {
    let mut names: Vec<&str> = directory.topics.iter().map(|t| t.name.as_str()).collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn a_replica_can_be_moved_only_to_the_directory_that_it_is_in() {
    let target = Target::shared();
    let mut client = target.with_topic("dirs-alter", 2).await;
    let own = describe_log_dir(&mut client, 4, None).await.log_dir;
    let dir = |path, name, partitions: &[i32]| {
        let topic = AlterReplicaLogDirTopic::default().with_name(ops::topic_name(name));
        let topics = vec![topic.with_partitions(partitions.to_vec())];
        (AlterReplicaLogDir::default().with_path(path)).with_topics(topics)
    };
    let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![
        dir(own.clone(), "dirs-alter", &[0, 1, 2]),
        dir("/other".into(), "dirs-alter", &[1, 3]),
        dir(own, "dirs-missing", &[4]),
    ]);
    for version in 1..=2 {
        let response = client.call(&request, version).await.unwrap();
        let results = response.results.iter().flat_map(|it| &it.partitions);
        let mut codes: Vec<_> = (results.map(|it| (it.partition_index, it.error_code))).collect();
        codes.sort_unstable();
        assert_eq!(codes, [(0, 0), (1, 57), (2, 3), (3, 57), (4, 3)]);
    }
}

#[tokio::test]
async fn partition_size_is_the_sum_of_its_batches() {
    let target = Target::shared();
    let mut client = target.with_topic("dirs", 3).await;
    ops::create_topic(&mut client, "dirs-other", 1, &[])
        .await
        .unwrap();
    let batch = plain(7);
    let len = stored_size(&batch);
    for _ in 0..2 {
        assert_eq!(produce(&mut client, "dirs", batch.clone()).await.0, 0);
    }
    for version in 1..=4 {
        let all = describe_log_dir(&mut client, version, None).await;
        assert!(all.log_dir.starts_with('/'), "{}", all.log_dir);
        let found = names(&all);
        assert!(found.contains(&"dirs") && found.contains(&"dirs-other"));
        let topic = all.topics.iter().find(|t| t.name.as_str() == "dirs");
        let expected = BTreeMap::from([(0, 2 * len), (1, 0), (2, 0)]);
        assert_eq!(sizes(topic.unwrap()), expected, "v{version}");
        if version >= 4 {
            assert!(all.usable_bytes > 0 && all.total_bytes >= all.usable_bytes);
        }
    }
    // A subset, with duplicates and unknown partitions.
    let requested: [(&str, &[i32]); 4] = [
        ("dirs", &[2, 0, 2]),
        ("no-such-topic", &[0]),
        ("dirs", &[0, 9, -1]),
        ("dirs-other", &[]),
    ];
    let some = describe_log_dir(&mut client, 4, Some(&requested)).await;
    assert_eq!(names(&some), ["dirs"]);
    assert_eq!(sizes(&some.topics[0]), [(0, 2 * len), (2, 0)].into());
    let none = describe_log_dir(&mut client, 4, Some(&[])).await;
    assert!(none.topics.is_empty());
}

/// The size drops in steps: Kafka frees whole segments, and Fencepost whole ranges of the journal.
#[tokio::test]
async fn deleted_records_stop_counting_toward_the_size() {
    let target = Target::shared();
    let mut client = target.with_topic("dirs-cut", 1).await;
    let batch = plain(7);
    let len = stored_size(&batch);
    for _ in 0..3 {
        assert_eq!(produce(&mut client, "dirs-cut", batch.clone()).await.0, 0);
    }
    let requested: [(&str, &[i32]); 1] = [("dirs-cut", &[0])];
    for (offset, least) in [(14, len), (21, 0)] {
        let deleted =
            crate::trimming::delete_records(&mut client, 2, "dirs-cut", &[(0, offset)]).await;
        assert_eq!(deleted, [(0, 0, offset)]);
        let cut = describe_log_dir(&mut client, 4, Some(&requested)).await;
        let size = sizes(&cut.topics[0])[&0];
        assert!((least..=3 * len).contains(&size), "{size} of {len} each");
        if !on_kafka() && least == 0 {
            assert_eq!(size, 0, "nothing is left");
        }
    }
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn kafka_log_dirs_tool_reports_sizes() {
    let target = Target::shared();
    let mut client = target.with_topic("dirs-tool", 2).await;
    assert_eq!(produce(&mut client, "dirs-tool", plain(7)).await.0, 0);
    let class = "org.apache.kafka.tools.LogDirsCommand";
    let printed = tool(&target, class, "--describe --topic-list dirs-tool").await;
    let json = printed.lines().find(|line| line.starts_with('{')).unwrap();
    let json: serde_json::Value = serde_json::from_str(json).unwrap();
    let directory = &json["brokers"][0]["logDirs"][0];
    assert!(directory["error"].is_null(), "{printed}");
    let mut partitions = directory["partitions"].as_array().unwrap().clone();
    partitions.sort_by_key(|one| one["partition"].as_str().unwrap().to_owned());
    let expected = serde_json::json!([
        {"partition": "dirs-tool-0", "size": stored_size(&plain(7)), "offsetLag": 0,
            "isFuture": false},
        {"partition": "dirs-tool-1", "size": 0, "offsetLag": 0, "isFuture": false},
    ]);
    assert_eq!(serde_json::Value::Array(partitions), expected);
}

/// Sends ListConfigResources. Returns the error code and each resource's type and name.
async fn list_resources(
    client: &mut RawClient,
    version: i16,
    types: &[i8],
) -> (i16, Vec<(i8, String)>) {
    let request = ListConfigResourcesRequest::default().with_resource_types(types.to_vec());
    let response = client.call(&request, version).await.unwrap();
    let resources = response.config_resources.iter();
    let mut resources: Vec<(i8, String)> = resources
        .map(|one| (one.resource_type, one.resource_name.to_string()))
        .collect();
    resources.sort();
    (response.error_code, resources)
}

#[tokio::test]
async fn list_config_resources_returns_topics_and_brokers() {
    let target = Target::shared();
    let mut client = target.with_topic("has-configs", 1).await;
    let metadata = ops::metadata(&mut client, "has-configs").await.unwrap();
    let broker = metadata.brokers[0].node_id.0.to_string();
    let topic = (2, "has-configs".to_owned());

    let (code, all) = list_resources(&mut client, 1, &[]).await;
    assert_eq!(code, 0);
    assert!(all.contains(&topic) && all.contains(&(4, broker.clone())));
    assert!(all.contains(&(8, broker.clone())));

    let (code, topics) = list_resources(&mut client, 1, &[2, 2]).await;
    assert_eq!(code, 0);
    assert!(topics.contains(&topic) && topics.iter().all(|(kind, _)| *kind == 2));
    assert_eq!(
        list_resources(&mut client, 1, &[4]).await,
        (0, vec![(4, broker)])
    );
    for types in [&[16][..], &[32], &[16, 32]] {
        assert_eq!(list_resources(&mut client, 1, types).await, (0, vec![]));
    }
    // Version 0 lists only client metrics resources.
    assert_eq!(list_resources(&mut client, 0, &[]).await, (0, vec![]));
    for types in [&[0][..], &[1], &[3], &[64], &[-1], &[2, 77]] {
        assert_eq!(
            list_resources(&mut client, 1, types).await,
            (35, vec![]),
            "{types:?}"
        );
    }
}
