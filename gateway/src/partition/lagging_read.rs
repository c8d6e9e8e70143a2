//! Reads from a store that may serve them from a lagging replica. An empty result for a committed
//! range is retried once, and the store guarantees that the replica has caught up by then.

use store_adapter::ids::LogId;
use store_adapter::store::{
    FetchedBatch, LogStore, ReadParams, StoreError, StoreFuture, StoredBatch,
};

/// Reads the batches at offsets `from..upto` for the broker's own use. The first is returned even
/// if it exceeds `max_bytes`.
pub(super) async fn read(
    store: &dyn LogStore,
    id: LogId,
    from: i64,
    max_bytes: usize,
    upto: i64,
) -> Result<Vec<StoredBatch>, StoreError> {
    let query = || store.read(id, from, max_bytes, upto);
    retry_if_empty(store, from < upto, query).await
}

/// Reads batches for a Fetch response. `pass_on` may return file locations instead of bytes, for
/// zero-copy sends.
pub(super) async fn read_for_fetch(
    store: &dyn LogStore,
    id: LogId,
    params: ReadParams,
) -> Result<Vec<FetchedBatch>, StoreError> {
    let query = || store.pass_on(id, params);
    retry_if_empty(store, params.from < params.upto, query).await
}

async fn retry_if_empty<'a, T>(
    store: &dyn LogStore,
    expects_batches: bool,
    query: impl Fn() -> StoreFuture<'a, Vec<T>>,
) -> Result<Vec<T>, StoreError> {
    let batches = query().await?;
    if batches.is_empty() && expects_batches && store.caps().reads_lag {
        return query().await;
    }
    Ok(batches)
}
