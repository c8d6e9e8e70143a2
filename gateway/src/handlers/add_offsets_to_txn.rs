//! AddOffsetsToTxn (key 25), versions 0 to 4: adds a consumer group to a transaction. From v2
//! fencing is `PRODUCER_FENCED (90)` instead of `INVALID_PRODUCER_EPOCH (47)`.

use std::sync::Arc;

use coordinator::machine::txn::{AddKind, TxnError};
use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::shared::txn_request;
use super::shared_text;
use crate::broker::Broker;
use crate::handlers::error_code;
use crate::protocol::api::{AnyResponse, RequestContext, Staged};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: &AddOffsetsToTxnRequest,
) -> Staged<AnyResponse> {
    let (broker, client) = (broker.clone(), txn_request::client(context));
    let add_kind = AddKind::Client(context.version);
    let id = txn_request::shared_id(&request.transactional_id);
    let session = txn_request::session(request.producer_id, request.producer_epoch);
    let group = shared_text(&request.group_id);
    // `start` queues the state change before the connection's next request is read.
    txn_request::start(async move {
        let added = if id.is_empty() {
            Err(TxnError::InvalidRequest)
        } else {
            let txns = broker.txns();
            let added = txns.add_groups(&id, session, &group, add_kind, Some(&client));
            added.await.map(drop)
        };
        let code = added.err().map_or(0, |error| error_code::txn(error).code());
        let response = AddOffsetsToTxnResponse::default().with_error_code(code);
        AnyResponse::AddOffsetsToTxn(Box::new(response))
    })
}
