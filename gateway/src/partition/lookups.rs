//! The last results of lookups that read the log, and that clients or periodic tasks repeat.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::epochs::EpochEnd;

#[derive(Debug)]
pub(super) struct Memo<K, V>(Mutex<Option<(K, Arc<OnceCell<V>>)>>);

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
        let cell = match &mut *self.0.lock() {
            Some((known, cell)) if *known == key => Arc::clone(cell),
            entry => Arc::clone(&entry.insert((key, Arc::default())).1),
        };
        cell.get_or_try_init(|| lookup).await.copied()
    }
}

/// Each key begins with the offset at which the lookup starts.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// The timestamp of the first range.
    pub(super) first_timestamp: Memo<i64, Option<i64>>,
    pub(super) first_epoch: Memo<i64, i32>,
    /// The size of the log below an offset. The key ends with the size of the first part, which
    /// a compaction changes long before it ends.
    pub(super) bytes_before: Memo<(i64, i64, Option<u64>), u64>,
    /// The timestamp of the first dirty range, for `max.compaction.lag.ms`.
    pub(super) first_dirty: Memo<i64, Option<i64>>,
    /// The same within the active file, for `segment.ms`.
    pub(super) first_active: Memo<i64, Option<i64>>,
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
        self.first_dirty.0.lock().take();
        self.first_active.0.lock().take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lookup_that_overlaps_a_compaction_is_not_kept() {
        let lookups = Lookups::default();
        let overlapping = async {
            lookups.clear();
            Ok::<_, ()>(1)
        };
        assert_eq!(lookups.first_epoch.get_or(0, overlapping).await, Ok(1));
        for found in [Ok(2), Err(())] {
            assert_eq!(lookups.first_epoch.get_or(0, async { found }).await, Ok(2));
        }
    }
}
