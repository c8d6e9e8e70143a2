//! The last results of lookups that read the log, and that clients or periodic tasks repeat.

use parking_lot::Mutex;

use super::epochs::EpochEnd;

#[derive(Debug)]
pub(super) struct Memo<K, V>(Mutex<Option<(K, V)>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<K: Copy + PartialEq, V: Copy> Memo<K, V> {
    pub(super) async fn get_or<E>(
        &self,
        key: K,
        lookup: impl Future<Output = Result<V, E>>,
    ) -> Result<V, E> {
        let known = self.0.lock().filter(|it| it.0 == key);
        match known {
            Some((_, value)) => Ok(value),
            None => lookup
                .await
                .inspect(|value| *self.0.lock() = Some((key, *value))),
        }
    }
}

/// Each key begins with the log start offset.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// The timestamp of the first range.
    pub(super) first_timestamp: Memo<i64, Option<i64>>,
    pub(super) first_epoch: Memo<i64, i32>,
    /// The size of the log below an offset.
    pub(super) bytes_before: Memo<(i64, i64), u64>,
    /// By high watermark and leader epoch.
    pub(super) epoch_end: Memo<(i64, i64, i32), EpochEnd>,
}

impl Lookups {
    /// For when the log has been compacted or reopened.
    pub(super) fn clear(&self) {
        self.first_timestamp.0.lock().take();
        self.first_epoch.0.lock().take();
        self.bytes_before.0.lock().take();
        self.epoch_end.0.lock().take();
    }
}
