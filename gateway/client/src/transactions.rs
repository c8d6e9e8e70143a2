//! The requests that describe and abort transactions (KIP-664).

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::list_transactions_response::TransactionState;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, DescribeTransactionsResponse,
    InitProducerIdRequest, ListTransactionsRequest, WriteTxnMarkersRequest,
};

use super::error::{ClientError, check};
use super::topics::{Cluster, PartitionId, omitted_error, str_bytes};
use super::{Client, CoordinatorKey};

pub const TXN_TOPIC: &str = "__transaction_state";
/// A name that nobody uses. Describing it creates nothing.
pub(super) const UNUSED_NAME: &str = "unused.fencepost.probe";

/// The number of partitions of [`TXN_TOPIC`], if the cluster lists it.
pub fn slot_count(cluster: &Cluster) -> Option<u32> {
    let (tp, _) = cluster.partitions_of(TXN_TOPIC).last()?;
    Some(tp.partition.unsigned_abs() + 1)
}

/// The partition of [`TXN_TOPIC`] that holds an ID, by Java's `String.hashCode`.
pub fn slot_of(id: &str, slot_count: u32) -> u32 {
    let hash = id.encode_utf16().fold(0_i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(unit.into())
    });
    hash.checked_abs().unwrap_or(0).unsigned_abs() % slot_count.max(1)
}

/// An unused ID for each slot.
fn unused_ids(slot_count: u32) -> BTreeMap<u32, String> {
    let mut ids = BTreeMap::new();
    for n in 0..slot_count.saturating_mul(1_000) {
        // The hash multiplies by 31, so digits of that base give consecutive hashes.
        let [high, low] = [n / 31, n].map(|digit| char::from(b'A' + (digit % 31) as u8));
        let id = format!("{UNUSED_NAME}.{}{high}{low}", n / (31 * 31));
        ids.entry(slot_of(&id, slot_count)).or_insert(id);
        if ids.len() == slot_count as usize {
            break;
        }
    }
    ids
}

/// Finds the slots that a broker's ListTransactions response covers. That request succeeds without
/// the IDs of a slot that is moving, so send [`Self::request`] before and after it.
#[derive(Debug)]
#[non_exhaustive]
pub struct SlotProbe {
    slot_count: u32,
    ids: Vec<String>,
}

impl SlotProbe {
    pub fn new(slot_count: u32) -> Self {
        let ids = unused_ids(slot_count).into_values().collect();
        Self { slot_count, ids }
    }

    pub fn request(&self) -> DescribeTransactionsRequest {
        describe_request(&self.ids)
    }

    /// The slots that the broker had loaded both times.
    pub fn loaded_slots(
        &self,
        before: &DescribeTransactionsResponse,
        after: &DescribeTransactionsResponse,
    ) -> BTreeSet<u32> {
        let loaded = |response: &DescribeTransactionsResponse| -> BTreeSet<u32> {
            let states = response.transaction_states.iter();
            states
                .filter(|it| it.error_code == ResponseError::TransactionalIdNotFound.code())
                .map(|it| slot_of(&it.transactional_id, self.slot_count))
                .collect()
        };
        &loaded(before) & &loaded(after)
    }

    /// Whether `loaded` has every slot.
    pub fn is_complete(&self, loaded: &BTreeSet<u32>) -> bool {
        (0..self.slot_count).all(|it| loaded.contains(&it))
    }
}

pub fn describe_request(ids: &[impl AsRef<str>]) -> DescribeTransactionsRequest {
    let ids = ids.iter().map(|id| str_bytes(id.as_ref()).into());
    DescribeTransactionsRequest::default().with_transactional_ids(ids.collect())
}

/// The transactional IDs of every broker.
pub async fn list_all(client: &mut Client) -> Result<Vec<TransactionState>, ClientError> {
    let mut all = Vec::new();
    for address in client.brokers().await?.values() {
        let build = |_| ListTransactionsRequest::default();
        let response = client.call_when_loaded(address, build, |it| it.error_code);
        let response = response.await?;
        check(response.error_code, || {
            format!("ListTransactions on {address}")
        })?;
        all.extend(response.transaction_states);
    }
    Ok(all)
}

/// `tps` must be sorted.
pub fn producers_request(tps: &[PartitionId]) -> DescribeProducersRequest {
    let topics = tps.chunk_by(|a, b| a.topic == b.topic).map(|tps| {
        TopicRequest::default()
            .with_name(str_bytes(&tps[0].topic).into())
            .with_partition_indexes(tps.iter().map(|tp| tp.partition).collect())
    });
    DescribeProducersRequest::default().with_topics(topics.collect())
}

/// The producers that a broker reports for a partition.
pub async fn producers(
    client: &mut Client,
    address: &str,
    tp: &PartitionId,
) -> Result<Vec<ProducerState>, ClientError> {
    let request = producers_request(std::slice::from_ref(tp));
    let topics = client.call(Some(address), |_| request).await?.topics;
    let result = topics.into_iter().flat_map(|it| it.partitions).next();
    let result = result.ok_or_else(|| omitted_error(tp))?;
    check(result.error_code, || {
        format!("failed to describe the producers of {tp}")
    })?;
    Ok(result.active_producers)
}

/// Writes a commit or abort marker, and returns the partition's error code.
pub async fn write_marker(
    client: &mut Client,
    leader: &str,
    tp: &PartitionId,
    (pid, epoch): (i64, i16),
    coordinator_epoch: i32,
    commit: bool,
) -> Result<i16, ClientError> {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(str_bytes(&tp.topic).into())
        .with_partition_indexes(vec![tp.partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(pid.into())
        .with_producer_epoch(epoch)
        .with_transaction_result(commit)
        .with_coordinator_epoch(coordinator_epoch.max(0))
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = client
        .call_with_max_version(Some(leader), 1, |_| request)
        .await?;
    let topics = response.markers.iter().flat_map(|it| &it.topics);
    let result = topics.flat_map(|it| &it.partitions).next();
    Ok(result.ok_or_else(|| omitted_error(tp))?.error_code)
}

/// Aborts the open transaction of an ID and fences its producer, as a new producer would.
pub async fn fence(client: &mut Client, id: &str, timeout_ms: i32) -> Result<(), ClientError> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(str_bytes(id).into()))
        .with_transaction_timeout_ms(timeout_ms);
    let key = CoordinatorKey::Transaction(id);
    let response = client
        .call_coordinator(key, |_| request.clone(), |it| it.error_code)
        .await?;
    check(response.error_code, || format!("failed to fence {key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_follow_javas_hash() {
        // Java hashes these to 99162322, -2147483648 and 1772899.
        let slots = ["hello", "polygenelubricants", "\u{1f600}"].map(|id| slot_of(id, 50));
        assert_eq!(slots, [22, 0, 49]);
    }

    #[test]
    fn every_slot_gets_an_unused_id() {
        for count in (1..=130).chain([961, 1_000]) {
            assert_eq!(unused_ids(count).len(), count as usize);
        }
    }
}
