//! Writes producer snapshots at shutdown within a time limit, because supervisors kill a slow
//! process.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::Broker;
use crate::partition::Partition;

/// No snapshot is started after this long. Skipping one loses no data: the next startup replays
/// more of the log.
const SNAPSHOT_TIME_LIMIT: Duration = Duration::from_secs(5);

impl Broker {
    /// Writes snapshots of the partitions that changed, for a bounded time.
    pub(crate) async fn write_snapshots(&self) {
        let changed = self.registry.partitions().into_iter();
        let changed = changed.map(|partition| (partition.unsaved_bytes(), partition));
        let changed = changed.filter(|(bytes, _)| *bytes > 0).collect();
        let write = async |partition: Arc<Partition>| partition.snapshot_if_changed().await;
        let concurrency = self.volume.database().map_or(1, |_| self.concurrency());
        let clock = || self.env.clock.monotonic();
        let skipped = write_largest_first(changed, concurrency, write, clock).await;
        if skipped > 0 && self.has_remote_store() && self.volume.database().is_none() {
            // A replay would have to download their records.
            self.write_shard_snapshots().await;
        } else if skipped > 0 {
            let message = "storage is too slow to snapshot every partition at shutdown; the next \
                        startup will replay the remaining partitions from their previous snapshots";
            tracing::warn!(partitions = skipped, "{message}");
        }
    }
}

/// Calls `write` for each `(bytes since its last snapshot, partition)`, largest first, which saves
/// the most replay. Returns how many were skipped at the deadline.
async fn write_largest_first<T>(
    mut partitions: Vec<(u64, T)>,
    concurrency: usize,
    write: impl AsyncFn(T),
    now: impl Fn() -> Duration,
) -> usize {
    partitions.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
    let deadline = now().saturating_add(SNAPSHOT_TIME_LIMIT);
    let mut skipped = partitions.len();
    let mut writes = FuturesUnordered::new();
    for (_, partition) in partitions {
        if writes.len() == concurrency {
            writes.next().await;
        }
        if now() >= deadline {
            break;
        }
        writes.push(write(partition));
        skipped -= 1;
    }
    while writes.next().await.is_some() {}
    skipped
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// Returns the names written and the number skipped, if each write takes `takes_ms`.
    async fn written(changed: &[(u64, &'static str)], takes_ms: u64) -> (Vec<&'static str>, usize) {
        let (now, done) = (Cell::new(Duration::ZERO), RefCell::new(Vec::new()));
        let write = async |name| {
            now.set(now.get() + Duration::from_millis(takes_ms));
            done.borrow_mut().push(name);
        };
        let skipped = write_largest_first(changed.to_vec(), 1, write, || now.get()).await;
        (done.into_inner(), skipped)
    }

    #[tokio::test]
    async fn largest_snapshots_are_written_first_until_the_deadline() {
        let changed = [(1, "little"), (30, "most"), (20, "more"), (2, "some")];
        let all = vec!["most", "more", "some", "little"];
        assert_eq!(written(&changed, 1249).await, (all, 0));
        assert_eq!(written(&changed, 2500).await, (vec!["most", "more"], 2));
        assert_eq!(written(&changed, 60_000).await, (vec!["most"], 3));
        assert_eq!(written(&[], 1).await, (vec![], 0));
    }
}
