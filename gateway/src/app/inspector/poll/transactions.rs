//! Lists and describes every transactional ID, and works out in which slots IDs may be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordinator::machine::txn::{TxnEntry, TxnState};
use kafka_protocol::messages::ListTransactionsRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::Poll;
use crate::app::inspector::internal_topics::{TXN_TOPIC, set_start, slot_of};
use crate::app::inspector::snapshot::{Log, Snapshot, Txn};
use crate::client::transactions::describe_request;
use crate::client::visibility::{UNUSED_NAME, Visibility};

/// Kafka's default, for a cluster that does not list its transaction log.
const DEFAULT_SLOTS: u32 = 50;
/// IDs in one DescribeTransactions request.
const DESCRIBED_MAX: usize = 2_000;
const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;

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
    /// The slots that it owned throughout; `None` unless it described every ID.
    slots: Option<BTreeSet<u32>>,
}

impl Poll<'_> {
    pub(super) async fn read_transactions(&self, snapshot: &mut Snapshot, visibility: &Visibility) {
        let last = self.cluster.partitions_of(TXN_TOPIC).last();
        let count = last.map_or(DEFAULT_SLOTS, |(tp, _)| tp.1.unsigned_abs() + 1);
        let unused = unused_ids(if visibility.may_hide_ids { 0 } else { count });
        let unused: Vec<_> = unused.into_values().collect();
        let (mut owned, mut complete_count) = (BTreeSet::new(), 0);
        for listing in self
            .on_each_broker(|id| self.read_coordinator(id, &unused, count))
            .await
        {
            complete_count += usize::from(listing.slots.is_some());
            owned.extend(listing.slots.into_iter().flatten());
            snapshot.txns.extend(listing.txns);
        }
        snapshot.slot_count = count;
        if last.is_none() && owned.len() < unused.len() {
            // Kafka creates the log for its first transactional producer.
            let is_unused = owned.is_empty()
                && snapshot.txns.is_empty()
                && !snapshot.logs.values().any(Log::is_held_back);
            if is_unused && complete_count == self.cluster.brokers.len() {
                return;
            }
            // The number of slots is a guess, so any ID may be in a missing one.
            owned.clear();
        }
        snapshot.missing_slots = (0..count).filter(|it| !owned.contains(it)).collect();
        for slot in snapshot
            .missing_slots
            .iter()
            .filter(|_| !visibility.may_hide_ids)
        {
            self.report(
                "no coordinator has listed its transactions",
                format_args!("{TXN_TOPIC}-{slot}"),
            );
        }
    }

    /// The slots that a broker has loaded, given an unused ID for each. ListTransactions does not
    /// tell: it succeeds without the IDs of a slot that is moving.
    async fn loaded_slots(
        &self,
        broker: i32,
        unused: &[String],
        count: u32,
    ) -> Option<BTreeSet<u32>> {
        let response = self.call(broker, 0, describe_request(unused)).await?;
        let states = response.transaction_states.iter();
        let loaded = states.filter(|it| it.error_code == TRANSACTIONAL_ID_NOT_FOUND);
        Some(
            loaded
                .map(|it| slot_of(&it.transactional_id, count))
                .collect(),
        )
    }

    async fn read_coordinator(
        &self,
        broker: i32,
        unused: &[String],
        count: u32,
    ) -> Option<Listing> {
        let before = self.loaded_slots(broker, unused, count).await?;
        let listed = self
            .call(broker, 0, ListTransactionsRequest::default())
            .await?;
        let mut is_complete = self.accepts(
            listed.error_code,
            "list transactions",
            format!("broker {broker}"),
        );
        let slots = &before & &self.loaded_slots(broker, unused, count).await?;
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
            slots: is_complete.then_some(slots),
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
