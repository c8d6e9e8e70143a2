//! Fetches the committed records of all partitions of a topic, without joining a group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use gateway_client::batches::{self, ReadOptions};
use gateway_client::cursor::SLOW_STORAGE_HINT;
use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::Cluster;
use gateway_commands::output::Failure;
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::sync::mpsc;

use super::chunk::{Chunk, Offsets, has_reached};

/// How often it looks for new partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Reader<'a> {
    pub(super) remote: ClusterClient,
    pub(super) topic: &'a str,
    pub(super) offsets: Offsets,
    pub(super) chunks: mpsc::Sender<Chunk>,
}

impl Reader<'_> {
    /// Reads up to `ends`, or forever. After a change of the topic it fails as inconclusive, so
    /// that the next attempt checks the saved positions.
    pub(super) async fn run(mut self, ends: Option<&Offsets>) -> Result<(), Failure> {
        let (topic, topic_id) = (self.topic, self.remote.cluster.topic_id(self.topic));
        let changed = |what| Err(Failure::Inconclusive(format!("topic {topic} {what}")));
        let mut next_refresh = Duration::ZERO;
        let mut retry = self.remote.retry();
        // The partitions for whose records the last response had no room. They go next.
        let mut passed_over = BTreeSet::new();
        while !has_reached(&self.offsets, ends) {
            let client = &mut self.remote.client;
            if client.monotonic() >= next_refresh {
                let cluster = Cluster::load_checked(client, Some(&[topic.to_owned()])).await?;
                if cluster.partitions.len() > self.offsets.len() {
                    return changed("has new partitions");
                }
                next_refresh = client.monotonic() + REFRESH_INTERVAL;
            }
            let wanted: BTreeMap<_, _> = (self.offsets.iter())
                .filter(|it| passed_over.is_empty() || passed_over.contains(it.0))
                .map(|(partition, offset)| ((topic.to_owned(), *partition), *offset))
                .collect();
            let response = if std::mem::take(&mut passed_over).is_empty() {
                self.remote.fetch(&wanted, Isolation::ReadCommitted).await
            } else {
                self.remote
                    .fetch_existing(&wanted, Isolation::ReadCommitted)
                    .await
            };
            let mut chunk = Chunk::default();
            for (tp, fetched) in all(response)? {
                let Some(&offset) = wanted.get(&tp) else {
                    continue;
                };
                if fetched.topic_id != topic_id || fetched.data.error_code != 0 {
                    return changed("no longer has the next offset");
                }
                let next = self.decode(&fetched.data, offset, &mut chunk).await?;
                if next == offset && offset < fetched.data.last_stable_offset {
                    passed_over.insert(tp.1);
                }
                self.offsets.insert(tp.1, next);
            }
            self.hand_over(&mut chunk).await;
            if passed_over.len() < wanted.len() {
                retry.restart();
            } else if retry.is_expired() {
                return Err(Failure::TimedOut(format!(
                    "the broker returns no records below the end of {topic}; {SLOW_STORAGE_HINT}"
                )));
            }
        }
        Ok(())
    }

    /// Adds one partition's records from `position` on, and returns the offset after them.
    async fn decode(
        &self,
        data: &PartitionData,
        position: i64,
        chunk: &mut Chunk,
    ) -> Result<i64, Failure> {
        let (topic, partition) = (self.topic, data.partition_index);
        let mut options = ReadOptions {
            position,
            end_offset: i64::MAX,
            last_stable_offset: data.last_stable_offset,
            aborted: batches::aborted_transactions(data),
            shows_all: false,
        };
        loop {
            let next = batches::read(
                data.records.clone().unwrap_or_default(),
                &options,
                |record| {
                    chunk.push(partition, record);
                    if chunk.is_full() {
                        ControlFlow::Break(())
                    } else {
                        ControlFlow::Continue(())
                    }
                },
            );
            let next =
                next.map_err(|it| Failure::Rejected(format!("{topic}-{partition}, {it}")))?;
            if next > std::mem::replace(&mut options.position, next) {
                chunk.ends.insert(partition, next);
            }
            if !chunk.is_full() {
                return Ok(next);
            }
            self.hand_over(chunk).await;
        }
    }

    async fn hand_over(&self, chunk: &mut Chunk) {
        if !chunk.ends.is_empty() {
            // The receiver outlives this reader.
            self.chunks.send(std::mem::take(chunk)).await.ok();
        }
    }
}
