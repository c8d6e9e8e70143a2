//! Caches a token or credentials for all connections, and refreshes them on demand.

use anyhow::{Error, Result, anyhow, ensure};
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use crate::Client;

/// The lifetime of a value that does not state its own.
const DEFAULT_LIFETIME_MS: i64 = 60_000;
/// The minimum time between a fetch and the next one that a failure causes.
const RETRY_BACKOFF_MS: i64 = 5000;

/// A value and its expiry, if known, in milliseconds since the Unix epoch.
pub(super) type Expiring<T> = (T, Option<i64>);

pub(super) struct Cache<T>(Mutex<Option<Entry<T>>>);

/// Times are by the wall clock, which also advances while the machine is suspended.
struct Entry<T> {
    /// Failures are cached too, so that reconnecting clients do not flood the provider.
    result: Result<T, String>,
    fetched_ms: i64,
    refresh_ms: i64,
    expiry_ms: i64,
}

impl<T: Clone> Cache<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Awaits `fetch` only if the cached value is due. Concurrent callers share the result.
    pub(super) async fn get(
        &self,
        client: &Client,
        fetch: BoxFuture<'_, Result<Expiring<T>>>,
    ) -> Result<T> {
        let mut cached = self.0.lock().await;
        if let Some(entry) = &*cached
            && (entry.fetched_ms..entry.refresh_ms).contains(&client.now_ms())
        {
            return entry.result.clone().map_err(Error::msg);
        }
        // Shorter than the request's timeout, whose error would blame the broker.
        let timeout = client.timeout() * 4 / 5;
        let fetched = tokio::select! {
            fetched = fetch => fetched,
            () = client.sleep(timeout) => {
                Err(anyhow!("timed out after {timeout:?}; see --timeout"))
            }
        };
        let entry = Entry::next(cached.take(), fetched, client.now_ms());
        cached.insert(entry).result.clone().map_err(Error::msg)
    }

    /// Called when authentication fails, because the value may have been revoked.
    pub(super) fn refresh_soon(&self) {
        if let Ok(Some(entry)) = self.0.try_lock().as_deref_mut() {
            entry.refresh_ms = entry.refresh_ms.min(entry.fetched_ms + RETRY_BACKOFF_MS);
        }
    }
}

impl<T> Entry<T> {
    fn next(previous: Option<Self>, fetched: Result<Expiring<T>>, now_ms: i64) -> Self {
        let retry_ms = now_ms + RETRY_BACKOFF_MS;
        let fetched = fetched.and_then(|it| unexpired(it, now_ms));
        let (result, refresh_ms, expiry_ms) = match (fetched, previous) {
            // Earlier than a connection is replaced, so that its successor gets a new token.
            (Ok((value, expiry_ms)), _) => {
                (Ok(value), expiry_ms - (expiry_ms - now_ms) / 4, expiry_ms)
            }
            (Err(_), Some(old)) if now_ms < old.expiry_ms => {
                (old.result, retry_ms.min(old.expiry_ms), old.expiry_ms)
            }
            (Err(error), _) => (Err(format!("{error:#}")), retry_ms, i64::MIN),
        };
        Self {
            result,
            fetched_ms: now_ms,
            refresh_ms,
            expiry_ms,
        }
    }
}

/// The value and its expiry, or an error if that has passed.
pub(super) fn unexpired<T>((value, expiry_ms): Expiring<T>, now_ms: i64) -> Result<(T, i64)> {
    let expiry_ms = expiry_ms.unwrap_or(now_ms + DEFAULT_LIFETIME_MS);
    let age = now_ms.saturating_sub(expiry_ms) / 1000;
    ensure!(
        now_ms < expiry_ms,
        "expired {age} s ago, by this host's clock"
    );
    Ok((value, expiry_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_refresh_keeps_the_value_until_it_expires() {
        let mut entry = Entry::next(None, Ok((1, Some(100_000))), 0);
        assert_eq!(entry.refresh_ms, 75_000);
        for (now_ms, result, refresh_ms) in [
            (75_000, Ok(1), 80_000),
            (99_000, Ok(1), 100_000),
            (100_000, Err("down".to_owned()), 105_000),
        ] {
            entry = Entry::next(Some(entry), Err(anyhow!("down")), now_ms);
            assert_eq!((&entry.result, entry.refresh_ms), (&result, refresh_ms));
        }
    }
}
