//! Lists and describes every transactional ID, and works out in which slots IDs may be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::txn::{TxnEntry, TxnState};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest};
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::Poll;
use super::visibility::{UNUSED_NAME, Visibility};
use crate::app::inspector::internal_topics::{TXN_TOPIC, set_start, slot_of};
use crate::app::inspector::snapshot::{Snapshot, Txn};
use crate::client::topics::str_bytes;

/// Kafka's default, for a cluster that does not list its transaction log.
const DEFAULT_SLOTS: u32 = 50;
/// IDs in one DescribeTransactions request.
const DESCRIBED_MAX: usize = 2_000;
const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;

pub(crate) fn describe_request(ids: &[impl AsRef<str>]) -> DescribeTransactionsRequest {
    let ids = ids.iter().map(|id| str_bytes(id.as_ref()).into());
    DescribeTransactionsRequest::default().with_transactional_ids(ids.collect())
}

/// Converts a description; `None` if its state is unknown. The time of its last update is -1.
pub(crate) fn txn_entry(state: &TransactionState) -> Option<TxnEntry> {
    let mut entry = TxnEntry::new(
        ProducerId(state.producer_id.0),
        state.transaction_timeout_ms,
        -1,
    );
    entry.epoch = ProducerEpoch(state.producer_epoch);
    entry.state = match state.transaction_state.as_str() {
        "PrepareEpochFence" => TxnState::PrepareAbort,
        name => TxnState::from_name(name)?,
    };
    set_start(&mut entry, state.transaction_start_time_ms);
    if entry.state == TxnState::Ongoing || entry.state.prepared().is_some() {
        for it in &state.topics {
            entry.partitions.insert(
                it.topic.as_str().into(),
                it.partitions.iter().copied().collect(),
            );
        }
    }
    Some(entry)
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

/// The IDs of one coordinator.
struct Listing {
    txns: Vec<(Arc<str>, Txn)>,
    /// Whether it owned its slots throughout, and described every ID.
    is_complete: bool,
    broker: i32,
}

impl Poll<'_> {
    pub(super) async fn read_transactions(&self, snapshot: &mut Snapshot, visibility: &Visibility) {
        let owners = self.cluster.partitions_of(TXN_TOPIC);
        let owners: BTreeMap<_, _> = owners
            .map(|(tp, it)| (tp.1.unsigned_abs(), it.leader))
            .collect();
        snapshot.slot_count = owners.keys().last().map_or(DEFAULT_SLOTS, |last| last + 1);
        let unused = unused_ids(if visibility.may_hide_ids {
            0
        } else {
            snapshot.slot_count
        });
        let read = |broker| {
            let owned = unused.iter().filter(|it| owners.get(it.0) == Some(&broker));
            self.read_coordinator(broker, owned.map(|it| it.1.clone()).collect())
        };
        let mut complete = BTreeSet::new();
        for listing in self.on_each_broker(read).await {
            complete.extend(listing.is_complete.then_some(listing.broker));
            snapshot.txns.extend(listing.txns);
        }
        let is_complete = |slot: &u32| match owners.get(slot) {
            _ if !unused.contains_key(slot) => false,
            Some(owner) => complete.contains(owner),
            None => !visibility.may_hide_topics && complete.len() == self.cluster.brokers.len(),
        };
        snapshot.missing_slots = (0..snapshot.slot_count)
            .filter(|it| !is_complete(it))
            .collect();
    }

    /// Whether a broker has loaded the slots of these unused IDs. ListTransactions does not tell:
    /// it succeeds without the IDs of a slot that is moving.
    async fn owns(&self, broker: i32, unused: &[String]) -> Option<bool> {
        if unused.is_empty() {
            return Some(true);
        }
        let states = self
            .call(broker, 0, describe_request(unused))
            .await?
            .transaction_states;
        let mut errors = states
            .iter()
            .filter(|it| it.error_code != TRANSACTIONAL_ID_NOT_FOUND);
        let subject = format!("broker {broker}");
        let is_accepted =
            errors.all(|it| self.accepts(it.error_code, "read a coordinator", &subject));
        Some(is_accepted && states.len() == unused.len())
    }

    async fn read_coordinator(&self, broker: i32, unused: Vec<String>) -> Option<Listing> {
        let mut is_complete = self.owns(broker, &unused).await?;
        let listed = self
            .call(broker, 0, ListTransactionsRequest::default())
            .await?;
        is_complete &= self.accepts(
            listed.error_code,
            "list transactions",
            format!("broker {broker}"),
        );
        is_complete = is_complete && self.owns(broker, &unused).await?;
        let ids = listed
            .transaction_states
            .iter()
            .map(|it| it.transactional_id.as_str());
        let (ids, mut txns): (Vec<_>, _) = (ids.collect(), Vec::new());
        for ids in ids.chunks(DESCRIBED_MAX) {
            let states = self
                .call(broker, 0, describe_request(ids))
                .await?
                .transaction_states;
            is_complete &= states.len() == ids.len();
            for state in states
                .iter()
                .filter(|it| it.error_code != TRANSACTIONAL_ID_NOT_FOUND)
            {
                let id = state.transactional_id.as_str();
                if !self.accepts(state.error_code, "describe a transaction", id) {
                    is_complete = false;
                } else if let Some(entry) = txn_entry(state) {
                    txns.push((
                        id.into(),
                        Txn {
                            coordinator: broker,
                            entry,
                        },
                    ));
                } else {
                    self.report(
                        format!("the state {} is unknown", state.transaction_state),
                        id,
                    );
                    is_complete = false;
                }
            }
        }
        Some(Listing {
            txns,
            is_complete,
            broker,
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_slot_gets_an_unused_id() {
        for count in (1..=130).chain([961, 1_000]) {
            assert_eq!(super::unused_ids(count).len(), count as usize);
        }
    }
}
