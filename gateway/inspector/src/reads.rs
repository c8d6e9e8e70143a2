//! Reads what polls leave out, when a viewer asks for it: records, producers, configs and sizes.
//! Viewers share each result until the next poll.

use std::any::Any;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use admin_api::Problem;
use admin_api::views::{BoxFuture, ConfigEntry, Scan, Topic};
use bytes::Bytes;
use gateway_client::batches::{TxnStatus, TxnTracker, aborted_transactions, split};
use gateway_client::configs::{self, Source};
use gateway_client::error::{ClientError, check};
use gateway_client::list_offsets::{Isolation, offsets_at};
use gateway_client::topics::{PartitionId, omitted_error, str_bytes};
use gateway_client::transactions::producers;
use gateway_formats::batch_status::BatchStatus;
use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use store_adapter::store::StoredBatch;
use tokio::sync::oneshot;

use super::Inspector;
use super::poll::partitions::producer_entry;
use super::snapshot::{Producers, Snapshot};
use crate::shared::RETENTION_KEYS;
use crate::shared::records::{READ_BYTES, add_batch};

const CACHE_BYTES: u64 = 32 << 20;
/// The assumed size of a producer, a config or a partition's size in the cache.
const ITEM_BYTES: usize = 512;

/// A `Result` of any type, and its size.
type Cached = (Arc<dyn Any + Send + Sync>, usize);

#[derive(Clone)]
struct BySize;

impl quick_cache::Weighter<String, Cached> for BySize {
    fn weight(&self, key: &String, value: &Cached) -> u64 {
        (key.len() + value.1 + ITEM_BYTES) as u64
    }
}

/// The results of reads since the last poll.
pub(super) struct Cache(quick_cache::sync::Cache<String, Cached, BySize>);

impl Cache {
    pub(super) fn new() -> Self {
        // So low an estimate of the entries gives one shard, which any response fits in.
        Self(quick_cache::sync::Cache::with_weighter(
            32,
            CACHE_BYTES,
            BySize,
        ))
    }
}

impl Inspector {
    /// Runs `read` unless another caller with this key does or did. Failures are shared too.
    async fn shared<T: Clone + Send + Sync + 'static>(
        &self,
        key: String,
        size: fn(&T) -> usize,
        read: BoxFuture<'_, Result<T, ClientError>>,
    ) -> Result<T, Problem> {
        let read = async {
            let result = read.await.map_err(problem);
            let size = result.as_ref().map_or(0, size);
            Ok::<Cached, Infallible>((Arc::new(result), size))
        };
        let Ok((result, _)) = self
            .cache
            .load_full()
            .0
            .get_or_insert_async(&key, read)
            .await;
        let result = result.downcast_ref::<Result<T, Problem>>().cloned();
        result.unwrap_or(Err(Problem::internal(key)))
    }
}

/// The response for a failed request to the cluster.
pub(super) fn problem(error: ClientError) -> Problem {
    match error {
        error if error.is_unauthorized() => Problem::forbidden(error.to_string()),
        error => Problem::retry_later(error.to_string()),
    }
}

/// Offers a Fetch response to a scan. `open` has the partition's open transactions.
///
/// Kafka lists aborted transactions only below the last stable offset. From `decided_end` on, the
/// outcome of a batch is therefore known only if its marker is in the same response.
fn add_response(
    scan: &mut Scan,
    data: &PartitionData,
    decided_end: i64,
    open: &Producers,
) -> Result<(), Problem> {
    let (aborted, mut rest) = (
        aborted_transactions(data),
        data.records.clone().unwrap_or_default(),
    );
    let (mut tracker, mut batches) = (TxnTracker::new(&aborted, decided_end), Vec::new());
    while let Some(batch) = split(&mut rest).map_err(|it| Problem::unavailable("Damaged", it))? {
        batches.push((tracker.next_status(batch.header(), batch.bytes()), batch));
    }
    let (mut next_markers, mut labeled) = (BTreeMap::new(), Vec::new());
    for ((status, marker), batch) in batches.iter().rev() {
        let (header, bytes) = (batch.header(), batch.bytes().clone());
        let (pid, base_offset) = (header.producer_id.0, header.base_offset);
        next_markers.extend(marker.map(|commit| (pid, commit)));
        let open_from = open.get(&pid).and_then(|it| it.current_txn_first_offset);
        let status = match (status, next_markers.get(&pid)) {
            _ if header.is_control() => Some(BatchStatus::Marker(*marker)),
            (TxnStatus::Aborted, _) | (TxnStatus::Pending, Some(false)) => {
                Some(BatchStatus::Aborted)
            }
            (TxnStatus::Pending, None) => open_from
                .filter(|it| *it <= base_offset)
                .map(|_| BatchStatus::Open),
            _ => Some(BatchStatus::Committed),
        };
        let last_offset = header.last_offset();
        labeled.push((
            StoredBatch {
                bytes,
                base_offset,
                last_offset,
                append_ms: -1,
            },
            status,
        ));
    }
    labeled
        .iter()
        .rev()
        .try_for_each(|(batch, status)| add_batch(scan, batch, *status))
}

impl Inspector {
    pub(super) async fn scan_partition(
        &self,
        tp: PartitionId,
        mut scan: Scan,
    ) -> Result<Scan, Problem> {
        let snapshot = self.snapshot();
        let log = snapshot.log(&tp)?;
        let bytes = i32::try_from(scan.max_bytes.min(READ_BYTES)).unwrap_or(i32::MAX);
        while !scan.is_done() {
            let offset = scan.remaining.start;
            let (isolation, decided_end) = if offset < log.bounds.stable {
                (Isolation::ReadCommitted, i64::MAX)
            } else {
                (Isolation::ReadUncommitted, offset)
            };
            let fetch = self
                .brokers
                .fetch(&snapshot.cluster, (&tp, offset), bytes, isolation);
            let size = |it: &PartitionData| it.records.as_ref().map_or(0, Bytes::len);
            let key = format!("records {tp:?} {offset} {isolation:?}");
            let data = self.shared(key, size, Box::pin(fetch)).await?;
            let ((sender, decoded), open) =
                (oneshot::channel(), log.open.clone().unwrap_or_default());
            let decode = move || {
                let result = add_response(&mut scan, &data, decided_end, &open);
                drop(sender.send(result.map(|()| scan)));
            };
            drop(self.jobs.send(Box::new(decode)).await);
            scan = decoded
                .await
                .map_err(|_| Problem::internal("failed to decode records".to_owned()))??;
            if scan.remaining.start == offset && !scan.is_waiting() {
                return Err(Problem::retry_later(format!(
                    "the leader returned nothing at offset {offset}; it may be throttling"
                )));
            }
        }
        Ok(scan)
    }

    pub(super) async fn find_offset(
        &self,
        tp: PartitionId,
        at_ms: i64,
    ) -> Result<Option<i64>, Problem> {
        let read = async {
            let leader = self.snapshot().cluster.leader(&tp)?.to_owned();
            let mut client = self.brokers.client(&leader).await;
            let leaders = [(tp.clone(), leader)].into();
            let found = offsets_at(&mut client, &leaders, [&tp], at_ms).await?;
            found.get(&tp).copied().ok_or_else(|| omitted_error(&tp))
        };
        self.shared(format!("offset {tp:?} {at_ms}"), |_| 0, Box::pin(read))
            .await
    }

    /// Describes the producers of a partition, without the cache.
    pub(super) async fn current_producers(
        &self,
        leader: &str,
        tp: &PartitionId,
    ) -> Result<Producers, ClientError> {
        let mut client = self.brokers.client(leader).await;
        let states = Box::pin(producers(&mut client, leader, tp)).await?;
        Ok(states.iter().map(producer_entry).collect())
    }

    pub(super) async fn read_producers(&self, tp: PartitionId) -> Result<Producers, Problem> {
        let snapshot = self.snapshot();
        snapshot.log(&tp)?;
        let read = self.current_producers(snapshot.cluster.leader(&tp).map_err(problem)?, &tp);
        let size = |it: &Producers| it.len() * ITEM_BYTES;
        self.shared(format!("producers {tp:?}"), size, Box::pin(read))
            .await
    }

    pub(super) async fn read_sizes(&self, topic: &str) -> Result<BTreeMap<i32, u64>, Problem> {
        let snapshot = self.snapshot();
        let read = Box::pin(self.leader_sizes(&snapshot, topic));
        self.shared(
            format!("sizes {topic}"),
            |it: &BTreeMap<_, _>| it.len() * ITEM_BYTES,
            read,
        )
        .await
    }

    async fn leader_sizes(
        &self,
        snapshot: &Snapshot,
        topic: &str,
    ) -> Result<BTreeMap<i32, u64>, ClientError> {
        let (mut by_leader, mut sizes) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (tp, _) in snapshot
            .cluster
            .partitions_of(topic)
            .filter(|it| snapshot.logs.contains_key(it.0))
        {
            by_leader
                .entry(snapshot.cluster.leader(tp)?)
                .or_default()
                .push(tp.partition);
        }
        for (leader, numbers) in by_leader {
            let wanted = DescribableLogDirTopic::default().with_topic(str_bytes(topic).into());
            let request = DescribeLogDirsRequest::default()
                .with_topics(Some(vec![wanted.with_partitions(numbers)]));
            let response = self.brokers.call(leader, 4, request).await?;
            check(response.error_code, || {
                format!("failed to read the size of {topic}")
            })?;
            let topics = response.results.iter().flat_map(|it| &it.topics);
            let replicas = topics
                .flat_map(|it| &it.partitions)
                .filter(|it| !it.is_future_key);
            sizes.extend(replicas.filter_map(|it| {
                Some((it.partition_index, u64::try_from(it.partition_size).ok()?))
            }));
        }
        Ok(sizes)
    }

    pub(super) async fn read_configs(&self, topics: &mut [Topic]) -> Result<(), Problem> {
        let names: Vec<_> = topics.iter().map(|it| it.name.clone()).collect();
        let read = async {
            let mut client = self.brokers.client(&self.snapshot().any_address()).await;
            let mut all = configs::by_topic(&mut client, &names).await?;
            for configs in all.values_mut().flatten() {
                configs.retain(|key, it| {
                    it.source == Source::Topic || RETENTION_KEYS.contains(&&**key)
                });
            }
            Ok(all)
        };
        let size = |it: &BTreeMap<_, _>| it.len() * 8 * ITEM_BYTES;
        let mut all = self
            .shared(format!("configs {names:?}"), size, Box::pin(read))
            .await?;
        let mut result = Ok(());
        for (configs, topic) in topics
            .iter_mut()
            .filter_map(|it| Some((all.remove(&it.name)?, it)))
        {
            for (key, config) in configs.iter().flatten() {
                let entry = config.value.clone().map(|value| (key.clone(), value));
                topic
                    .retention
                    .extend(entry.clone().filter(|_| RETENTION_KEYS.contains(&&**key)));
                topic
                    .configs
                    .extend(entry.filter(|_| config.source == Source::Topic));
            }
            result = result.and(configs.map(drop));
        }
        result.map_err(problem)
    }

    pub(super) async fn read_broker_config(&self) -> Result<Vec<ConfigEntry>, Problem> {
        let read = async {
            let mut client = self.brokers.client(&self.snapshot().any_address()).await;
            let entries = configs::for_any_broker(&mut client)
                .await?
                .into_values()
                .map(|it| {
                    let mut entry = ConfigEntry::default();
                    let origin = if it.source == Source::Default {
                        "default"
                    } else {
                        it.source.name()
                    };
                    (entry.key, entry.value, entry.origin) = (it.key, it.value, origin.to_owned());
                    entry
                });
            Ok(entries.collect())
        };
        let size = |it: &Vec<_>| it.len() * ITEM_BYTES;
        self.shared("broker".to_owned(), size, Box::pin(read)).await
    }
}
