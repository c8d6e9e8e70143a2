//! Lists and describes every transactional ID, and works out in which slots IDs may be missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use coordinator::machine::txn::{TxnEntry, TxnState};
use gateway_client::transactions::{SlotProbe, TXN_TOPIC, describe_request, slot_count};
use gateway_client::visibility::Visibility;
use kafka_protocol::messages::ListTransactionsRequest;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::Poll;
use crate::internal_topics::set_start;
use crate::snapshot::{Log, Snapshot, Txn};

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

/// The IDs of one coordinator.
struct Listing {
    txns: Vec<(Arc<str>, Txn)>,
    /// The slots that it owned throughout; `None` unless it described every ID.
    slots: Option<BTreeSet<u32>>,
}

impl Poll<'_> {
    pub(super) async fn read_transactions(&self, snapshot: &mut Snapshot, visibility: &Visibility) {
        let listed_count = slot_count(self.cluster);
        let count = listed_count.unwrap_or(DEFAULT_SLOTS);
        let probe = SlotProbe::new(if visibility.may_hide_ids { 0 } else { count });
        let (mut owned, mut complete_count) = (BTreeSet::new(), 0);
        for listing in self
            .on_each_broker(|id| self.read_coordinator(id, &probe))
            .await
        {
            complete_count += usize::from(listing.slots.is_some());
            owned.extend(listing.slots.into_iter().flatten());
            snapshot.txns.extend(listing.txns);
        }
        snapshot.slot_count = count;
        if listed_count.is_none() && !probe.is_complete(&owned) {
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

    async fn read_coordinator(&self, broker: i32, probe: &SlotProbe) -> Option<Listing> {
        let before = self.call(broker, 0, probe.request()).await?;
        let listed = self
            .call(broker, 0, ListTransactionsRequest::default())
            .await?;
        let mut is_complete = self.accepts(
            listed.error_code,
            "list transactions",
            format!("broker {broker}"),
        );
        let after = self.call(broker, 0, probe.request()).await?;
        let slots = probe.loaded_slots(&before, &after);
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
