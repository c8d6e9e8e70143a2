//! A cluster client for long-running commands. Requests follow leader changes and survive
//! failovers.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{FetchRequest, ProduceRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::error::{ClientError, check, check_with_message};
use super::list_offsets::{self, EARLIEST, Isolation, LATEST};
use super::topics::{Cluster, PartitionId, str_bytes};
use super::{Client, Connect, RETRY_BACKOFF, is_retriable};

/// Bytes of a Fetch response, unless its first batch is larger.
const FETCH_LEN: i32 = 4 << 20;
/// How long a Fetch waits for new records.
const POLL_WAIT_MS: i32 = 100;
/// From this version on, Produce and Fetch name topics by id.
const TOPIC_ID_VERSION: i16 = 13;
/// The error code that callers handle themselves.
pub const OFFSET_OUT_OF_RANGE: i16 = 1;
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

/// What a Fetch returned for one partition.
#[derive(Debug)]
pub struct Fetched {
    pub data: PartitionData,
    /// The topic id and leader epoch that were read.
    pub topic_id: Uuid,
    pub leader_epoch: i32,
    pub is_throttled: bool,
}

impl Fetched {
    /// Whether it has no records, although there was no error and no throttling. Records may still
    /// exist: a broker also responds this way when tiered storage is slow, even for the other
    /// partitions of the request.
    pub fn is_empty(&self) -> bool {
        let records = self.data.records.as_ref();
        !self.is_throttled && self.data.error_code == 0 && records.is_none_or(Bytes::is_empty)
    }
}

#[derive(Debug)]
pub struct Remote {
    pub client: Client,
    /// All topics. Reading them never creates one.
    pub cluster: Rc<Cluster>,
}

impl Remote {
    pub async fn open(connect: &Connect) -> Result<Self, ClientError> {
        let mut remote = Self {
            client: Client::new(connect),
            cluster: Rc::default(),
        };
        remote.refresh_once().await.map(|()| remote)
    }

    /// Another client of the same cluster, with its own connections.
    pub fn fork(&self) -> Self {
        Self {
            client: self.client.fork(),
            cluster: Rc::clone(&self.cluster),
        }
    }

    async fn refresh_once(&mut self) -> Result<(), ClientError> {
        let cluster = Cluster::load(&mut self.client, None, false).await?;
        self.adopt(cluster)
    }

    pub async fn refresh(&mut self) -> Result<(), ClientError> {
        let cluster = self
            .with_retries(async |client| Cluster::load(client, None, false).await)
            .await?;
        self.adopt(cluster)
    }

    fn adopt(&mut self, cluster: Cluster) -> Result<(), ClientError> {
        let (old, new) = (&self.cluster.id, &cluster.id);
        if !old.is_empty() && old != new {
            return Err(ClientError::Rejected(format!(
                "cluster {old} was replaced by cluster {new}"
            )));
        }
        self.client.add_bootstrap(cluster.brokers.values());
        self.cluster = Rc::new(cluster);
        Ok(())
    }

    /// The retry deadline. It allows another attempt after a request has timed out.
    pub fn deadline(&self) -> Duration {
        self.client.monotonic() + self.client.timeout() * 3 / 2
    }

    /// Retries `ask` while it loses its connection.
    pub async fn with_retries<T>(
        &mut self,
        send: impl AsyncFn(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let deadline = self.deadline();
        loop {
            match Box::pin(send(&mut self.client)).await {
                Err(failure)
                    if failure.is_connection_error() && self.client.monotonic() < deadline =>
                {
                    self.client.sleep(RETRY_BACKOFF).await;
                }
                outcome => return outcome,
            }
        }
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
        let (mut outcomes, deadline) = (PerPartition::new(), self.deadline());
        loop {
            let (cluster, mut retriable) = (Rc::clone(&self.cluster), BTreeMap::new());
            let mut by_leader: BTreeMap<&str, Vec<&PartitionId>> = BTreeMap::new();
            for tp in &tps {
                match cluster.leader(tp) {
                    Ok(leader) => by_leader.entry(leader).or_default().push(tp),
                    // It has been deleted.
                    Err(_) if !cluster.topics.contains_key(&tp.0) => {
                        let unknown = check(UNKNOWN_TOPIC, || format!("topic {}", tp.0)).err();
                        outcomes.extend(unknown.map(|it| ((*tp).clone(), Err(it))));
                    }
                    Err(why) => {
                        let leaderless = check(LEADER_NOT_AVAILABLE, || why.to_string()).err();
                        retriable.extend(leaderless.map(|it| ((*tp).clone(), Err(it))));
                    }
                }
            }
            for (leader, leader_tps) in by_leader {
                let replies = Box::pin(send(&mut self.client, &cluster, leader, &leader_tps)).await;
                let replies = replies.unwrap_or_else(|failure| {
                    let to = if failure.is_connection_error() {
                        &mut retriable
                    } else {
                        &mut outcomes
                    };
                    to.extend(
                        leader_tps
                            .iter()
                            .map(|tp| ((*tp).clone(), Err(failure.clone()))),
                    );
                    Vec::new()
                });
                for (tp, code, message, value) in replies {
                    let code = if code == OFFSET_OUT_OF_RANGE { 0 } else { code };
                    let what = || format!("{}-{} on {leader}", tp.0, tp.1);
                    let outcome = check_with_message(code, message.as_ref(), what).map(|()| value);
                    let to = if is_retriable(code) {
                        &mut retriable
                    } else {
                        &mut outcomes
                    };
                    to.insert(tp, outcome);
                }
            }
            if retriable.is_empty() || self.client.monotonic() >= deadline {
                outcomes.append(&mut retriable);
                return outcomes;
            }
            tps.retain(|tp| retriable.contains_key(*tp));
            self.client.sleep(RETRY_BACKOFF).await;
            // If this fails, so does the next attempt, with the better message.
            self.refresh_once().await.unwrap_or_default();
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
                let mut found = Vec::new();
                // This order keeps start <= stable <= end while the offsets advance.
                for (time, isolation) in [
                    (EARLIEST, Isolation::ReadUncommitted),
                    (LATEST, Isolation::ReadCommitted),
                    (LATEST, Isolation::ReadUncommitted),
                ] {
                    let tps = leader_tps.iter().copied();
                    found.push(
                        list_offsets::query_offsets(client, &leaders, tps, time, isolation).await?,
                    );
                }
                let bounds = |tp: &PartitionId| {
                    let [start, stable, end] = [0, 1, 2].map(|at| match found[at].get(tp) {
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

    /// Fetches from these offsets, which may be at the end of their logs.
    pub async fn fetch(
        &mut self,
        wanted: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<Fetched> {
        self.fetch_within(POLL_WAIT_MS, wanted, isolation).await
    }

    /// Fetches from offsets below the end of their logs. The wait is long, because Kafka 3.6 and
    /// 3.7 cancel a read from tiered storage after it.
    pub async fn fetch_stored(
        &mut self,
        wanted: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<Fetched> {
        let wait_ms = self.client.timeout_ms() / 3;
        self.fetch_within(wait_ms, wanted, isolation).await
    }

    /// Fetches stored records of one partition; `None` if the response omits it.
    pub async fn fetch_one(
        &mut self,
        tp: &PartitionId,
        offset: i64,
        isolation: Isolation,
    ) -> Result<Option<Fetched>, ClientError> {
        let wanted = BTreeMap::from([(tp.clone(), offset)]);
        let mut fetched = Box::pin(self.fetch_stored(&wanted, isolation)).await;
        fetched.remove(tp).transpose()
    }

    /// A throttled response may omit partitions.
    async fn fetch_within(
        &mut self,
        wait_ms: i32,
        wanted: &BTreeMap<PartitionId, i64>,
        isolation: Isolation,
    ) -> PerPartition<Fetched> {
        let send = async |client: &mut Client,
                          cluster: &Cluster,
                          leader: &str,
                          leader_tps: &[&PartitionId]| {
            let build = |version| {
                let topics = by_topic(cluster, leader_tps, version).map(|(name, id, tps)| {
                    let partitions = tps.iter().map(|tp| {
                        let epoch = if version >= 9 {
                            cluster.leader_epoch(tp)
                        } else {
                            -1
                        };
                        FetchPartition::default()
                            .with_partition(tp.1)
                            .with_current_leader_epoch(epoch)
                            .with_fetch_offset(wanted[*tp])
                            .with_partition_max_bytes(FETCH_LEN)
                    });
                    let topic = FetchTopic::default().with_topic(name).with_topic_id(id);
                    topic.with_partitions(partitions.collect())
                });
                FetchRequest::default()
                    .with_max_wait_ms(wait_ms)
                    .with_min_bytes(1)
                    .with_max_bytes(FETCH_LEN)
                    .with_isolation_level(isolation.level())
                    .with_topics(topics.collect())
            };
            let response = client
                .call_upto(Some(leader), max_version(cluster, leader_tps), build)
                .await?;
            check(response.error_code, || format!("Fetch from {leader}"))?;
            let is_throttled = response.throttle_time_ms != 0;
            let mut replies = Vec::new();
            for topic in response.responses {
                let name = topic_name(cluster, leader_tps, &topic.topic, topic.topic_id);
                for data in topic.partitions {
                    let tp = (name.clone(), data.partition_index);
                    let (topic_id, leader_epoch) =
                        (cluster.topic_id(&name), cluster.leader_epoch(&tp));
                    let code = data.error_code;
                    let fetched = Fetched {
                        data,
                        topic_id,
                        leader_epoch,
                        is_throttled,
                    };
                    replies.push((tp, code, None, fetched));
                }
            }
            Ok(replies)
        };
        self.call_leaders(wanted.keys().collect(), send).await
    }

    /// Sends a Produce request to each leader. It may be applied more than once.
    pub async fn produce(
        &mut self,
        acks: i16,
        data: &BTreeMap<PartitionId, PartitionProduceData>,
    ) -> PerPartition<PartitionProduceResponse> {
        let send = async |client: &mut Client,
                          cluster: &Cluster,
                          leader: &str,
                          leader_tps: &[&PartitionId]| {
            let timeout_ms = client.timeout_ms();
            let build = |version| {
                let topics = by_topic(cluster, leader_tps, version).map(|(name, id, tps)| {
                    let partitions = tps.iter().map(|it| data[*it].clone().with_index(it.1));
                    let topic = TopicProduceData::default()
                        .with_name(name)
                        .with_topic_id(id);
                    topic.with_partition_data(partitions.collect())
                });
                let request = ProduceRequest::default()
                    .with_acks(acks)
                    .with_timeout_ms(timeout_ms);
                request.with_topic_data(topics.collect())
            };
            let mut replies = Vec::new();
            for topic in client
                .call_upto(Some(leader), TOPIC_ID_VERSION, build)
                .await?
                .responses
            {
                let name = topic_name(cluster, leader_tps, &topic.name, topic.topic_id);
                replies.extend(topic.partition_responses.into_iter().map(|it| {
                    (
                        (name.clone(), it.index),
                        it.error_code,
                        it.error_message.clone(),
                        it,
                    )
                }));
            }
            Ok(replies)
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

/// The newest version that can name these partitions.
fn max_version(cluster: &Cluster, tps: &[&PartitionId]) -> i16 {
    let has_ids = tps.iter().all(|tp| !cluster.topic_id(&tp.0).is_nil());
    if has_ids {
        i16::MAX
    } else {
        TOPIC_ID_VERSION - 1
    }
}

/// Groups consecutive partitions by topic, identified by name or ID as `version` requires.
fn by_topic<'a>(
    cluster: &'a Cluster,
    tps: &'a [&'a PartitionId],
    version: i16,
) -> impl Iterator<Item = (TopicName, Uuid, &'a [&'a PartitionId])> {
    tps.chunk_by(|a, b| a.0 == b.0).map(move |tps| {
        if version >= TOPIC_ID_VERSION {
            (TopicName::default(), cluster.topic_id(&tps[0].0), tps)
        } else {
            (TopicName(str_bytes(&tps[0].0)), Uuid::nil(), tps)
        }
    })
}

fn topic_name(cluster: &Cluster, requested: &[&PartitionId], name: &TopicName, id: Uuid) -> String {
    let by_id = requested
        .iter()
        .find(|tp| !id.is_nil() && cluster.topic_id(&tp.0) == id);
    by_id.map_or_else(|| name.to_string(), |tp| tp.0.clone())
}
