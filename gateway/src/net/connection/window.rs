//! Limits the requests that a connection has in progress. librdkafka sends a Produce request for
//! each partition, so with a distant store it needs thousands. Small ones may therefore share the
//! places of the pipeline, as long as the broker has memory to spare.

use std::sync::Arc;

use kafka_protocol::messages::ApiKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::PIPELINE_MAX;
use crate::protocol::request_budget::{ByteBudget, Share};

/// The size of one of the [`PIPELINE_MAX`] places.
const PLACE_BYTES: u32 = 1 << 20;
/// The memory of a Produce request in progress, apart from its frame.
const OVERHEAD_BYTES: usize = 2 << 10;

#[derive(Debug)]
pub(super) struct Window(Arc<Semaphore>);

/// Held until the writer turns to the request.
pub(super) struct Place {
    _bytes: OwnedSemaphorePermit,
    _overhead: Option<Share>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(
            PIPELINE_MAX * PLACE_BYTES as usize,
        )))
    }

    pub(super) async fn enter(
        &self,
        api_key: i16,
        frame_len: usize,
        budget: &ByteBudget,
    ) -> Option<Place> {
        let bytes = u32::try_from(frame_len + 2 * OVERHEAD_BYTES).unwrap_or(PLACE_BYTES);
        // Most clients never fill half of the pipeline, and need no accounting.
        let is_deep = self.0.available_permits() <= PIPELINE_MAX / 2 * PLACE_BYTES as usize;
        let may_share = is_deep && api_key == ApiKey::Produce as i16 && bytes < PLACE_BYTES;
        let overhead = may_share
            .then(|| budget.try_take_spare(OVERHEAD_BYTES))
            .flatten();
        let permit = Arc::clone(&self.0)
            .acquire_many_owned(overhead.as_ref().map_or(PLACE_BYTES, |_| bytes));
        Some(Place {
            _bytes: permit.await.ok()?,
            _overhead: overhead,
        })
    }
}
