//! The transactions of a rollback. Each commits records or group offsets together with their
//! checkpoints, which are records of a compacted topic and so never expire.

use std::collections::BTreeMap;

use gateway_client::Client;
use gateway_client::batch_builder::BatchBuilder;
use gateway_client::cursor::Cursor;
use gateway_client::leaders::Scope;
use gateway_client::producer::BATCH_LEN;
use gateway_client::producer::sender::Sender;
use gateway_client::producer::session::Session;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::{Cluster, PartitionId};
use gateway_commands::output::Failure;
use kafka_protocol::error::ResponseError as Code;

use super::partition::Checkpoint;
use crate::cut_over::{CHECKPOINT_TOPIC, ROLLBACK_ID};

pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) sender: Sender,
}

impl Writer {
    /// Fences earlier runs, and ends their transaction.
    pub(super) async fn begin(target: &ClusterClient) -> Result<Self, Failure> {
        let mut client = target.client.fork();

        let mut session = Session::begin_transactional(&mut client, ROLLBACK_ID).await?;
        // The next run takes a new epoch instead, and reads the outcome from the checkpoints.
        session.retries_end = false;
        let sender = Sender::new(session, Cluster::clone(&target.cluster), Scope::Cluster);
        Ok(Self { client, sender })
    }

    async fn send(&mut self, id: &PartitionId, batch: BatchBuilder) -> Result<(), Failure> {
        let sent = self
            .sender
            .send(&mut self.client, [(id.clone(), batch)].into());
        Box::pin(sent).await.map_err(|it| it.reason.into())
    }

    /// Writes batches, and fails unless they end at `expected_end`.
    pub(super) async fn append(
        &mut self,
        id: &PartitionId,
        batches: Vec<BatchBuilder>,
        expected_end: i64,
    ) -> Result<(), Failure> {
        if batches.is_empty() {
            return Ok(());
        }
        for batch in batches {
            self.send(id, batch).await?;
        }
        if self.sender.last_offset(id) == Some(expected_end - 1) {
            return Ok(());
        }
        Err(Failure::Rejected(format!(
            "{id}: the copied records do not end at offset {expected_end}; another client may \
             be writing to the original"
        )))
    }

    /// Writes checkpoints under their keys, and commits the transaction.
    pub(super) async fn commit(
        &mut self,
        checkpoints: impl IntoIterator<Item = (String, &Checkpoint)>,
    ) -> Result<(), Failure> {
        let (id, mut batch) = (
            PartitionId::new(CHECKPOINT_TOPIC, 0),
            BatchBuilder::default(),
        );
        for (number, (key, checkpoint)) in (1..).zip(checkpoints) {
            if batch.len() > BATCH_LEN {
                self.send(&id, std::mem::take(&mut batch)).await?;
            }
            let value = serde_json::to_vec(checkpoint).map_err(|it| invalid(&key, &it))?;
            let record = (Some(key.as_bytes()), Some(value.as_slice()));
            batch.push(number, self.client.now_ms(), record, &[]);
        }
        self.send(&id, batch).await?;
        Ok(Box::pin(self.sender.end(&mut self.client, true)).await?)
    }

    /// Waits until the last transaction has all its markers. The coordinator begins no other
    /// transaction before that.
    pub(super) async fn await_markers(&mut self) -> Result<(), Failure> {
        let id = PartitionId::new(CHECKPOINT_TOPIC, 0);
        let added = self.sender.session.add_partitions(&mut self.client, [&id]);
        added.await.map_err(|it| it.0)?;
        Ok(self.sender.end(&mut self.client, false).await?)
    }

    /// Tries to abort an open transaction, so that consumers need not wait for its timeout.
    pub(super) async fn abort(mut self) {
        self.sender.end(&mut self.client, false).await.ok();
    }
}

/// The committed checkpoints by key. The caller has fenced earlier runs, so they cannot change.
pub(super) async fn read_checkpoints(
    target: &mut ClusterClient,
) -> Result<BTreeMap<String, Checkpoint>, Failure> {
    let id = PartitionId::new(CHECKPOINT_TOPIC, 0);
    let mut checkpoints = BTreeMap::new();
    if !target.cluster.topics.contains_key(CHECKPOINT_TOPIC) {
        return Ok(checkpoints);
    }
    let bounds = target.stable_bounds(&id).await?;
    let mut cursor = Cursor::new(target, &id, bounds.start..bounds.end, true);
    while let Some(entry) = cursor.next_committed().await? {
        let key = String::from_utf8_lossy(&entry.key.unwrap_or_default()).into_owned();
        let checkpoint = serde_json::from_slice(&entry.value.unwrap_or_default());
        let checkpoint = checkpoint.map_err(|it| invalid(&key, &it))?;
        checkpoints.insert(key, checkpoint);
    }
    Ok(checkpoints)
}

fn invalid(key: &str, error: &serde_json::Error) -> Failure {
    Failure::Rejected(format!(
        "invalid record {key:?} in topic {CHECKPOINT_TOPIC}: {error}"
    ))
}

/// The text to append to a failed write.
pub(super) fn advice(failure: &Failure) -> &'static str {
    const FENCED: &str = "; another rollback has started, or the transaction timed out";
    let advice = [
        (Code::ProducerFenced, FENCED),
        (Code::InvalidProducerEpoch, FENCED),
        (
            Code::MessageTooLarge,
            "; raise max.message.bytes on the original",
        ),
        (
            Code::InvalidTimestamp,
            "; raise the message.timestamp limits on the original",
        ),
        (
            Code::OffsetMetadataTooLarge,
            "; raise offset.metadata.max.bytes on the original",
        ),
    ];
    advice
        .iter()
        .find(|it| failure.is(it.0))
        .map_or("", |it| it.1)
}
