//! The relay's transactional producer: it partitions the records of any topics, and sends them in
//! bounded memory.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use gateway_client::Client;
use gateway_client::batch_builder::{BatchBuilder, Header, partition_of};
use gateway_client::leaders::Scope;
use gateway_client::producer::BATCH_LEN;
use gateway_client::producer::sender::{SendError, Sender, await_topic};
use gateway_client::producer::session::Session;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_commands::output::Failure;
use kafka_protocol::error::ResponseError as Code;

use super::topics::Destinations;

/// Under a quota, the broker delays its next response in proportion to this.
const PENDING_LEN: usize = 1 << 20;
/// The ID of the position record. No outbox record has it.
const POSITION_ID: i64 = i64::MAX;

/// What the broker objects to. It would reject every other record that shares it, too.
#[derive(Debug, Clone, Copy)]
pub(super) enum Defect {
    Topic,
    Size,
    Content,
    /// It is outside the range that the topic accepts.
    Timestamp,
    /// The topic accepts no records for now.
    Unavailable,
}

#[derive(Debug)]
pub(super) enum DeliveryError {
    /// The record with this outbox ID cannot be delivered.
    Record(i64, Defect, Failure),
    Other(Failure),
}

impl<T: Into<Failure>> From<T> for DeliveryError {
    fn from(failure: T) -> Self {
        Self::Other(failure.into())
    }
}

impl DeliveryError {
    fn new(id: Option<i64>, failure: Failure) -> Self {
        let defects = [
            (Code::UnknownTopicOrPartition, Defect::Topic),
            (Code::TopicAuthorizationFailed, Defect::Topic),
            (Code::InvalidTopicException, Defect::Topic),
            (Code::MessageTooLarge, Defect::Size),
            (Code::RecordListTooLarge, Defect::Size),
            (Code::InvalidRecord, Defect::Content),
            (Code::InvalidTimestamp, Defect::Timestamp),
            (Code::NotEnoughReplicas, Defect::Unavailable),
            (Code::PolicyViolation, Defect::Unavailable),
        ];
        match (id, defects.iter().find(|it| failure.is(it.0))) {
            (Some(id), Some(it)) if id != POSITION_ID => Self::Record(id, it.1, failure),
            _ => Self::Other(failure),
        }
    }
}

/// Whether a transaction has timed out, or its producer was fenced or has expired.
pub(super) fn needs_new_epoch(failure: &Failure) -> bool {
    let codes = [
        Code::ProducerFenced,
        Code::InvalidProducerEpoch,
        Code::InvalidProducerIdMapping,
        Code::InvalidTxnState,
        Code::UnknownProducerId,
        Code::OutOfOrderSequenceNumber,
        Code::TransactionAbortable,
    ];
    codes.into_iter().any(|it| failure.is(it))
}

/// Returns when one of the partitions is gone. Retrying it would delay all tables.
async fn deletion(client: &Client, tps: &[PartitionId]) -> Failure {
    loop {
        client.sleep(Duration::from_secs(1)).await;
        let mut topics: Vec<_> = tps.iter().map(|it| it.topic.clone()).collect();
        topics.dedup();
        // This request may be cancelled, so it gets a connection of its own.
        if let Ok(cluster) = Cluster::load(&mut client.fork(), Some(&topics), false).await
            && let Some(PartitionId { topic, .. }) =
                tps.iter().find(|it| !cluster.partitions.contains_key(it))
        {
            return Failure::Inconclusive(format!("topic {topic} was deleted"));
        }
    }
}

#[derive(Debug)]
pub(super) struct Producer {
    client: Client,
    /// Reads metadata while `client` sends.
    watcher: Client,
    sender: Sender,
    /// The unsent records of each partition of the topics whose metadata is loaded.
    topics: BTreeMap<String, Vec<BatchBuilder>>,
    pub(super) destinations: Destinations,
    pending_len: usize,
    /// Chooses the partition for records without a key, which stay in order within a transaction.
    transactions: usize,
}

impl Producer {
    /// Fences earlier producers with this transactional ID, and ends their transaction.
    pub(super) async fn begin(
        mut client: Client,
        id: &str,
        timeout_ms: i32,
    ) -> Result<Self, Failure> {
        let mut session = Session::begin(&mut client, Some((id, timeout_ms))).await?;
        // The next attempt takes a new epoch instead, and reads the outcome from the position.
        session.retries_end = false;
        Ok(Self {
            watcher: client.fork(),
            client,
            sender: Sender::new(session, Cluster::default(), Scope::Cluster),
            topics: BTreeMap::new(),
            destinations: Destinations::new(),
            pending_len: 0,
            transactions: 0,
        })
    }

    /// Makes the next transaction notice added partitions.
    pub(super) fn forget_topics(&mut self) {
        self.topics.clear();
    }

    pub(super) async fn push(
        &mut self,
        (id, topic): (i64, &str),
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: &[Header],
        timestamp: Option<i64>,
    ) -> Result<(), DeliveryError> {
        let batches = loop {
            if let Some(batches) = self.topics.get_mut(topic) {
                break batches;
            }
            if let Some(Err(failure)) = self.destinations.get(topic) {
                return Err(DeliveryError::Record(
                    id,
                    Defect::Unavailable,
                    failure.clone(),
                ));
            }
            let loaded = Box::pin(self.load_topic(topic, id != POSITION_ID)).await;
            loaded.map_err(|it| DeliveryError::new(Some(id), it))?;
        };
        let partition = match key {
            _ if id == POSITION_ID => 0,
            Some(key) => partition_of(key, u32::try_from(batches.len()).unwrap_or(1)) as usize,
            None => self.transactions % batches.len(),
        };
        let batch = &mut batches[partition];
        let len_before = batch.len();
        batch.push(
            id.cast_unsigned(),
            timestamp.unwrap_or_else(|| self.client.now_ms()),
            (key, value),
            headers,
        );
        self.pending_len += batch.len() - len_before;
        if batch.len() > BATCH_LEN || self.pending_len > PENDING_LEN {
            Box::pin(self.flush()).await?;
        }
        Ok(())
    }

    async fn load_topic(&mut self, topic: &str, create: bool) -> Result<(), Failure> {
        let (loaded, partitions) = if let Some(Ok(destination)) = self.destinations.get(topic) {
            let loaded = Cluster::load(&mut self.client, Some(&[topic.to_owned()]), false).await?;
            if loaded.topic_id(topic) != destination.id {
                return Err(Failure::Inconclusive(format!("topic {topic} was deleted")));
            }
            (loaded, usize::try_from(destination.partitions).ok())
        } else {
            (await_topic(&mut self.client, topic, create).await?, None)
        };
        let batches = vec![BatchBuilder::default(); partitions.unwrap_or(loaded.partitions.len())];
        self.topics.insert(topic.to_owned(), batches);
        let cluster = Rc::make_mut(&mut self.sender.leaders.cluster);
        cluster.brokers.extend(loaded.brokers);
        cluster.partitions.extend(loaded.partitions);
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> Result<(), DeliveryError> {
        let mut pending = BTreeMap::new();
        for (topic, batches) in &mut self.topics {
            for (partition, batch) in (0..).zip(batches).filter(|it| !it.1.is_empty()) {
                pending.insert(PartitionId::new(topic, partition), std::mem::take(batch));
            }
        }
        self.pending_len = 0;
        let tps: Vec<_> = pending.keys().cloned().collect();
        let sent = tokio::select! {
            sent = self.sender.send(&mut self.client, pending) => sent,
            failure = deletion(&self.watcher, &tps) => return Err(failure.into()),
        };
        if sent.is_err()
            && let Some(error) = tps
                .iter()
                .find_map(|it| self.sender.leaders.cluster.leader(it).err())
        {
            return Err(Failure::Inconclusive(error.to_string()).into());
        }

        sent.map_err(
            |SendError {
                 reason,
                 rejected,
                 record,
                 ..
             }| {
                let reason = Failure::from(reason);
                // The coordinator may not know a new topic yet.
                let rejected = rejected
                    .filter(|_| !reason.is_transient())
                    .or(reason.is(Code::NotEnoughReplicas).then_some(record));
                DeliveryError::new(rejected.map(u64::cast_signed), reason)
            },
        )
    }

    /// Commits the records together with their batch's position.
    pub(super) async fn commit(
        &mut self,
        topic: &str,
        position: &str,
    ) -> Result<(), DeliveryError> {
        let record = (Some(b"position".as_slice()), Some(position.as_bytes()));
        self.push((POSITION_ID, topic), record, &[], None).await?;
        self.flush().await?;
        self.transactions += 1;
        Ok(self.sender.end(&mut self.client, true).await?)
    }

    /// Commits tombstones. They need no position, because repeating them is harmless.
    pub(super) async fn delete(&mut self, topic: &str, keys: &[Bytes]) -> Result<(), Failure> {
        let send = async {
            for key in keys {
                self.push((0, topic), (Some(key), None), &[], None).await?;
            }
            self.flush().await
        };
        send.await
            .map_err(|(DeliveryError::Record(_, _, it) | DeliveryError::Other(it))| it)?;
        Ok(self.sender.end(&mut self.client, true).await?)
    }

    /// Tries to abort an open transaction, so that consumers need not wait for the next relay.
    pub(super) async fn abort(mut self) {
        // The old connections may have a request in flight.
        self.sender.end(&mut self.client.fork(), false).await.ok();
    }
}
