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

use super::ends::{self, EARLIEST, Isolation, LATEST};
use super::topics::{Cluster, Place, text};
use super::{Client, Connect, RETRY_PAUSE, passes};
use crate::output::{Failure, check, check_said};

/// Bytes of a Fetch response, unless its first batch is larger.
const FETCH_LEN: i32 = 4 << 20;
/// How long a Fetch waits for new records.
const POLL_WAIT_MS: i32 = 100;
/// From this version on, Produce and Fetch name topics by id.
const BY_ID: i16 = 13;
/// The error code that callers handle themselves.
pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
const UNKNOWN_TOPIC: i16 = 3;
const LEADER_NOT_AVAILABLE: i16 = 5;
const OFFSET_NOT_AVAILABLE: i16 = 78;

/// An outcome for each partition.
pub(crate) type Each<T> = BTreeMap<Place, Result<T, Failure>>;
/// A partition's error code, error message and result.
type Reply<T> = (Place, i16, Option<StrBytes>, T);

/// The offsets that delimit a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) start: i64,
    /// The last stable offset.
    pub(crate) stable: i64,
    /// The high watermark.
    pub(crate) end: i64,
}

/// What a Fetch returned for one partition.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) data: PartitionData,
    /// The topic id and leader epoch that were read.
    pub(crate) topic_id: Uuid,
    pub(crate) leader_epoch: i32,
    pub(crate) is_throttled: bool,
}

impl Fetched {
    /// Whether it has no records, although there was no error and no throttling. Records may still
    /// exist: a broker also responds this way when tiered storage is slow, even for the other
    /// partitions of the request.
    pub(crate) fn is_empty(&self) -> bool {
        let records = self.data.records.as_ref();
        !self.is_throttled && self.data.error_code == 0 && records.is_none_or(Bytes::is_empty)
    }
}

#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) client: Client,
    /// All topics. Reading them never creates one.
    pub(crate) cluster: Rc<Cluster>,
}

impl Remote {
    pub(crate) async fn open(connect: &Connect) -> Result<Self, Failure> {
        let mut remote = Self {
            client: Client::new(connect),
            cluster: Rc::default(),
        };
        remote.refresh_once().await.map(|()| remote)
    }

    /// Another client of the same cluster, with its own connections.
    pub(crate) fn fork(&self) -> Self {
        Self {
            client: self.client.fork(),
            cluster: Rc::clone(&self.cluster),
        }
    }

    async fn refresh_once(&mut self) -> Result<(), Failure> {
        let cluster = Cluster::look(&mut self.client, None, false).await?;
        self.adopt(cluster)
    }

    pub(crate) async fn refresh(&mut self) -> Result<(), Failure> {
        let cluster = self
            .persist(async |client| Cluster::look(client, None, false).await)
            .await?;
        self.adopt(cluster)
    }

    fn adopt(&mut self, cluster: Cluster) -> Result<(), Failure> {
        let (old, new) = (&self.cluster.id, &cluster.id);
        if !old.is_empty() && old != new {
            return Err(Failure::Refused(format!(
                "cluster {old} was replaced by cluster {new}"
            )));
        }
        self.client.remember(cluster.brokers.values());
        self.cluster = Rc::new(cluster);
        Ok(())
    }

    /// The retry deadline. It allows another attempt after a request has timed out.
    pub(crate) fn deadline(&self) -> Duration {
        self.client.monotonic() + self.client.patience() * 3 / 2
    }

    /// Retries `ask` while it loses its connection.
    pub(crate) async fn persist<T>(
        &mut self,
        ask: impl AsyncFn(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let late = self.deadline();
        loop {
            match Box::pin(ask(&mut self.client)).await {
                Err(failure)
                    if failure.is_of_the_connection() && self.client.monotonic() < late =>
                {
                    self.client.pause(RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Sends requests to the leaders of `places`, and retries the partitions with retriable errors.
    async fn each<T>(
        &mut self,
        mut places: Vec<&Place>,
        ask: impl AsyncFn(&mut Client, &Cluster, &str, &[&Place]) -> Result<Vec<Reply<T>>, Failure>,
    ) -> Each<T> {
        let (mut outcomes, late) = (Each::new(), self.deadline());
        loop {
            let (cluster, mut again) = (Rc::clone(&self.cluster), BTreeMap::new());
            let mut by_leader: BTreeMap<&str, Vec<&Place>> = BTreeMap::new();
            for place in &places {
                match cluster.leader(place) {
                    Ok(leader) => by_leader.entry(leader).or_default().push(place),
                    // It has been deleted.
                    Err(_) if !cluster.topics.contains_key(&place.0) => {
                        let unknown = check(UNKNOWN_TOPIC, || format!("topic {}", place.0)).err();
                        outcomes.extend(unknown.map(|it| ((*place).clone(), Err(it))));
                    }
                    Err(why) => {
                        let leaderless = check(LEADER_NOT_AVAILABLE, || why.to_string()).err();
                        again.extend(leaderless.map(|it| ((*place).clone(), Err(it))));
                    }
                }
            }
            for (leader, led) in by_leader {
                let replies = Box::pin(ask(&mut self.client, &cluster, leader, &led)).await;
                let replies = replies.unwrap_or_else(|failure| {
                    let to = if failure.is_of_the_connection() {
                        &mut again
                    } else {
                        &mut outcomes
                    };
                    to.extend(
                        led.iter()
                            .map(|place| ((*place).clone(), Err(failure.clone()))),
                    );
                    Vec::new()
                });
                for (place, code, message, value) in replies {
                    let code = if code == OFFSET_OUT_OF_RANGE { 0 } else { code };
                    let what = || format!("{}-{} on {leader}", place.0, place.1);
                    let outcome = check_said(code, message.as_ref(), what).map(|()| value);
                    let to = if passes(code) {
                        &mut again
                    } else {
                        &mut outcomes
                    };
                    to.insert(place, outcome);
                }
            }
            if again.is_empty() || self.client.monotonic() >= late {
                outcomes.append(&mut again);
                return outcomes;
            }
            places.retain(|place| again.contains_key(*place));
            self.client.pause(RETRY_PAUSE).await;
            // If this fails, so does the next attempt, with the better message.
            self.refresh_once().await.unwrap_or_default();
        }
    }

    /// The log start offset, last stable offset and high watermark, or a failure, for every
    /// partition.
    pub(crate) async fn bounds<'a>(
        &mut self,
        places: impl IntoIterator<Item = &'a Place>,
    ) -> Each<Bounds> {
        let ask = async |client: &mut Client, _: &Cluster, leader: &str, led: &[&Place]| {
            let leaders = led
                .iter()
                .map(|place| ((*place).clone(), leader.to_owned()))
                .collect();
            let mut found = Vec::new();
            // This order keeps start <= stable <= end while the offsets advance.
            for (time, isolation) in [
                (EARLIEST, Isolation::ReadUncommitted),
                (LATEST, Isolation::ReadCommitted),
                (LATEST, Isolation::ReadUncommitted),
            ] {
                let places = led.iter().copied();
                found.push(ends::ask(client, &leaders, places, time, isolation).await?);
            }
            let bounds = |place: &Place| {
                let [start, stable, end] = [0, 1, 2].map(|at| match found[at].get(place) {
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
            let replies = led.iter().map(|place| {
                let bounds = bounds(place);
                (
                    (*place).clone(),
                    bounds.err().unwrap_or(0),
                    None,
                    bounds.unwrap_or_default(),
                )
            });
            Ok(replies.collect())
        };
        self.each(places.into_iter().collect(), ask).await
    }

    /// Fetches from these offsets, which may be at the end of their logs.
    pub(crate) async fn fetch(
        &mut self,
        wanted: &BTreeMap<Place, i64>,
        isolation: Isolation,
    ) -> Each<Fetched> {
        self.fetch_within(POLL_WAIT_MS, wanted, isolation).await
    }

    /// Fetches from offsets below the end of their logs. The wait is long, because Kafka 3.6 and
    /// 3.7 cancel a read from tiered storage after it.
    pub(crate) async fn fetch_stored(
        &mut self,
        wanted: &BTreeMap<Place, i64>,
        isolation: Isolation,
    ) -> Each<Fetched> {
        let wait_ms = self.client.patience_ms() / 3;
        self.fetch_within(wait_ms, wanted, isolation).await
    }

    /// Fetches stored records of one partition; `None` if the response omits it.
    pub(crate) async fn fetch_one(
        &mut self,
        place: &Place,
        offset: i64,
        isolation: Isolation,
    ) -> Result<Option<Fetched>, Failure> {
        let wanted = BTreeMap::from([(place.clone(), offset)]);
        let mut fetched = Box::pin(self.fetch_stored(&wanted, isolation)).await;
        fetched.remove(place).transpose()
    }

    /// A throttled response may omit partitions.
    async fn fetch_within(
        &mut self,
        wait_ms: i32,
        wanted: &BTreeMap<Place, i64>,
        isolation: Isolation,
    ) -> Each<Fetched> {
        let ask = async |client: &mut Client, cluster: &Cluster, leader: &str, led: &[&Place]| {
            let build = |version| {
                let topics = by_topic(cluster, led, version).map(|(name, id, places)| {
                    let partitions = places.iter().map(|place| {
                        let epoch = if version >= 9 {
                            cluster.leader_epoch(place)
                        } else {
                            -1
                        };
                        FetchPartition::default()
                            .with_partition(place.1)
                            .with_current_leader_epoch(epoch)
                            .with_fetch_offset(wanted[*place])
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
                .call_upto(Some(leader), newest(cluster, led), build)
                .await?;
            check(response.error_code, || format!("Fetch from {leader}"))?;
            let is_throttled = response.throttle_time_ms != 0;
            let mut replies = Vec::new();
            for topic in response.responses {
                let name = name_of(cluster, led, &topic.topic, topic.topic_id);
                for data in topic.partitions {
                    let place = (name.clone(), data.partition_index);
                    let (topic_id, leader_epoch) =
                        (cluster.topic_id(&name), cluster.leader_epoch(&place));
                    let code = data.error_code;
                    let fetched = Fetched {
                        data,
                        topic_id,
                        leader_epoch,
                        is_throttled,
                    };
                    replies.push((place, code, None, fetched));
                }
            }
            Ok(replies)
        };
        self.each(wanted.keys().collect(), ask).await
    }

    /// Sends a Produce request to each leader. It may be applied more than once.
    pub(crate) async fn produce(
        &mut self,
        acks: i16,
        data: &BTreeMap<Place, PartitionProduceData>,
    ) -> Each<PartitionProduceResponse> {
        let ask = async |client: &mut Client, cluster: &Cluster, leader: &str, led: &[&Place]| {
            let timeout_ms = client.patience_ms();
            let build = |version| {
                let topics = by_topic(cluster, led, version).map(|(name, id, places)| {
                    let partitions = places.iter().map(|it| data[*it].clone().with_index(it.1));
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
                .call_upto(Some(leader), BY_ID, build)
                .await?
                .responses
            {
                let name = name_of(cluster, led, &topic.name, topic.topic_id);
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
        self.each(data.keys().collect(), ask).await
    }
}

/// All outcomes, or the first failure.
pub(crate) fn all<T>(each: Each<T>) -> Result<BTreeMap<Place, T>, Failure> {
    each.into_iter()
        .map(|(place, outcome)| Ok((place, outcome?)))
        .collect()
}

/// The newest version that can name these partitions.
fn newest(cluster: &Cluster, places: &[&Place]) -> i16 {
    let has_ids = places
        .iter()
        .all(|place| !cluster.topic_id(&place.0).is_nil());
    if has_ids { i16::MAX } else { BY_ID - 1 }
}

/// Groups consecutive partitions by topic, identified by name or ID as `version` requires.
fn by_topic<'a>(
    cluster: &'a Cluster,
    places: &'a [&'a Place],
    version: i16,
) -> impl Iterator<Item = (TopicName, Uuid, &'a [&'a Place])> {
    places.chunk_by(|a, b| a.0 == b.0).map(move |places| {
        if version >= BY_ID {
            (TopicName::default(), cluster.topic_id(&places[0].0), places)
        } else {
            (TopicName(text(&places[0].0)), Uuid::nil(), places)
        }
    })
}

fn name_of(cluster: &Cluster, asked: &[&Place], name: &TopicName, id: Uuid) -> String {
    let by_id = asked
        .iter()
        .find(|place| !id.is_nil() && cluster.topic_id(&place.0) == id);
    by_id.map_or_else(|| name.to_string(), |place| place.0.clone())
}
