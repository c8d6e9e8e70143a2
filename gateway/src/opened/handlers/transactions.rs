//! DescribeProducers, DescribeTransactions and ListTransactions.

use std::collections::BTreeSet;

use coordinator::machine::txn::TxnState;
use gateway_client::topics::{PartitionId, str_bytes};
use gateway_client::transactions::TXN_TOPIC;
use gateway_formats::import::OUTCOME_TAG;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, ListTransactionsRequest, ListTransactionsResponse,
};

use super::code;
use crate::handlers::list_transactions::pattern;
use crate::opened::Opened;
use crate::opened::slots::Txn;

impl Opened {
    /// With [`OUTCOME_TAG`] in the request, each open transaction gets that field too.
    pub(super) fn producers(
        &self,
        request: &DescribeProducersRequest,
    ) -> DescribeProducersResponse {
        let wants_outcomes = request.unknown_tagged_fields.contains_key(&OUTCOME_TAG);
        let mut response = DescribeProducersResponse::default();
        let mut seen = BTreeSet::new();
        for topic in &request.topics {
            let results = response.topics.push_mut(Default::default());
            results.name = topic.name.clone();
            for &index in
                (topic.partition_indexes.iter()).filter(|it| seen.insert((&topic.name, *it)))
            {
                let log = self.log(&topic.name, index);
                let result = results.partitions.push_mut(Default::default());
                result.partition_index = index;
                result.error_code = code(&log);
                result.error_message = None;
                for (id, entry) in log.iter().flat_map(|it| it.producers.producers()) {
                    let it = result.active_producers.push_mut(Default::default());
                    it.producer_id = id.0.into();
                    it.producer_epoch = entry.epoch.0.into();
                    it.last_sequence = entry.window.last_seq().map_or(-1, |it| it.0);
                    it.last_timestamp = entry.last_timestamp;
                    it.coordinator_epoch = entry.coordinator_epoch;
                    it.current_txn_start_offset = entry.current_txn_first_offset.unwrap_or(-1);
                    if wants_outcomes && entry.current_txn_first_offset.is_some() {
                        let outcome = self.outcome(&PartitionId::new(&topic.name, index), id);
                        (it.unknown_tagged_fields).insert(OUTCOME_TAG, vec![outcome as u8].into());
                    }
                }
            }
        }
        response
    }

    pub(super) fn describe_txns(
        &self,
        request: &DescribeTransactionsRequest,
    ) -> DescribeTransactionsResponse {
        let mut response = DescribeTransactionsResponse::default();
        let mut seen = BTreeSet::new();
        for id in request
            .transactional_ids
            .iter()
            .filter(|it| seen.insert(*it))
        {
            let entry = self.slot_of(&self.txns, TXN_TOPIC, id).and_then(|slot| {
                let entry = slot.and_then(|it| it.0.0.get(id.as_str()));
                entry.ok_or(ResponseError::TransactionalIdNotFound)
            });
            let it = response.transaction_states.push_mut(Default::default());
            it.transactional_id = id.clone();
            it.error_code = code(&entry);
            let Ok(Txn { entry, .. }) = entry else {
                continue;
            };
            it.transaction_state = entry.state.name().into();
            it.transaction_timeout_ms = entry.timeout_ms;
            it.transaction_start_time_ms = entry.start_ms.unwrap_or(-1);
            it.producer_id = entry.pid.0.into();
            it.producer_epoch = entry.epoch.0;
            for (name, partitions) in &entry.partitions {
                let topic = it.topics.push_mut(Default::default());
                topic.topic = str_bytes(name).into();
                topic.partitions.extend(partitions);
            }
        }
        response
    }

    /// If a slot is unavailable, the list comes with an error.
    pub(super) fn list_txns(
        &self,
        request: &ListTransactionsRequest,
        now_ms: i64,
    ) -> ListTransactionsResponse {
        let mut response = ListTransactionsResponse::default();
        let ids = pattern(
            request
                .transactional_id_pattern
                .as_deref()
                .unwrap_or_default(),
        );
        response.error_code = code(&ids);
        let Ok(ids) = ids else { return response };
        let (states, unknown): (Vec<_>, _) = (request.state_filters.iter().cloned())
            .partition(|it| TxnState::from_name(it).is_some());
        response.unknown_state_filters = unknown;
        let states: BTreeSet<_> = states.iter().map(|it| &**it).collect();
        let producers: BTreeSet<_> = request.producer_id_filters.iter().map(|it| it.0).collect();
        for slot in self.txn_slots() {
            if slot.is_none() {
                response.error_code = ResponseError::CoordinatorNotAvailable.code();
            }
            for (id, Txn { entry, .. }) in slot.iter().flat_map(|it| &it.0) {
                let age_ms = now_ms.saturating_sub(entry.start_ms.unwrap_or(-1));
                if (request.state_filters.is_empty() || states.contains(entry.state.name()))
                    && (producers.is_empty() || producers.contains(&entry.pid.0))
                    && (request.duration_filter < 0 || age_ms > request.duration_filter)
                    && ids.as_ref().is_none_or(|it| it.is_match(id))
                {
                    let it = response.transaction_states.push_mut(Default::default());
                    it.transactional_id = str_bytes(id).into();
                    it.producer_id = entry.pid.0.into();
                    it.transaction_state = entry.state.name().into();
                }
            }
        }
        response
    }
}
