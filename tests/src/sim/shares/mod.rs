//! A share group that reads every main topic with read_committed, and the checks of INV-G4 and G5.
//! `ledger` validates each delivery. At the end, the group must drain without skipping a record.
#![allow(clippy::default_trait_access, reason = "the types have long paths")]

/// Sends a request of one API, and returns `None` from the function if no response arrives.
macro_rules! call {
    ($client:expr, $connection:expr, $api:ident, $version:literal, $request:expr) => {{
        let request = gateway::api::ApiRequest::$api(Box::new($request));
        match $client.call($connection, request, $version).await? {
            gateway::api::ApiResponse::$api(response) => response,
            _ => panic!("unexpected response to {}", stringify!($api)),
        }
    }};
}

pub(super) mod dead_letters;
mod ledger;
mod member;

use std::sync::Arc;

use gateway::wire::share::OffsetsRequest;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;

pub(crate) use self::ledger::ShareLedger;
use super::check::{Failure, read_log};
use super::clients::{Client, Target};
use super::history::TopicPartition;
use super::txns::{TxnLedger, committed};
use crate::raw::ops::topic_name;

const GROUP: StrBytes = StrBytes::from_static_str("share");
const GROUP_RESOURCE: i8 = 32;
/// The settings of every broker.
pub(crate) const SETTINGS: [(&str, &str); 8] = [
    ("group.share.session.timeout.ms", "600"),
    ("group.share.min.session.timeout.ms", "600"),
    ("group.share.heartbeat.interval.ms", "200"),
    ("group.share.min.heartbeat.interval.ms", "200"),
    ("group.share.record.lock.duration.ms", "1000"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.partition.max.record.locks", "100"),
    ("group.share.delivery.count.limit", "10"),
];
/// As in [`SETTINGS`].
const DELIVERY_LIMIT: i16 = 10;

/// What the group's members and its administrator share.
#[derive(Clone)]
pub(crate) struct ShareGroup {
    pub(crate) client: Client,
    pub(crate) ledger: Arc<Mutex<ShareLedger>>,
    pub(crate) txns: Arc<TxnLedger>,
    pub(crate) targets: Vec<Target>,
    pub(crate) has_dead_letters: bool,
}

impl ShareGroup {
    /// Sets the group's configs. This must precede the creation of its topics, so that no leader
    /// knows a topic without them.
    pub(crate) async fn configure(&self) -> Result<(), Failure> {
        let mut topic = "";
        if self.has_dead_letters {
            self.retry("create the topic of", || self.create_dead_letter_topic())
                .await?;
            topic = dead_letters::TOPIC;
        }
        let mut request = IncrementalAlterConfigsRequest::default();
        let resource = request.resources.push_mut(Default::default());
        (resource.resource_type, resource.resource_name) = (GROUP_RESOURCE, GROUP);
        for (name, value) in [
            ("share.auto.offset.reset", "earliest"),
            ("share.isolation.level", "read_committed"),
            ("errors.deadletterqueue.topic.name", topic),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ] {
            let config = resource.configs.push_mut(Default::default());
            (config.name, config.value) = (name.into(), Some(value.into()));
        }
        let attempt = || async {
            let (connection, request) = (self.client.connect().await, request.clone());
            let it = call!(
                self.client,
                &connection,
                IncrementalAlterConfigs,
                1,
                request
            );
            Some(it.responses[0].error_code == 0)
        };
        self.retry("configure", attempt).await
    }

    /// Whether the lag is 0 on every partition; `None` without a response.
    pub(crate) async fn is_drained(&self) -> Option<bool> {
        let (connection, mut request) = (self.client.connect().await, OffsetsRequest::default());
        let group = request.0.groups.push_mut(Default::default());
        (group.group_id, group.topics) = (GROUP.into(), None);
        let it = call!(
            self.client,
            &connection,
            DescribeShareGroupOffsets,
            1,
            request
        );
        self.client.world.note(&format!("share lags {:?}", it.lags));
        Some(it.lags == vec![0; self.partitions().count()])
    }

    /// The final checks, without faults. After a reset, every record must be delivered again.
    pub(crate) async fn check(&self) -> Result<(), Failure> {
        self.drain_and_compare().await?;
        if self.has_dead_letters {
            let letters = self.read_dead_letters().await;
            self.ledger
                .lock()
                .compare_letters(&letters.ok_or("failed to read the dead letters")?)?;
        }
        self.retry("reset", || self.reset()).await?;
        self.ledger.lock().reset();
        self.drain_and_compare().await
    }

    async fn drain_and_compare(&self) -> Result<(), Failure> {
        tokio::select! {
            biased;
            drained = self.retry("drain", || self.is_drained()) => drained?,
            () = self.clone().run_member() => {}
        }
        let connection = self.client.connect().await;
        for tp in self.partitions() {
            let log = read_log(&self.client, &connection, tp, 1).await?;
            let offsets = committed(&log.batches, &log.aborted).into_iter();
            let offsets = offsets.map(|it| it.0).collect();
            self.ledger.lock().compare(tp, &log, &offsets)?;
        }
        Ok(())
    }

    /// Fails until the last member's session has timed out.
    async fn reset(&self) -> Option<bool> {
        let mut request = AlterShareGroupOffsetsRequest::default().with_group_id(GROUP.into());
        for target in &self.targets {
            let topic = request.topics.push_mut(Default::default());
            topic.topic_name = topic_name(&target.name);
            for index in 0..target.partitions {
                let partition = topic.partitions.push_mut(Default::default());
                (partition.partition_index, partition.start_offset) = (index, 0);
            }
        }
        let connection = self.client.connect().await;
        let it = call!(self.client, &connection, AlterShareGroupOffsets, 0, request);
        Some(it.error_code == 0)
    }

    async fn retry<F>(&self, verb: &str, attempt: impl Fn() -> F) -> Result<(), Failure>
    where
        F: Future<Output = Option<bool>>,
    {
        for _ in 0..300 {
            if attempt().await == Some(true) {
                return Ok(());
            }
            self.client.pause(100, 100).await;
        }
        Err(format!("failed to {verb} the share group"))
    }

    fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let targets = self.targets.iter();
        targets.flat_map(|it| (0..it.partitions).map(|index| (it.id, index)))
    }
}
