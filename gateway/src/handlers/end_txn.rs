//! EndTxn (key 26), versions 0 to 5. From v2 fencing is `PRODUCER_FENCED (90)` instead of
//! `INVALID_PRODUCER_EPOCH (47)`. v5 bumps the producer epoch and returns it (KIP-890).
//!
//! The response waits until the markers, and the commit or abort of the group offsets, are durable
//! here or durably queued for the broker that must write them. Kafka responds earlier and delays
//! the next transaction instead. After 2 s the client gets `COORDINATOR_NOT_AVAILABLE (15)`. The
//! decision is still final, and a retry waits for it to complete.

use std::sync::Arc;

use coordinator::machine::txn::{EndReply, EndTxn, Session, TxnError};
use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};

use super::shared::txn_request;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &EndTxnRequest,
) -> Staged<AnyResponse> {
    let broker = broker.clone();
    let id = txn_request::shared_id(&request.transactional_id);
    let request = EndTxn {
        version: context.version,
        session: txn_request::session(request.producer_id, request.producer_epoch),
        commit: request.committed,
        client: Some(txn_request::client(context)),
    };
    // `start` queues the state change before the connection's next request is read.
    txn_request::start(async move {
        let result = if id.is_empty() {
            Err(TxnError::InvalidRequest)
        } else {
            broker.txns().end_txn(&id, &request).await
        };
        // An abort by the broker, such as on a timeout, fences the producer's epoch. A commit that
        // arrives after it is reported as fenced, because the client broke no protocol rule.
        let Session { pid, epoch } = request.session;
        let is_fenced = || request.commit && broker.fences().table().is_stale(pid, epoch);
        build_response(match result {
            Err(TxnError::InvalidTxnState) if request.version >= 5 && is_fenced() => {
                Err(TxnError::ProducerFenced)
            }
            result => result,
        })
    })
}

fn build_response(result: Result<EndReply, TxnError>) -> AnyResponse {
    let mut response = EndTxnResponse::default();
    match result {
        Ok(Some(next)) => {
            response.producer_id = ProducerId(next.pid.0);
            response.producer_epoch = next.epoch.0;
        }
        Ok(None) => {}
        Err(error) => response.error_code = error_code::txn(error).code(),
    }
    AnyResponse::EndTxn(Box::new(response))
}
