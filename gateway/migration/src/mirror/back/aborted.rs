//! Prevents and reports aborted copies. A rollback that fails in a transaction leaves them on the
//! original, and `read_uncommitted` consumers receive them as duplicates.

use std::ops::RangeInclusive;

use gateway_client::batch_builder::{BatchBuilder, Producer};
use gateway_client::configs::{self, ConfigMap};
use gateway_client::cursor::{Cursor, Entry};
use gateway_commands::checks::Check;
use gateway_commands::output::{Failure, joined, print_diagnostic};
use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};

use super::Rollback;
use super::partition::Partition;
use super::topics::{TIMESTAMP_TYPE, read_configs};
use crate::{pluralize, portable};

/// The values of `compression.type`, by codec.
const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// What a topic of the original accepts.
struct Limits {
    batch_len: usize,
    /// The codec with which the broker compresses every batch again.
    codec: Option<u8>,
    needs_key: bool,
    timestamps: RangeInclusive<i64>,
}

impl Limits {
    fn new(topic: &ConfigMap, now_ms: i64) -> Self {
        let value = |key| portable::value(topic, key);
        let is_append_time = value(TIMESTAMP_TYPE) == Some("LogAppendTime");
        let ms = |key| {
            value(key)
                .filter(|_| !is_append_time)
                .and_then(|it| it.parse().ok())
                .unwrap_or(i64::MAX)
        };
        Self {
            batch_len: value("max.message.bytes")
                .and_then(|it| it.parse().ok())
                .unwrap_or(usize::MAX),
            codec: (0..)
                .zip(CODECS)
                .find(|it| Some(it.1) == value("compression.type"))
                .map(|it| it.0),
            needs_key: configs::is_compacted(topic),
            timestamps: now_ms.saturating_sub(ms("message.timestamp.before.max.ms"))
                ..=now_ms.saturating_add(ms("message.timestamp.after.max.ms")),
        }
    }

    /// The size of a record in a batch of its own, if that exceeds the limit.
    fn excess_len(&self, entry: &Entry) -> Option<usize> {
        let (key, value) = (entry.key.as_deref(), entry.value.as_deref());
        let headers = entry
            .headers
            .iter()
            .flat_map(|it| [Some(&*it.0), it.1.as_deref()]);
        // A generous bound for lengths, the batch header and a codec's framing.
        let len: usize = headers
            .chain([key, value])
            .map(|it| 5 + it.map_or(0, <[u8]>::len))
            .sum();
        if len + len / 4 + 256 <= self.batch_len {
            return None;
        }
        let producer = Producer {
            id: ProducerId(0),
            epoch: ProducerEpoch(0),
            is_transactional: true,
        };
        let mut batch = BatchBuilder::default();
        batch.push(0, entry.timestamp, (key, value), &entry.headers);
        let lens = self.codec.into_iter().chain([entry.codec]).map(|codec| {
            batch.codec = codec;
            batch.build(producer, Sequence(0)).bytes().len()
        });
        lens.max().filter(|it| *it > self.batch_len)
    }

    /// Why a record would be rejected, apart from its size.
    fn violation(&self, entry: &Entry) -> Option<&'static str> {
        if self.needs_key && entry.key.is_none() {
            return Some("has no key; change cleanup.policy");
        }
        let is_outside = entry.timestamp != -1 && !self.timestamps.contains(&entry.timestamp);
        is_outside.then_some("has a timestamp out of range; raise the message.timestamp limits")
    }
}

impl Rollback<'_> {
    /// Reads the records to copy, and describes those that the original would reject.
    pub(super) async fn record_checks(
        &mut self,
        partitions: &[Partition],
    ) -> Result<Vec<Check>, Failure> {
        let mut names: Vec<_> = self.topics.keys().cloned().collect();
        names.retain(|it| self.target.cluster.topics.contains_key(it));
        let topics = read_configs(&mut self.target, &names).await?;
        let mut reasons = Vec::new();
        for partition in partitions {
            // In a dry run, a new topic would get the configs that it has on Fencepost.
            let topic = &partition.id.topic;
            let configs = topics.get(topic).unwrap_or(&self.topics[topic]);
            let limits = Limits::new(configs, self.target.client.now_ms());
            let mut cursor = Cursor::new(
                &mut self.source,
                &partition.id,
                partition.uncopied(),
                partition.is_compacted,
            )
            .with_headers();
            let (mut largest, mut violation) = (None, None);
            while let Some(entry) = cursor.next_committed().await? {
                largest = largest.max(limits.excess_len(&entry).zip(Some(entry.offset)));
                violation = violation.or(limits.violation(&entry).zip(Some(entry.offset)));
            }
            let describe = |problem: &str, offset| {
                format!("{partition}: offset {offset} {problem} on the original")
            };
            reasons.extend(largest.map(|(len, offset)| {
                describe(
                    &format!("needs {len} bytes; raise max.message.bytes"),
                    offset,
                )
            }));
            reasons.extend(violation.map(|(problem, offset)| describe(problem, offset)));
        }
        Ok(Check::unless(
            "records-fit",
            reasons,
            "the original accepts every record",
        ))
    }

    /// Warns of the aborted records that earlier runs have left.
    pub(super) async fn warn_of_aborted_copies(
        &mut self,
        partitions: &[Partition],
    ) -> Result<(), Failure> {
        for partition in partitions.iter().filter(|it| it.has_begun) {
            let range =
                partition.checkpoint.cut_over.max(partition.target.start)..partition.target.stable;
            let mut cursor = Cursor::new(
                &mut self.target,
                &partition.id,
                range,
                partition.is_compacted,
            );
            let mut count = 0;
            while let Some(entry) = cursor.next().await? {
                count += u64::from(entry.is_aborted);
            }
            let Some(last) = cursor.last_aborted else {
                continue;
            };
            let groups = partition
                .groups
                .source
                .iter()
                .filter(|(_, it)| partition.translate(it.offset) <= Some(last));
            let groups = joined(groups.map(|it| it.0), ", ");
            print_diagnostic(&format!(
                "warning: {partition}: the original has {} of an interrupted rollback, up to \
                 offset {last}, which are duplicates for read_uncommitted consumers. Groups that \
                 have yet to pass them: {}",
                pluralize(count, "aborted record"),
                if groups.is_empty() { "none" } else { &groups }
            ));
        }
        Ok(())
    }
}
