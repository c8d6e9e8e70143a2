//! The topic check of `fencepost verify`: compares partition counts and configs between the
//! reference cluster (LEFT) and its copy (RIGHT).

use std::collections::BTreeSet;

use gateway_client::configs::{self, ConfigMap, Source};
use gateway_client::topics::PartitionId;
use gateway_commands::output::{Failure, check};
use gateway_formats::import;
use kafka_protocol::error::ResponseError;

use super::partition::PartitionPair;
use super::{Clusters, Match, Verify};
use crate::cut_over::{CutOver, read_ends};
use crate::portable;
use crate::report::{Level, Report};

/// The configs that decide which records exist, and what they hold.
const ESSENTIAL: [&str; 4] = [
    "cleanup.policy",
    "retention.ms",
    "retention.bytes",
    TIMESTAMP_TYPE,
];
const TIMESTAMP_TYPE: &str = "message.timestamp.type";

/// Reports on each topic, and returns the partitions that both sides have.
pub(super) async fn compare(
    verify: &Verify,
    clusters: &mut Clusters,
    topics: &[String],
    report: &mut Report,
) -> Result<Vec<PartitionPair>, Failure> {
    let renamed: Vec<_> = topics.iter().map(|it| verify.right_topic(it)).collect();
    let left = clusters
        .left
        .with_retries(async |it| configs::by_topic(it, topics).await)
        .await?;
    let right = clusters
        .right
        .with_retries(async |it| configs::by_topic(it, &renamed).await)
        .await?;
    let ends = read_ends(&mut clusters.left).await;
    let has_files = [&clusters.left, &clusters.right]
        .iter()
        .any(|it| it.cluster.is_opened());
    let mut pairs = Vec::new();
    for (topic, copy) in topics.iter().zip(&renamed) {
        let subject = &format!("topic {topic}");
        let Some(right_topic) = clusters.right.cluster.topics.get(copy) else {
            // Metadata hides a topic from a client that may not describe it.
            match &right[copy] {
                Err(reason) if reason.is(ResponseError::TopicAuthorizationFailed) => {
                    let detail = format!("RIGHT: {reason}");
                    report.add(Level::Unknown, subject, "exists", detail);
                }
                _ => report.add(
                    Level::Fail,
                    subject,
                    "exists",
                    format!("RIGHT has no topic {copy}"),
                ),
            }
            continue;
        };
        let left_topic = clusters.left.cluster.topics.get(topic);
        let left_code = left_topic.map_or(0, |metadata| metadata.code);
        let status = check(left_code, || "LEFT".to_owned())
            .and(check(right_topic.code, || "RIGHT".to_owned()));
        if let Err(reason) = status {
            report.add(Level::Unknown, subject, "exists", reason.to_string());
            continue;
        }
        let counts = (
            clusters.left.cluster.partitions_of(topic).count(),
            clusters.right.cluster.partitions_of(copy).count(),
        );
        if counts.0 != counts.1 {
            let detail = format!("LEFT has {} partitions, RIGHT has {}", counts.0, counts.1);
            report.add(Level::Fail, subject, "partitions", detail);
        }
        let both = [&left[topic], &right[copy]];
        match both {
            [Ok(left), Ok(right)] => compare_configs([left, right], has_files, subject, report),
            [Err(reason), _] | [_, Err(reason)] => {
                report.add(Level::Unknown, subject, "configs", reason.to_string());
            }
        }
        let either = |test: fn(&ConfigMap) -> bool| both.into_iter().flatten().any(test);
        let has_append_time =
            either(|it| configs::value(it, TIMESTAMP_TYPE) == Some("LogAppendTime"));
        let cut_over = (left[topic].as_ref().ok())
            .and_then(|it| CutOver::read(it, &clusters.right.cluster, copy, &ends));
        for (topic_partition, _) in clusters.left.cluster.partitions_of(topic).take(counts.1) {
            let mut pair = PartitionPair::new(
                topic_partition.clone(),
                PartitionId::new(copy, topic_partition.partition),
            );
            pair.is_compacted = either(configs::is_compacted);
            // With LogAppendTime, records that were produced again have new timestamps.
            pair.ignores_timestamps = has_append_time && verify.pairing == Match::Content;
            pair.cut_over = (cut_over
                .as_ref()
                .and_then(|it| it.end(topic_partition.partition)))
            .unwrap_or(0);
            pairs.push(pair);
        }
    }
    Ok(pairs)
}

/// The files of `fencepost open` lack the brokers' defaults, so `has_files` leaves those out.
fn compare_configs(both: [&ConfigMap; 2], has_files: bool, subject: &str, report: &mut Report) {
    let overrides = both
        .into_iter()
        .flatten()
        .filter(|(_, config)| config.source == Source::Topic);
    let keys: BTreeSet<&str> = overrides
        .map(|(key, _)| key.as_str())
        .chain(ESSENTIAL.into_iter().filter(|_| !has_files))
        .collect();
    // `import::CONFIGS` hold the state of `fencepost mirror`, so they are expected to differ.
    for key in keys
        .into_iter()
        .filter(|key| !import::CONFIGS.contains(key))
    {
        let values = both.map(|configs| portable::value(configs, key));
        if values == [None; 2] && ESSENTIAL.contains(&key) {
            let detail = format!("neither side reports {key}");
            report.add(Level::Unknown, subject, "configs", detail);
        }
        let values = values.map(|value| value.unwrap_or("absent"));
        // The order of a list does not matter.
        let [left, right] = values.map(|it| it.split(',').map(str::trim).collect::<BTreeSet<_>>());
        if left != right {
            let level = if ESSENTIAL.contains(&key) {
                Level::Fail
            } else {
                Level::Note
            };
            let detail = format!("{key} is {} on LEFT and {} on RIGHT", values[0], values[1]);
            report.add(level, subject, "configs", detail);
        }
    }
}
