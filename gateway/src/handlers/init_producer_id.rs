//! InitProducerId (key 22), versions 0 to 5. From v3 a producer can send its current ID and epoch
//! (KIP-360). From v4 fencing is `PRODUCER_FENCED (90)` instead of `INVALID_PRODUCER_EPOCH (47)`.
//!
//! Without a transactional ID, the client gets a new producer ID at epoch 0. As in Kafka, the
//! request's producer ID, epoch and timeout are then ignored.
//!
//! With a transactional ID, any open transaction is aborted first. The broker waits up to 100 ms
//! for that before it returns `CONCURRENT_TRANSACTIONS (51)`; Kafka returns it immediately.

use std::sync::Arc;

use coordinator::machine::txn::{InitProducerId, Session, TxnState};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use store_adapter::ids::ProducerEpoch;

use super::shared::audit::Auditor;
use super::shared::txn_request;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &InitProducerIdRequest,
) -> Staged<AnyResponse> {
    if has_only_id_or_epoch(request) {
        return Staged::Now(build_response(Err(ResponseError::InvalidRequest)));
    }
    let broker = broker.clone();
    let Some(id) = &request.transactional_id else {
        return Staged::Later(Box::pin(async move {
            // A `Session` is a producer ID with its epoch.
            let fresh = broker.producer_ids().next_id().await.map(|pid| Session {
                pid,
                epoch: ProducerEpoch(0),
            });
            build_response(fresh.map_err(|_| ResponseError::CoordinatorLoadInProgress))
        }));
    };
    let id = txn_request::shared_id(id);
    let request = InitProducerId {
        version: context.version,
        id_is_empty: id.is_empty(),
        timeout_ms: request.transaction_timeout_ms,
        claimed: txn_request::session(request.producer_id, request.producer_epoch),
        client: Some(txn_request::client(context)),
    };
    // The coordinator would give it a new ID if a rollback has lost its transactional ID.
    if broker
        .fences()
        .table()
        .predates_recovery(request.claimed.pid)
    {
        return Staged::Now(build_response(Err(if context.version < 4 {
            ResponseError::InvalidProducerEpoch
        } else {
            ResponseError::ProducerFenced
        })));
    }
    // A producer that names its own ID is aborting its own transaction.
    let open = broker.txns().describe(&id).ok().flatten();
    let open = open.filter(|it| it.state == TxnState::Ongoing && request.claimed.pid.0 < 0);
    let audit = open.and_then(|open| Some((open.epoch, Auditor::of(&broker, context)?)));
    // Starts now, so that the change is queued before the connection's next request is read.
    txn_request::start(async move {
        let session = broker.txns().init_producer_id(&id, &request).await;
        if let Some((epoch, auditor)) = audit {
            // The request can also fail after it has fenced the producer.
            let after = broker.txns().describe(&id).ok().flatten();
            let is_fenced =
                after.is_some_and(|it| it.epoch != epoch && it.client == request.client);
            let error = session.err().filter(|_| !is_fenced);
            let code = error.map_or(0, |error| error_code::txn(error).code());
            auditor.record(("kafka-fence", id.to_string()), code, "fenced");
        }
        build_response(session.map_err(error_code::txn))
    })
}

/// Whether exactly one of producer ID and epoch is set. Before v3 both are always -1.
fn has_only_id_or_epoch(request: &InitProducerIdRequest) -> bool {
    (request.producer_id.0 == -1) != (request.producer_epoch == -1)
}

fn build_response(outcome: Result<Session, ResponseError>) -> AnyResponse {
    let mut response = InitProducerIdResponse::default();
    match outcome {
        Ok(session) => {
            response.producer_id = ProducerId(session.pid.0);
            response.producer_epoch = session.epoch.0;
        }
        Err(code) => {
            response.error_code = code.code();
            response.producer_id = ProducerId(-1);
            response.producer_epoch = -1;
        }
    }
    AnyResponse::InitProducerId(Box::new(response))
}
