//! Implements the admin API's traits over the last poll of an external cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::views::{
    Bounds, BoxFuture, ConfigEntry, DataViews, ExternalGroup, ExternalViews, HistoryView,
    IdPattern, Job, KafkaCode, LedPartition, NoPartition, PartitionView, PollStatus,
    ProducerVisitor, Scan, Topic,
};
use admin_api::{Check, Problem, TxnViews, Views};
use coordinator::machine::group::GroupError;
use coordinator::machine::group::offsets::OffsetTable;
use coordinator::machine::producer::{Image, ProducerEntry, ProducerStates};
use coordinator::machine::txn::{TxnEntry, TxnError};
use coordinator::service::txns::{SlotGap, SlotState};
use coordinator::volume::format::HistoryLine;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::slot_of;
use store_adapter::ids::ProducerId;
use tokio::sync::oneshot;

use super::Inspector;
use super::snapshot::{Producers, Snapshot};
use super::txn_log::Epoch;

type Pending<'a, T> = BoxFuture<'a, Result<T, Problem>>;

fn owned((topic, partition): (&str, i32)) -> PartitionId {
    PartitionId::new(topic, partition)
}

/// A partition as the admin API names it.
fn pair(tp: &PartitionId) -> (String, i32) {
    (tp.topic.clone(), tp.partition)
}

impl Views for Inspector {
    fn live(&self) -> Result<(), String> {
        if self.refreshes.is_closed() {
            return Err("the polling task has stopped".to_owned());
        }
        Ok(())
    }

    fn checks(&self) -> Vec<Check> {
        let status = self.status();
        let reasons = status.unavailable.join("; ");
        vec![if status.is_usable {
            Check::degraded("cluster", Some(reasons).filter(|it| !it.is_empty()))
        } else {
            Check::new("cluster", Err(reasons))
        }]
    }

    /// All of its metrics are gauges, which the admin API derives.
    fn metrics(&self) -> Result<String, String> {
        Ok("# EOF\n".to_owned())
    }
}

impl TxnViews for Inspector {
    fn now_ms(&self) -> i64 {
        self.env.clock.wall_ms()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.env.clock.sleep(duration)
    }

    fn work(&self, job: Job) -> bool {
        self.jobs.try_send(job).is_ok()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.run("admin-request", task);
    }

    fn broker(&self) -> i32 {
        -1
    }

    fn kafka_address(&self) -> String {
        self.snapshot().any_address()
    }

    fn kafka_code(&self, error: TxnError) -> KafkaCode {
        self.rules.kafka_code(error)
    }

    fn id_pattern(&self, pattern: &str) -> Result<IdPattern, String> {
        self.rules.id_pattern(pattern)
    }

    fn slot_of(&self, id: &str) -> u32 {
        slot_of(id, self.snapshot().slot_count)
    }

    fn visit(&self, visitor: &mut dyn FnMut(&Arc<str>, &TxnEntry)) -> Vec<SlotGap> {
        let snapshot = self.snapshot();
        for (id, txn) in &snapshot.txns {
            visitor(id, &txn.entry);
        }
        let gap = |slot: &u32| SlotGap {
            slot: *slot,
            state: SlotState::Elsewhere,
        };
        snapshot.missing_slots.iter().map(gap).collect()
    }

    fn transaction(&self, id: &str) -> Result<Option<TxnEntry>, TxnError> {
        let snapshot = self.snapshot();
        match snapshot.txns.get(id) {
            None if snapshot.missing_slots.contains(&self.slot_of(id)) => {
                Err(TxnError::CoordinatorNotAvailable)
            }
            txn => Ok(txn.map(|it| it.entry.clone())),
        }
    }

    fn history<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<HistoryView, String>> {
        let history = self.history.lock();
        let view = HistoryView {
            lines: history.lines(id),
            unreadable: history.unreadable,
            lost: 0,
        };
        Box::pin(async { Ok(view) })
    }

    /// `visitor` sees only the producers with an open transaction.
    fn partition(
        &self,
        topic: &str,
        partition: i32,
        visitor: ProducerVisitor<'_>,
    ) -> Result<PartitionView, NoPartition> {
        let (snapshot, tp) = (self.snapshot(), PartitionId::new(topic, partition));
        let log = snapshot.log(&tp)?;
        let open = log.open.clone().map_err(NoPartition::Unavailable)?;
        let entries = open
            .into_iter()
            .map(|(pid, it)| (ProducerId(pid), it))
            .collect();
        visitor(&ProducerStates::restore(
            Image {
                entries,
                ..Image::default()
            },
            i64::MAX,
        ));
        Ok(PartitionView {
            topic_id: snapshot.cluster.topic_id(topic).to_string(),
            leader_epoch: u32::try_from(snapshot.cluster.leader_epoch(&tp)).unwrap_or(0),
            log_start: log.bounds.start,
            high_watermark: log.bounds.end,
            last_stable: log.bounds.stable,
            expiration_ms: i64::MAX,
        })
    }

    fn bounds(&self, topic: &str, partition: i32) -> Option<Bounds> {
        let bounds = self
            .snapshot()
            .logs
            .get(&PartitionId::new(topic, partition))?
            .bounds;
        Some(Bounds {
            high_watermark: bounds.end,
            last_stable: bounds.stable,
        })
    }

    fn held_back(&self, max: usize) -> (Vec<(String, i32)>, usize) {
        let snapshot = self.snapshot();
        let held = snapshot.logs.iter().filter(|it| it.1.is_held_back());
        (
            held.clone().take(max).map(|it| pair(it.0)).collect(),
            held.count(),
        )
    }

    fn with_open_transactions(&self) -> Vec<(String, i32)> {
        let snapshot = self.snapshot();
        let open = snapshot
            .logs
            .iter()
            .filter(|it| it.1.open.iter().any(|it| !it.is_empty()));
        open.map(|it| pair(it.0)).collect()
    }

    fn group(&self, group: &str) -> Result<Option<Arc<OffsetTable>>, GroupError> {
        let snapshot = self.snapshot();
        match snapshot.offsets.get(group) {
            None if !snapshot.status.unavailable.is_empty() => {
                Err(GroupError::CoordinatorNotAvailable)
            }
            table => Ok(table.cloned()),
        }
    }

    fn data(&self) -> &dyn DataViews {
        self
    }

    fn external(&self) -> Option<&dyn ExternalViews> {
        Some(self)
    }
}

impl DataViews for Inspector {
    fn topic_names(&self) -> Vec<String> {
        self.snapshot().cluster.topics.keys().cloned().collect()
    }

    fn topic(&self, name: &str) -> Result<Topic, NoPartition> {
        let snapshot = self.snapshot();
        let (cluster, mut topic) = (&snapshot.cluster, Topic::default());
        topic.id = cluster
            .topics
            .get(name)
            .ok_or_else(|| snapshot.unlisted_topic())?
            .id
            .to_string();
        topic.partition_count = cluster
            .partitions_of(name)
            .last()
            .map_or(0, |(tp, _)| tp.partition + 1);
        name.clone_into(&mut topic.name);
        Ok(topic)
    }

    fn led(&self, topic: &str) -> Vec<LedPartition> {
        let snapshot = self.snapshot();
        let logs = snapshot
            .logs
            .range(PartitionId::new(topic, 0)..=PartitionId::new(topic, i32::MAX));
        let led = logs.map(|(tp, log)| {
            let mut led = LedPartition::default();
            led.partition = tp.partition;
            led.log_start_offset = log.bounds.start;
            led.last_stable_offset = log.bounds.stable;
            led.high_watermark = log.bounds.end;
            led.held_since_ms = log.held_since_ms;
            led
        });
        led.collect()
    }

    fn scan<'a>(&'a self, tp: (&'a str, i32), scan: Scan) -> Pending<'a, Scan> {
        Box::pin(self.scan_partition(owned(tp), scan))
    }

    fn offset_at<'a>(&'a self, tp: (&'a str, i32), at_ms: i64) -> Pending<'a, Option<i64>> {
        Box::pin(self.find_offset(owned(tp), at_ms))
    }

    fn sizes<'a>(&'a self, topic: &'a str) -> Pending<'a, BTreeMap<i32, u64>> {
        Box::pin(async move { self.read_sizes(&self.topic(topic)?.name).await })
    }

    fn commit_offsets<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a BTreeMap<(String, i32), i64>,
    ) -> Pending<'a, ()> {
        let offsets = offsets.iter();
        let offsets = offsets.map(|((topic, n), offset)| (PartitionId::new(topic, *n), *offset));
        let offsets = offsets.collect();
        Box::pin(async move { self.act(self.commit(group, &offsets)).await })
    }

    fn abort_hanging(&self, tp: (&str, i32), pid: i64, expected: ProducerEntry) -> Pending<'_, ()> {
        Box::pin(self.act(self.write_marker(owned(tp), pid, expected, false)))
    }

    fn commit_hanging(
        &self,
        tp: (&str, i32),
        pid: i64,
        expected: ProducerEntry,
    ) -> Pending<'_, ()> {
        Box::pin(self.act(self.write_marker(owned(tp), pid, expected, true)))
    }

    fn setting(&self, key: &str) -> Option<String> {
        Some(self.rules.setting(key))
    }

    fn events(&self, from: u64) -> Option<(Vec<HistoryLine>, u64)> {
        (!self.stop.is_cancelled()).then(|| self.history.lock().events(from))
    }

    fn outcomes(&self) -> Vec<(i64, [u64; 2])> {
        self.history.lock().outcomes.clone().into_iter().collect()
    }
}

impl ExternalViews for Inspector {
    fn status(&self) -> Arc<PollStatus> {
        match self.live() {
            Ok(()) => Arc::clone(&self.snapshot().status),
            Err(reason) => Snapshot::unusable(self.now_ms(), reason).status,
        }
    }

    fn allows_actions(&self) -> bool {
        self.allows_actions
    }

    fn refresh(&self) -> BoxFuture<'_, ()> {
        let (sender, polled) = oneshot::channel();
        drop(self.refreshes.send(sender));
        Box::pin(async { polled.await.unwrap_or_default() })
    }

    fn coordinator(&self, id: &str) -> Option<i32> {
        Some(self.snapshot().txns.get(id)?.coordinator)
    }

    fn leader(&self, topic: &str, partition: i32) -> Option<i32> {
        Some(
            self.snapshot()
                .cluster
                .partitions
                .get(&PartitionId::new(topic, partition))?
                .leader,
        )
    }

    fn groups(&self) -> Arc<BTreeMap<String, Arc<ExternalGroup>>> {
        Arc::clone(&self.snapshot().groups)
    }

    fn history_since_ms(&self) -> Result<i64, String> {
        self.history.lock().since_ms.clone()
    }

    fn history_through<'a>(
        &'a self,
        id: &'a str,
        pid: i64,
        epoch: i16,
    ) -> Pending<'a, Vec<HistoryLine>> {
        Box::pin(async move {
            self.epochs
                .read(&self.snapshot(), id, Epoch { pid, epoch })
                .await
        })
    }

    fn producers<'a>(&'a self, tp: (&'a str, i32)) -> Pending<'a, Producers> {
        Box::pin(self.read_producers(owned(tp)))
    }

    fn describe<'a>(&'a self, topics: &'a mut [Topic]) -> BoxFuture<'a, Option<String>> {
        Box::pin(async {
            self.read_configs(topics)
                .await
                .err()
                .map(|it| it.detail().to_owned())
        })
    }

    fn broker_config(&self) -> Pending<'_, Vec<ConfigEntry>> {
        Box::pin(self.read_broker_config())
    }

    fn is_staged<'a>(&'a self, group: &'a str, tps: Vec<(String, i32)>) -> Pending<'a, bool> {
        let tps = tps.iter().map(|(topic, n)| PartitionId::new(topic, *n));
        let tps: Vec<_> = tps.collect();
        Box::pin(async move { self.has_unstable_offset(group, &tps).await })
    }

    fn fence<'a>(&'a self, id: &'a str, entry: &'a TxnEntry) -> Pending<'a, &'static str> {
        Box::pin(self.act(self.fence_id(id, entry)))
    }
}
