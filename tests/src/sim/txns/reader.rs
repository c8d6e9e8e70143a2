//! A read_committed consumer. It drops the transactions that Fetch responses list as aborted, as
//! real clients do, and also checks group offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gateway::api::{ApiRequest, ApiResponse};
use gateway::wire::fetch::FetchPartitionReply;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;

use super::super::clients::{Client, ReadBatch, Target, read_batches};
use super::super::history::{RecordId, TopicPartition};
use super::super::net::{Connection, Resource};
use super::super::reader::{contiguous, fetch_request};
use super::{TxnLedger, describe, name};
use crate::raw::ops::topic_name;

/// A transaction's offset commit is still pending.
const UNSTABLE_OFFSET_COMMIT: i16 = 88;

/// The records, with their offsets, that a client keeps after dropping aborted batches. `aborted`
/// holds the producer ID and first offset of each aborted transaction.
pub(crate) fn committed(batches: &[ReadBatch], aborted: &[(i64, i64)]) -> Vec<(i64, RecordId)> {
    let mut waiting: Vec<(i64, i64)> = aborted.iter().map(|(pid, first)| (*first, *pid)).collect();
    waiting.sort_unstable_by_key(|entry| std::cmp::Reverse(*entry));
    let mut dropping = BTreeSet::new();
    let mut kept = Vec::new();
    for batch in batches {
        let header = &batch.header;
        while let Some((_, pid)) = waiting.pop_if(|(first, _)| *first <= header.last_offset()) {
            dropping.insert(pid);
        }
        let pid = header.producer_id.0;
        if header.is_control() {
            if batch.marker.is_some_and(|marker| !marker.commit) {
                dropping.remove(&pid);
            }
        } else if !(header.is_transactional() && dropping.contains(&pid)) {
            kept.extend(batch.with_offsets());
        }
    }
    kept
}

/// Reads the transaction topic with read_committed, and checks the groups' offsets.
pub(crate) struct CommittedReader {
    pub(crate) client: Client,
    pub(crate) ledger: Arc<TxnLedger>,
    pub(crate) target: Target,
    /// Transactional ids.
    pub(crate) ids: u32,
}

impl CommittedReader {
    /// Reads for ever.
    pub(crate) async fn run(self) {
        let mut offsets: BTreeMap<TopicPartition, i64> = BTreeMap::new();
        for partition in 0..self.target.partitions {
            offsets.insert((self.target.id, partition), 0);
        }
        loop {
            let connection = self.client.connect().await;
            while self.poll(&connection, &mut offsets).await.is_some() {
                if self.client.world.chance(8) {
                    for offset in offsets.values_mut() {
                        *offset = 0;
                    }
                }
            }
            self.client.pause(1, 20).await;
        }
    }

    /// Handles one Fetch; `None` when the client must reconnect.
    async fn poll(
        &self,
        connection: &Connection,
        offsets: &mut BTreeMap<TopicPartition, i64>,
    ) -> Option<()> {
        let world = &self.client.world;
        if world.chance(20) {
            let id = u32::try_from(world.index(usize::try_from(self.ids).unwrap_or(1))).ok()?;
            let least = self.ledger.committed_offset(id);
            check_group_offset(
                &self.client,
                &self.ledger,
                connection,
                &self.target,
                id,
                least,
            )
            .await?;
        }
        if world.chance(20) {
            let id = u32::try_from(world.index(usize::try_from(self.ids).unwrap_or(1))).ok()?;
            describe::compare(&self.client, &self.ledger, connection, id).await;
        }
        let newest = |tp: TopicPartition| {
            let net = &self.client.net;
            net.is_owner(connection.server, &Resource::Partition(tp))
        };
        let trusted: BTreeSet<TopicPartition> =
            offsets.keys().copied().filter(|p| newest(*p)).collect();
        let request = fetch_request(offsets, 0, -1, 1, 200);
        let ApiResponse::Fetch(reply) = self.client.call(connection, request, 13).await? else {
            self.client
                .history
                .violation("unexpected response to Fetch");
            return None;
        };
        let mut keep_connection = true;
        for partition in reply.topics.iter().flat_map(|topic| &topic.partitions) {
            let tp = (self.target.id, partition.partition);
            let offset = offsets.get_mut(&tp)?;
            match ResponseError::try_from_code(partition.error_code) {
                None => match self.check_records(tp, *offset, partition) {
                    Ok(next) => {
                        *offset = next;
                        if trusted.contains(&tp) && newest(tp) {
                            let stable = partition.last_stable_offset;
                            self.ledger.check_last_stable(&self.client, tp, stable);
                        }
                    }
                    Err(why) => self.client.history.violation(&why),
                },
                Some(error) if error.is_retriable() => keep_connection = false,
                Some(ResponseError::OffsetOutOfRange) if self.client.history.has_retention() => {
                    let trusted = trusted.contains(&tp);
                    self.reset_to_log_start(connection, tp, offset, trusted)
                        .await?;
                }
                Some(ResponseError::OffsetOutOfRange)
                    if (!trusted.contains(&tp) || !newest(tp))
                        && !self.client.net.fences_reads() =>
                {
                    keep_connection = false;
                }
                Some(error) => {
                    let message = format!("a read of {tp:?} from {offset} got {error:?}");
                    self.client.history.violation(&message);
                    return None;
                }
            }
        }
        keep_connection.then_some(())
    }

    /// Handles OFFSET_OUT_OF_RANGE by skipping to the log start offset, which must be higher if the
    /// Fetch went to the current leader (`trusted`). `None` when the client must reconnect.
    async fn reset_to_log_start(
        &self,
        connection: &Connection,
        tp: TopicPartition,
        offset: &mut i64,
        trusted: bool,
    ) -> Option<()> {
        let start = self.client.log_start_offset(connection, tp).await?;
        let duty = Resource::Partition(tp);
        let trusted = trusted && self.client.net.is_owner(connection.server, &duty);
        if trusted && start <= *offset {
            let message =
                format!("{tp:?}: {offset} is out of range, and the log begins at {start}");
            self.client.history.violation(&message);
        }
        *offset = start;
        Some(())
    }

    fn check_records(
        &self,
        tp: TopicPartition,
        offset: i64,
        reply: &FetchPartitionReply,
    ) -> Result<i64, String> {
        let batches = read_batches(&reply.records)?;
        let next = contiguous(offset, &batches, false).map_err(|why| format!("{tp:?}: {why}"))?;
        if !batches.is_empty() && next > reply.last_stable_offset {
            return Err(format!("{tp:?}: read beyond the last stable offset"));
        }
        let aborted = reply.aborted_transactions.clone().unwrap_or_default();
        for (offset, record) in committed(&batches, &aborted) {
            self.client.history.seen(tp, offset, record);
            self.ledger
                .check_committed_record(&self.client, offset, record);
        }
        Ok(next)
    }
}

/// Fetches the offset of an ID's group, which must be at least `least`. Returns whether it could be
/// validated, or `None` when the client must reconnect.
pub(super) async fn check_group_offset(
    client: &Client,
    ledger: &TxnLedger,
    connection: &Connection,
    target: &Target,
    id: u32,
    least: i64,
) -> Option<bool> {
    let topic = OffsetFetchRequestTopic::default()
        .with_name(topic_name(&target.name))
        .with_partition_indexes(vec![0]);
    let stable = client.world.chance(50);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(name(id))))
        .with_topics(Some(vec![topic]))
        .with_require_stable(stable);
    let duty = Resource::Group(name(id));
    let newest = || client.net.is_owner(connection.server, &duty);
    let trusted = newest();
    let request = ApiRequest::OffsetFetch(Box::new(request));
    let ApiResponse::OffsetFetch(response) = client.call(connection, request, 7).await? else {
        client
            .history
            .violation("unexpected response to OffsetFetch");
        return None;
    };
    let found = response.topics.first().and_then(|t| t.partitions.first());
    let found = found.filter(|_| response.error_code == 0);
    match found.map(|found| (found.error_code, found.committed_offset)) {
        Some((0, offset)) => {
            let checked = trusted && newest();
            if checked {
                ledger.offset_seen(client, id, least, offset);
            }
            Some(checked)
        }
        Some((UNSTABLE_OFFSET_COMMIT, _)) if stable => Some(false),
        _ if super::RETRIABLE.contains(&response.error_code) => None,
        _ => {
            let message = format!("OffsetFetch of {id} returned {response:?}");
            client.history.violation(&message);
            None
        }
    }
}
