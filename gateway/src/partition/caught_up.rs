//! Reads from a store that may serve them from a lagging replica. An empty result for a committed
//! range is retried once, and the store guarantees that the replica has caught up by then.

use store_adapter::ids::LogId;
use store_adapter::store::{LogStore, Passed, StoreError, StoreFuture, StoredBatch, Wanted};

/// Reads batches for the broker's own use. The first is returned even if it exceeds `max_bytes`.
pub(super) async fn read(
    store: &dyn LogStore,
    id: LogId,
    from: i64,
    max_bytes: usize,
    upto: i64,
) -> Result<Vec<StoredBatch>, StoreError> {
    let ask = || store.read(id, from, max_bytes, upto);
    ask_twice(store, from < upto, ask).await
}

/// Reads batches for a Fetch response.
pub(super) async fn pass_on(
    store: &dyn LogStore,
    id: LogId,
    wanted: Wanted,
) -> Result<Vec<Passed>, StoreError> {
    let ask = || store.pass_on(id, wanted);
    ask_twice(store, wanted.from < wanted.upto, ask).await
}

async fn ask_twice<'a, T>(
    store: &dyn LogStore,
    some: bool,
    ask: impl Fn() -> StoreFuture<'a, Vec<T>>,
) -> Result<Vec<T>, StoreError> {
    let batches = ask().await?;
    if batches.is_empty() && some && store.caps().reads_lag {
        return ask().await;
    }
    Ok(batches)
}
