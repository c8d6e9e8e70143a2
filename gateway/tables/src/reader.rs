//! Fetches the committed records of all partitions of a topic, without joining a group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use gateway_client::batches::{self, ReadOptions};
use gateway_client::cursor::SLOW_STORAGE_HINT;
use gateway_client::list_offsets::Isolation;
use gateway_client::remote::{Bounds, ClusterClient, all};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_commands::output::Failure;
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::sync::mpsc;

use super::chunk::{Chunk, Offsets, has_reached};

/// How often it looks for new partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Reader<'a> {
    remote: ClusterClient,
    isolation: Isolation,
    topic: &'a str,
    offsets: Offsets,
    ends: Option<&'a Offsets>,
    chunks: mpsc::Sender<Chunk>,
}

/// Refreshes the metadata, and returns the bounds of each partition.
pub(super) async fn bounds(
    remote: &mut ClusterClient,
    topic: &str,
) -> Result<Vec<(i32, Bounds)>, Failure> {
    let topic = [topic.to_owned()];
    Cluster::load_checked(&mut remote.client, Some(&topic)).await?;
    remote.refresh().await?;
    let tps = remote.cluster.partition_ids(&topic);
    let bounds = all(remote.bounds(&tps).await)?;
    Ok(bounds
        .into_iter()
        .map(|(tp, it)| (tp.partition, it))
        .collect())
}

/// One bound of each partition.
pub(super) fn offsets(bounds: &[(i32, Bounds)], bound: fn(&Bounds) -> i64) -> Offsets {
    bounds
        .iter()
        .map(|(partition, it)| (*partition, bound(it)))
        .collect()
}

/// Fetches the next chunk while `each` handles one. It also gets the records before a failure.
/// Without `ends`, it gets an empty chunk every few seconds while the topic is idle.
pub(super) async fn read<E: From<Failure>>(
    remote: &ClusterClient,
    topic: &str,
    offsets: Offsets,
    ends: Option<&Offsets>,
    each: impl AsyncFnMut(&Chunk) -> Result<(), E>,
) -> Result<(), E> {
    read_with(Isolation::ReadCommitted, remote, topic, offsets, ends, each).await
}

/// As [`read`]. `ReadUncommitted` also returns markers.
pub(super) async fn read_with<E: From<Failure>>(
    isolation: Isolation,
    remote: &ClusterClient,
    topic: &str,
    offsets: Offsets,
    ends: Option<&Offsets>,
    mut each: impl AsyncFnMut(&Chunk) -> Result<(), E>,
) -> Result<(), E> {
    let (chunks, mut received) = mpsc::channel(1);
    let reader = Reader {
        remote: remote.fork(),
        isolation,
        topic,
        offsets,
        ends,
        chunks,
    };
    let fetch = async { Ok(reader.run().await) };
    let handle = async {
        while let Some(chunk) = received.recv().await {
            each(&chunk).await?;
        }
        Ok::<_, E>(())
    };
    Ok(tokio::try_join!(Box::pin(fetch), Box::pin(handle))?.0?)
}

impl Reader<'_> {
    fn end(&self, partition: i32) -> i64 {
        self.ends
            .and_then(|it| it.get(&partition).copied())
            .unwrap_or(i64::MAX)
    }

    /// Reads up to `ends`, or forever. After a change of the topic it fails as inconclusive, so
    /// that the next attempt checks the saved positions.
    async fn run(mut self) -> Result<(), Failure> {
        let (topic, topic_id) = (self.topic, self.remote.cluster.topic_id(self.topic));
        let changed = |what| Err(Failure::Inconclusive(format!("topic {topic} {what}")));
        let mut next_refresh = Duration::ZERO;
        let mut retry = self.remote.retry();
        // The partitions for whose records the last response had no room. They go next.
        let mut passed_over = BTreeSet::new();
        while !has_reached(&self.offsets, self.ends) {
            let client = &mut self.remote.client;
            if client.monotonic() >= next_refresh {
                let cluster = Cluster::load_checked(client, Some(&[topic.to_owned()])).await?;
                if cluster.partitions.len() > self.offsets.len() {
                    return changed("has new partitions");
                }
                next_refresh = client.monotonic() + REFRESH_INTERVAL;
                if self.ends.is_none() {
                    self.chunks.try_send(Chunk::default()).ok();
                }
            }
            let wanted: BTreeMap<_, _> = (self.offsets.iter())
                .filter(|(partition, offset)| **offset < self.end(**partition))
                .filter(|it| passed_over.is_empty() || passed_over.contains(it.0))
                .map(|(partition, offset)| (PartitionId::new(topic, *partition), *offset))
                .collect();
            let response = if std::mem::take(&mut passed_over).is_empty() {
                self.remote.fetch(&wanted, self.isolation).await
            } else {
                self.remote.fetch_existing(&wanted, self.isolation).await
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
                    passed_over.insert(tp.partition);
                }
                self.offsets.insert(tp.partition, next);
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
        if batches::has_gap(data.records.clone().unwrap_or_default(), position) {
            chunk.partition_with_gap = Some(partition);
        }
        let mut options = ReadOptions {
            position,
            end_offset: self.end(partition),
            last_stable_offset: data.last_stable_offset,
            aborted: batches::aborted_transactions(data),
            shows_all: self.isolation == Isolation::ReadUncommitted,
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

/// Reads a topic in steps, each up to its present end.
#[derive(Debug, Default)]
pub(super) struct Tail(Offsets);

impl Tail {
    /// Reads about `limit` offsets at most. Returns how many remain.
    pub(super) async fn step(
        &mut self,
        remote: &mut ClusterClient,
        topic: &str,
        limit: i64,
        each: impl AsyncFnMut(&Chunk) -> Result<(), Failure>,
    ) -> Result<i64, Failure> {
        let (mut retry, ends) = (
            remote.retry(),
            offsets(&bounds(remote, topic).await?, |it| it.end),
        );
        let present = loop {
            let present = bounds(remote, topic).await?;
            if has_reached(&offsets(&present, |it| it.stable), Some(&ends)) {
                break present;
            }
            if !retry.again().await {
                return Err(Failure::Inconclusive(format!(
                    "topic {topic} has an open transaction"
                )));
            }
        };
        let (mut from, mut to, mut room, mut left) = (Offsets::new(), Offsets::new(), limit, 0);
        for (partition, Bounds { start, stable, .. }) in present {
            let start = self.0.get(&partition).map_or(start, |it| start.max(*it));
            let count = (stable - start).clamp(0, room);
            (room, left) = (room - count, left + stable - start - count);
            from.insert(partition, start);
            to.insert(partition, start + count);
        }
        read(remote, topic, from, Some(&to), each).await?;
        self.0 = to;
        Ok(left)
    }

    /// Reads everything. Later passes find the successors of records that were compacted meanwhile.
    pub(super) async fn read_all(
        remote: &mut ClusterClient,
        topic: &str,
        mut each: impl AsyncFnMut(&Chunk) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut tail = Self::default();
        for _ in 0..3 {
            tail.step(remote, topic, i64::MAX, &mut each).await?;
        }
        Ok(())
    }
}
