//! The requests that change an external cluster. Kafka has no conditional abort, so each abort
//! checks its transaction once more immediately before it.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::Problem;
use admin_api::views::ExternalViews as _;
use coordinator::machine::producer::ProducerEntry;
use coordinator::machine::txn::{TxnEntry, TxnState};
use gateway_client::error::{ClientError, check};
use gateway_client::groups::{COMMIT_VERSION_MAX, commit_request};
use gateway_client::retry::Retry;
use gateway_client::share_groups::alter_request;
use gateway_client::topics::{PartitionId, str_bytes};
use gateway_client::transactions::{describe_request, write_marker};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{InitProducerIdRequest, OffsetFetchRequest};

use super::Inspector;
use super::poll::transactions::txn_entry;
use super::reads::problem;
use crate::shared::resets::{check_altered, check_commit};

const CONCURRENT_TRANSACTIONS: i16 = 51;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;
const FENCE_RETRY_LIMIT: Duration = Duration::from_secs(10);
/// The transaction timeout in a fencing request. The coordinator also uses it as the timeout of its
/// own write. It is low because `transaction.max.timeout.ms` may have been lowered.
const FENCE_TIMEOUT_MS: i32 = 30_000;

/// The response for a change that was sent, but not confirmed.
fn unconfirmed(error: &ClientError) -> Problem {
    Problem::retry_later(format!(
        "{error}; the outcome is unknown, so check the current state"
    ))
}

impl Inspector {
    /// Runs an action, and polls so that the next page shows its effect.
    pub(super) async fn act<T>(&self, action: impl Future<Output = T>) -> T {
        let result = Box::pin(action).await;
        self.refresh().await;
        result
    }

    fn address_of(&self, coordinator: Option<i32>) -> Result<String, Problem> {
        let address = coordinator.and_then(|id| self.snapshot().cluster.brokers.get(&id).cloned());
        address.ok_or_else(|| Problem::retry_later("the coordinator is unavailable"))
    }

    async fn current_entry(&self, coordinator: &str, id: &str) -> Result<TxnEntry, ClientError> {
        let response = self
            .brokers
            .call(coordinator, 0, describe_request(&[id]))
            .await?;
        let (state, context) = (response.transaction_states.first(), || {
            format!("failed to describe {id:?}")
        });
        check(state.map_or(0, |it| it.error_code), context)?;
        state
            .and_then(txn_entry)
            .ok_or_else(|| ClientError::Rejected(context()))
    }

    /// Kafka starts the abort and responds with `CONCURRENT_TRANSACTIONS`. The usual retry until
    /// success could fence a restarted producer, so the request is repeated only while the same
    /// transaction is still open.
    pub(super) async fn fence_id(
        &self,
        id: &str,
        shown: &TxnEntry,
    ) -> Result<&'static str, Problem> {
        let coordinator = self.address_of(self.coordinator(id))?;
        let is_open = |it: &TxnEntry| {
            (it.state, it.epoch, it.txn_seq) == (TxnState::Ongoing, shown.epoch, shown.txn_seq)
        };
        let has_ended =
            || Problem::precondition_failed("the transaction has ended; nothing was aborted");
        if !is_open(
            &self
                .current_entry(&coordinator, id)
                .await
                .map_err(problem)?,
        ) {
            return Err(has_ended());
        }
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(str_bytes(id).into()))
            .with_transaction_timeout_ms(shown.timeout_ms.min(FENCE_TIMEOUT_MS));
        let mut retry = Retry::new(&self.env.clock, FENCE_RETRY_LIMIT);
        while !retry.is_expired() {
            let response = self.brokers.call(&coordinator, 4, request.clone()).await;
            let code = response.map_err(|it| unconfirmed(&it))?.error_code;
            if code != CONCURRENT_TRANSACTIONS {
                return check(code, || format!("failed to fence {id:?}"))
                    .map(|()| "fenced")
                    .map_err(problem);
            }
            retry.back_off().await;
            let now = self
                .current_entry(&coordinator, id)
                .await
                .map_err(|it| unconfirmed(&it))?;
            match now.state {
                _ if is_open(&now) => {}
                _ if now.txn_seq != shown.txn_seq => break,
                TxnState::CompleteAbort => return Ok("aborted"),
                TxnState::PrepareAbort => return Ok("deciding"),
                TxnState::PrepareCommit | TxnState::CompleteCommit => return Err(has_ended()),
                _ => break,
            }
        }
        Err(Problem::retry_later(
            "the outcome of the abort is unknown; check the id's history",
        ))
    }

    pub(super) async fn write_marker(
        &self,
        tp: PartitionId,
        pid: i64,
        shown: ProducerEntry,
        commit: bool,
    ) -> Result<(), Problem> {
        let snapshot = self.snapshot();
        let leader = snapshot.cluster.leader(&tp).map_err(problem)?;
        let producers = self.current_producers(leader, &tp).await.map_err(problem)?;
        let position = |it: &ProducerEntry| (it.epoch, it.current_txn_first_offset, it.window);
        if producers.get(&pid).map(position) != Some(position(&shown)) {
            return Err(Problem::precondition_failed(
                "the producer has written in the meantime; no marker was written",
            ));
        }
        // With the epoch of the batches, Kafka rejects the marker once a later epoch has written.
        let (mut client, producer) = (self.brokers.client(leader).await, (pid, shown.epoch.0));
        let write = write_marker(
            &mut client,
            leader,
            &tp,
            producer,
            shown.coordinator_epoch,
            commit,
        );
        let code = Box::pin(write).await.map_err(|it| unconfirmed(&it))?;
        check(code, || "failed to write the marker".to_owned()).map_err(problem)
    }

    pub(super) async fn has_unstable_offset(
        &self,
        group: &str,
        tps: &[PartitionId],
    ) -> Result<bool, Problem> {
        let coordinator = self.address_of(self.groups().get(group).map(|it| it.coordinator))?;
        let topics = tps.chunk_by(|a, b| a.topic == b.topic).map(|tps| {
            OffsetFetchRequestTopic::default()
                .with_name(str_bytes(&tps[0].topic).into())
                .with_partition_indexes(tps.iter().map(|tp| tp.partition).collect())
        });
        let request = OffsetFetchRequest::default()
            .with_group_id(str_bytes(group).into())
            .with_topics(Some(topics.collect()))
            .with_require_stable(true);
        let response = self
            .brokers
            .call(&coordinator, 7, request)
            .await
            .map_err(problem)?;
        let partitions = response.topics.iter().flat_map(|it| &it.partitions);
        for code in partitions
            .map(|it| it.error_code)
            .chain([response.error_code])
        {
            if code == UNSTABLE_OFFSET_COMMIT {
                return Ok(true);
            }
            check(code, || format!("offsets of group {group:?}")).map_err(problem)?;
        }
        Ok(false)
    }

    pub(super) async fn commit(
        &self,
        group: &str,
        offsets: &BTreeMap<PartitionId, i64>,
    ) -> Result<(), Problem> {
        let coordinator = self.address_of(self.groups().get(group).map(|it| it.coordinator))?;
        if self.groups().get(group).is_some_and(|it| it.is_share()) {
            let request = alter_request(group, offsets);
            let response = self.brokers.call(&coordinator, 0, request).await;
            return check_altered(&response.map_err(|it| unconfirmed(&it))?, offsets.len());
        }
        let request = commit_request(group, offsets.iter().map(|(tp, offset)| (tp, *offset, "")));
        let response = self
            .brokers
            .call(&coordinator, COMMIT_VERSION_MAX, request)
            .await;
        check_commit(&response.map_err(|it| unconfirmed(&it))?, offsets.len())
    }
}
