//! A cluster client for long-running commands. Requests follow leader changes and survive
//! failovers.

use std::collections::BTreeMap;
use std::rc::Rc;

use gateway_formats::guard::UNKNOWN_TAGS_MAX;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::protocol::StrBytes;
use store_adapter::ids::{ProducerEpoch, ProducerId, Sequence};

use super::batch_builder::{BatchBuilder, Producer};
use super::error::{ClientError, check, check_with_message};
use super::fetch::{Fetch, FetchedPartition, OFFSET_OUT_OF_RANGE};
use super::leaders::{Leaders, Scope};
use super::list_offsets::{self, EARLIEST, Isolation, LATEST};
use super::produce::Produce;
use super::retry::Retry;
use super::topic_ids::TOPIC_ID_VERSION;
use super::topics::{Cluster, PartitionId, omitted_error};
use super::transactions::producers_request;
use super::{Client, ConnectOptions, is_retriable};

/// Bytes of a Fetch response, unless its first batch is larger.
const FETCH_LEN: i32 = 4 << 20;
/// How long a Fetch waits for new records.
const POLL_WAIT_MS: i32 = 100;
/// Partitions in one DescribeProducers request.
const PRODUCERS_PARTITIONS_MAX: usize = 1_000;
const UNKNOWN_TOPIC: i16 = 3;
const LEADER_NOT_AVAILABLE: i16 = 5;
const OFFSET_NOT_AVAILABLE: i16 = 78;

/// An outcome for each partition.
pub type PerPartition<T> = BTreeMap<PartitionId, Result<T, ClientError>>;
/// A partition's error code, error message and result.
type Reply<T> = (PartitionId, i16, Option<StrBytes>, T);

/// The offsets that delimit a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bounds {
    pub start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
}

#[derive(Debug)]
pub struct ClusterClient {
    pub client: Client,
    /// The last known metadata of all topics. Loading it never creates a topic.
    pub cluster: Rc<Cluster>,
}

impl ClusterClient {
    pub async fn open(connect: &ConnectOptions) -> Result<Self, ClientError> {
        let mut remote = Self {
            client: Client::new(connect),
            cluster: Rc::default(),
        };
        let cluster = Cluster::load(&mut remote.client, None, false).await?;
        remote.set_metadata(cluster).map(|()| remote)
    }

    /// Another client of the same cluster, with its own connections.
    pub fn fork(&self) -> Self {
        Self {
            client: self.client.fork(),
            cluster: Rc::clone(&self.cluster),
        }
    }

    pub async fn refresh(&mut self) -> Result<(), ClientError> {
        let cluster = self
            .with_retries(async |client| Cluster::load(client, None, false).await)
            .await?;
        self.set_metadata(cluster)
    }

    fn set_metadata(&mut self, cluster: Cluster) -> Result<(), ClientError> {
        let (old, new) = (&self.cluster.id, &cluster.id);
        if self.cluster.is_replaced_by(&cluster) {
            return Err(ClientError::Rejected(format!(
                "cluster {old} was replaced by cluster {new}"
            )));
        }
        self.client.add_bootstrap(cluster.brokers.values());
        self.cluster = Rc::new(cluster.without_offsets_view());
        Ok(())
    }

    /// The retries of an operation on this cluster.
    pub fn retry(&self) -> Retry {
        self.client.retry_past_timeout()
    }

    /// Refreshes the metadata until a topic has `count` partitions. Returns whether it has.
    pub async fn await_partitions(
        &mut self,
        topic: &str,
        count: usize,
        mut retry: Retry,
    ) -> Result<bool, ClientError> {
        while self.cluster.partitions_of(topic).count() < count {
            if !retry.again().await {
                return Ok(false);
            }
            self.refresh().await?;
        }
        Ok(true)
    }

    /// The bounds of a partition, once it has no open transaction.
    pub async fn stable_bounds(&mut self, tp: &PartitionId) -> Result<Bounds, ClientError> {
        let mut retry = self.retry();
        loop {
            let bounds = self.bounds([tp]).await.remove(tp);
            let bounds = bounds.ok_or_else(|| omitted_error(tp))??;
            if bounds.stable == bounds.end {
                return Ok(bounds);
            }
            if !retry.again().await {
                let reason = format!("topic {} has an open transaction", tp.topic);
                return Err(ClientError::TimedOut(reason));
            }
        }
    }

    /// Retries `send` while it loses its connection.
    pub async fn with_retries<T>(
        &mut self,
        send: impl AsyncFn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut retry = self.retry();
        loop {
            match Box::pin(send(&mut self.client)).await {
                Err(failure) if failure.is_connection_error() && retry.again().await => {}
                outcome => return outcome,
            }
        }
    }

    /// Writes batches with `acks=all`, as a producer without idempotence.
    pub async fn write(
        &mut self,
        batches: &BTreeMap<PartitionId, BatchBuilder>,
    ) -> Result<(), ClientError> {
        let producer = Producer {
            id: ProducerId(-1),
            epoch: ProducerEpoch(-1),
            is_transactional: false,
        };
        let data = batches.iter().map(|(topic_partition, records)| {
            let batch = records.build(producer, Sequence(-1)).bytes().clone();
            let data = PartitionProduceData::default().with_records(Some(batch));
            (topic_partition.clone(), data)
        });
        all(self.produce(-1, &data.collect()).await)?;
        Ok(())
    }

    /// Sends requests to the leaders of `tps`, and retries the partitions with retriable errors.
    async fn call_leaders<T>(
        &mut self,
        mut tps: Vec<&PartitionId>,
        send: impl AsyncFn(
            &mut Client,
            &Cluster,
            &str,
            &[&PartitionId],
        ) -> Result<Vec<Reply<T>>, ClientError>,
    ) -> PerPartition<T> {
        let mut outcomes = PerPartition::new();
        let mut retry = self.retry();
        let mut leaders = Leaders::new(Rc::clone(&self.cluster), Scope::Cluster);
        loop {
            let (cluster, mut retriable) = (&leaders.cluster, BTreeMap::new());
            // One request per leader: the key that would split them further is `()`.
            let routes = leaders.route(tps.iter().copied(), |_| ());
            for (tp, reason) in routes.leaderless {
                if cluster.topics.contains_key(&tp.topic) {
                    let leaderless = check(LEADER_NOT_AVAILABLE, || reason.to_string()).err();
                    let destination = if cluster.is_opened() {
                        &mut outcomes
                    } else {
                        &mut retriable
                    };
                    destination.extend(leaderless.map(|it| (tp.clone(), Err(it))));
                } else {
                    // It has been deleted.
                    let unknown = check(UNKNOWN_TOPIC, || format!("topic {}", tp.topic)).err();
                    outcomes.extend(unknown.map(|it| (tp.clone(), Err(it))));
                }
            }
            for (((), leader), leader_tps) in routes.requests {
                let replies = Box::pin(send(&mut self.client, cluster, &leader, &leader_tps)).await;
                let replies = replies.unwrap_or_else(|failure| {
                    let destination = if failure.is_connection_error() {
                        &mut retriable
                    } else {
                        &mut outcomes
                    };
                    destination.extend(
                        leader_tps
                            .iter()
                            .map(|tp| ((*tp).clone(), Err(failure.clone()))),
                    );
                    Vec::new()
                });
                for (tp, code, message, value) in replies {
                    // Callers handle this error themselves, from the code in `value`.
                    let code = if code == OFFSET_OUT_OF_RANGE { 0 } else { code };
                    let context = || format!("{tp} on {leader}");
                    let outcome =
                        check_with_message(code, message.as_ref(), context).map(|()| value);
                    let is_lost =
                        cluster.is_opened() && code == ResponseError::CorruptMessage.code();
                    let destination = if is_retriable(code) && !is_lost {
                        &mut retriable
                    } else {
                        &mut outcomes
                    };
                    destination.insert(tp, outcome);
                }
            }
            if retriable.is_empty() || !retry.again().await {
                outcomes.append(&mut retriable);
                return outcomes;
            }
            tps.retain(|tp| retriable.contains_key(*tp));
            leaders.refresh(&mut self.client).await;
            self.cluster = Rc::clone(&leaders.cluster);
        }
    }

    /// The log start offset, last stable offset and high watermark, or a failure, for every
    /// partition.
    pub async fn bounds<'a>(
        &mut self,
        tps: impl IntoIterator<Item = &'a PartitionId>,
    ) -> PerPartition<Bounds> {
        let send =
            async |client: &mut Client, _: &Cluster, leader: &str, leader_tps: &[&PartitionId]| {
                let leaders = leader_tps
                    .iter()
                    .map(|tp| ((*tp).clone(), leader.to_owned()))
                    .collect();
                let mut responses = Vec::new();
                // This order keeps start <= stable <= end while the offsets advance.
                for (time, isolation) in [
                    (EARLIEST, Isolation::ReadUncommitted),
                    (LATEST, Isolation::ReadCommitted),
                    (LATEST, Isolation::ReadUncommitted),
                ] {
                    let tps = leader_tps.iter().copied();
                    responses.push(
                        list_offsets::query_offsets(client, &leaders, tps, time, isolation).await?,
                    );
                }
                let bounds = |tp: &PartitionId| {
                    let [start, stable, end] = [0, 1, 2].map(|at| match responses[at].get(tp) {
                        Some((0, Some(offset))) => Ok(*offset),
                        Some((code, _)) if *code != 0 => Err(*code),
                        _ => Err(OFFSET_NOT_AVAILABLE),
                    });
                    Ok(Bounds {
                        start: start?,
                        stable: stable?,
                        end: end?,
                    })
                };
                let replies = leader_tps.iter().map(|tp| {
                    let bounds = bounds(tp);
                    (
                        (*tp).clone(),
                        bounds.err().unwrap_or(0),
                        None,
                        bounds.unwrap_or_default(),
                    )
                });
                Ok(replies.collect())
            };
        self.call_leaders(tps.into_iter().collect(), send).await
    }

    /// The producers that each partition remembers. `tps` must be sorted.
    pub async fn producers<'a>(
        &mut self,
        tps: impl IntoIterator<Item = &'a PartitionId>,
    ) -> PerPartition<Vec<ProducerState>> {
        let send = async |client: &mut Client, _: &Cluster, leader: &str, tps: &[&PartitionId]| {
            let mut replies = Vec::new();
            for tps in tps.chunks(PRODUCERS_PARTITIONS_MAX) {
                let tps: Vec<_> = tps.iter().copied().cloned().collect();
                let request = producers_request(&tps);
                for topic in client.call(Some(leader), |_| request).await?.topics {
                    replies.extend(topic.partitions.into_iter().map(|it| {
                        let tp = PartitionId::new(&topic.name, it.partition_index);
                        (tp, it.error_code, None, it.active_producers)
                    }));
                }
            }
            Ok(replies)
        };
        let tps: Vec<_> = tps.into_iter().collect();
        let mut outcomes = self.call_leaders(tps.clone(), send).await;
        for tp in tps {
            let outcome = outcomes.entry(tp.clone());
            outcome.or_insert_with(|| Err(omitted_error(tp)));
        }
        outcomes
    }

    /// Fetches from these offsets, which may be at the end of their logs.
    pub async fn fetch(
        &mut self,
        offsets: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<FetchedPartition> {
        self.fetch_within(POLL_WAIT_MS, offsets, isolation).await
    }

    /// Fetches from offsets below the end of their logs. The wait is long, because Kafka 3.6 and
    /// 3.7 cancel a read from tiered storage after it.
    pub async fn fetch_existing(
        &mut self,
        offsets: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<FetchedPartition> {
        let wait_ms = self.client.timeout_ms() / 3;
        self.fetch_within(wait_ms, offsets, isolation).await
    }

    /// Like [`Self::fetch_existing`], for one partition; `None` if the response omits it.
    pub async fn fetch_one(
        &mut self,
        tp: &PartitionId,
        offset: i64,
        isolation: Isolation,
    ) -> Result<Option<FetchedPartition>, ClientError> {
        let offsets = BTreeMap::from([(tp.clone(), offset)]);
        let mut fetched = Box::pin(self.fetch_existing(&offsets, isolation)).await;
        fetched.remove(tp).transpose()
    }

    /// A throttled response may omit partitions.
    async fn fetch_within(
        &mut self,
        wait_ms: i32,
        offsets: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<FetchedPartition> {
        let fetch = Fetch {
            wait_ms,
            max_bytes: FETCH_LEN,
            partition_max_bytes: FETCH_LEN,
            isolation,
            // Send topic IDs and leader epochs, so that the broker rejects stale metadata.
            checks_metadata: true,
        };
        let send =
            async |client: &mut Client, cluster: &Cluster, leader: &str, tps: &[&PartitionId]| {
                let results = fetch
                    .send(client, cluster, leader, tps, |tp| offsets[tp])
                    .await?;
                let reply = |(tp, it): (_, FetchedPartition)| (tp, it.data.error_code, None, it);
                Ok(results.into_iter().map(reply).collect())
            };
        self.call_leaders(offsets.keys().collect(), send).await
    }

    /// Sends Produce requests to the leaders. Each may be applied more than once.
    pub async fn produce(
        &mut self,
        acks: i16,
        data: &BTreeMap<PartitionId, PartitionProduceData>,
    ) -> PerPartition<PartitionProduceResponse> {
        let produce = Produce {
            acks,
            transactional_id: None,
            version_max: TOPIC_ID_VERSION,
        };
        let send =
            async |client: &mut Client, cluster: &Cluster, leader: &str, tps: &[&PartitionId]| {
                let mut replies = Vec::new();
                // Each partition of a mirror has a tagged field, and a broker limits those.
                for tps in tps.chunks(UNKNOWN_TAGS_MAX as usize) {
                    let results = produce.send(client, cluster, leader, tps, |tp| data[tp].clone());
                    replies.extend(results.await?);
                }
                let replies = replies.into_iter();
                let replies =
                    replies.map(|(tp, it)| (tp, it.error_code, it.error_message.clone(), it));
                Ok(replies.collect())
            };
        self.call_leaders(data.keys().collect(), send).await
    }
}

/// All outcomes, or the first failure.
pub fn all<T>(each: PerPartition<T>) -> Result<BTreeMap<PartitionId, T>, ClientError> {
    each.into_iter()
        .map(|(tp, outcome)| Ok((tp, outcome?)))
        .collect()
}
