//! Retention and compaction checks read almost no index entries while they have no work, whatever
//! the size of the log. Also tests config changes during a compaction pass.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::trim_race_tests::{PausingStore, append, lead, store};
use super::*;

const BATCHES: i64 = 200;
/// Timestamp of the first batch. Each later batch is 1 ms newer.
const BEGAN_MS: i64 = 100_000_000;

async fn filled() -> (Arc<PausingStore>, Arc<Partition>) {
    let store = store().await;
    let partition = lead(&store, 1).await;
    for n in 0..BATCHES {
        append(&partition, None, BEGAN_MS + n).await;
    }
    (store, partition)
}

#[tokio::test]
async fn retention_reads_one_piece_once_while_nothing_expires() {
    let (store, partition) = filled().await;
    let pieces_read = || store.hooks.pieces_read.swap(0, Ordering::Relaxed);
    let rules = RetentionRules {
        retention_ms: 1_000,
        ..RetentionRules::default()
    };
    // The first batches pass `retention.ms`, but later ones in the same segment do not.
    for (since, expected) in [(500, 1), (1_001, 0), (1_150, 0)] {
        let result = partition.apply_retention(rules, BEGAN_MS + since).await;
        assert_eq!((result, pieces_read()), (Ok(None), expected), "{since}");
    }
    // The log is smaller than `retention.bytes`.
    let by_size = RetentionRules {
        retention_bytes: 1 << 30,
        ..rules
    };
    let result = partition.apply_retention(by_size, BEGAN_MS + 500).await;
    assert_eq!((result, pieces_read()), (Ok(None), 0));
    // With smaller segments, those that hold only expired batches are deleted.
    let small = RetentionRules {
        segment_bytes: 1_000,
        ..rules
    };
    let result = partition.apply_retention(small, BEGAN_MS + 1_100).await;
    let start = result.unwrap().unwrap();
    assert!((50..=100).contains(&start), "{start}");
    // The log start offset moved, so the new first piece is read once.
    pieces_read();
    for expected in [1, 0] {
        let result = partition.apply_retention(rules, BEGAN_MS + 1_100).await;
        assert_eq!((result, pieces_read()), (Ok(None), expected));
    }
    let end = BEGAN_MS + BATCHES;
    let result = partition.apply_retention(rules, end + 1_001).await;
    assert_eq!(result, Ok(Some(BATCHES)));
}

#[tokio::test]
async fn compaction_reads_no_piece_below_the_dirty_ratio() {
    let (store, partition) = filled().await;
    let pieces_read = || store.hooks.pieces_read.swap(0, Ordering::Relaxed);
    let pass = |min_dirty_ratio, max_lag_ms| CompactionPass {
        rules: CompactionRules {
            min_dirty_ratio,
            max_lag_ms,
            ..CompactionRules::default()
        },
        retention: RetentionRules::default(),
        budget: 1 << 20,
        may_seal: true,
        bytes_per_second: None,
    };
    for _ in 0..2 {
        let done = partition.compact(pass(RATIO_ONE, i64::MAX)).await;
        assert_eq!((done, pieces_read()), (Ok(None), 0));
    }
    // Checking `max.compaction.lag.ms` reads the first piece once, and caches its timestamp.
    let until_now = Env::real().clock.wall_ms() - BEGAN_MS;
    for expected in [1, 0] {
        let done = partition
            .compact(pass(RATIO_ONE, until_now + 3_600_000))
            .await;
        assert_eq!((done, pieces_read()), (Ok(None), expected));
    }
    let done = partition.compact(pass(0, i64::MAX)).await;
    assert!(done.unwrap().is_some());
    assert!(pieces_read() > 1);
}

#[tokio::test]
async fn config_change_that_retains_more_cancels_compaction() {
    let pass = |min_lag_ms| CompactionPass {
        rules: CompactionRules {
            min_dirty_ratio: 0,
            min_lag_ms,
            ..CompactionRules::default()
        },
        retention: RetentionRules::default(),
        budget: 1 << 20,
        may_seal: true,
        bytes_per_second: None,
    };
    let (_, partition) = filled().await;
    // `min.compaction.lag.ms` at planning, at submission to the store, and before a part is
    // replaced. `None` means that the topic is not compacted.
    for (configs, expected) in [
        ([Some(0), None, None], false),
        ([Some(0), Some(5), Some(5)], false),
        ([None, Some(0), Some(0)], false),
        ([Some(0), Some(0), None], false),
        ([Some(0), Some(0), Some(5)], false),
        ([Some(5), Some(0), Some(0)], true),
    ] {
        let lookups = Mutex::new(configs.into_iter());
        let pass_lookup = Arc::new(move |_| lookups.lock().next().flatten().map(pass));
        let mut compacted = false;
        let mut report = |_: &Partition, one: Result<Option<CompactionOutcome>, TrimError>| {
            compacted |= one.unwrap().is_some_and(|done| done.rewritten.upto > 0);
        };
        compact_together([Arc::clone(&partition)], pass_lookup, &mut report).await;
        assert_eq!(compacted, expected, "{configs:?}");
        assert!(!partition.is_uncleanable());
    }
}

#[tokio::test]
async fn config_change_during_a_check_cancels_retention() {
    let (_, partition) = filled().await;
    let rules = RetentionRules {
        retention_ms: 1,
        ..RetentionRules::default()
    };
    for are_in_effect in [false, true] {
        partition
            .apply_retention_if(rules, i64::MAX, || are_in_effect)
            .await
            .unwrap();
        assert_eq!(partition.visible().log_start > 0, are_in_effect);
    }
}
