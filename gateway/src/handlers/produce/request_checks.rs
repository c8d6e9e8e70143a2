//! Checks that apply to a Produce request as a whole.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use store_adapter::ids::ProducerId;

use crate::handlers::shared_text;
use crate::partition::validate;
use crate::protocol::turns::{Key, Keys};

/// The kinds of batches in a request.
#[derive(Default)]
pub(super) struct BatchKinds {
    /// The producer of the transactional batches, if there are any.
    pub(super) producer: Option<ProducerId>,
    /// Whether any batch is non-transactional.
    pub(super) has_non_transactional: bool,
}

impl BatchKinds {
    /// The ordering keys of the request. While its transaction is being verified, later requests of
    /// the connection that share a key wait, so that they cannot overtake it.
    pub(super) fn keys(&self, request: &ProduceRequest) -> Keys {
        let Some(producer) = self.producer else {
            return Keys::new();
        };
        let id = request.transactional_id.as_ref();
        let id = id.map(|id| Key::Transaction(shared_text(id)));
        let producer = (producer.0 >= 0).then_some(Key::Producer(producer));
        let others = self.has_non_transactional.then_some(Key::OtherBatches);
        id.into_iter().chain(producer).chain(others).collect()
    }
}

/// Classifies the request's batches, or returns an error that applies to every partition.
pub(super) fn classify(request: &ProduceRequest) -> Result<BatchKinds, ResponseError> {
    let mut transactional = None;
    let mut has_non_transactional = false;
    for data in request
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data)
    {
        let Some(records) = &data.records else {
            continue;
        };
        match validate::peek(records) {
            validate::Peek::Corrupt => return Err(ResponseError::CorruptMessage),
            validate::Peek::Transactional {
                producer_id,
                producer_epoch,
            } => {
                if request.transactional_id.is_none() {
                    return Err(ResponseError::TransactionalIdAuthorizationFailed);
                }
                let seen = *transactional.get_or_insert((producer_id, producer_epoch));
                if seen != (producer_id, producer_epoch) {
                    return Err(ResponseError::InvalidProducerIdMapping);
                }
            }
            validate::Peek::Plain => has_non_transactional = true,
        }
    }
    let producer = transactional.map(|(producer_id, _)| ProducerId(producer_id));
    Ok(BatchKinds {
        producer,
        has_non_transactional,
    })
}
