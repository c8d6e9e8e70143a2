//! Guarantees 8, 12 and 18: real processes are killed during pipelined appends, multi-log operation
//! groups, trims and compaction.

use store_adapter::conformance::full_or;

use crate::process::{COMPACTED, GROUPED, SINGLE, Store, start};
use crate::stores::{self, Layout};

/// Every append and trim that a killed process exposed or acknowledged survives. A group over three
/// logs is atomic, and the compacted log has every batch that the filter keeps.
pub(crate) async fn killed_processes(layout: Layout) {
    let dir = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(layout as u64);
    let mut instance = 1;
    let (mut compacted, mut total_removed) = (0, 0);
    for round in 0..full_or(200, 50) {
        let mut child = start("write", layout, dir.path(), instance);
        instance += 1;
        let mut last = None;
        if round % 10 > 0 {
            assert_eq!(child.line().as_deref(), Some("ready"), "round {round}");
            if round % 3 == 0 {
                // Other iterations may kill the child before it completes a compaction.
                child.await_line("compacted");
                compacted += 1;
            }
            for _ in 0..random.u32(1..60) {
                last = child.line();
                assert!(last.is_some(), "round {round}: the child ended");
            }
        }
        // A last line may be torn by the kill; the one before it is not.
        let lines: Vec<String> = last.into_iter().chain(child.kill()).collect();
        let whole = |line: &&String| line.split(' ').count() == 12;
        let acked: Vec<i64> = lines
            .iter()
            .rev()
            .skip(usize::from(lines.len() > 1))
            .find(whole)
            .map(|line| line.split(' ').map(|word| word.parse().unwrap()).collect())
            .unwrap_or_default();
        let store = stores::open(layout, dir.path(), instance).await;
        instance += 1;
        let mut together = Vec::new();
        for partition in SINGLE.chain(GROUPED) {
            if store.bounds(stores::log(partition)).is_none() {
                // The child was killed before it created this log.
                assert!(acked.is_empty());
                continue;
            }
            let bounds = if partition == COMPACTED {
                let (bounds, removed) = stores::check_compacted(&store, partition).await.unwrap();
                total_removed += removed;
                bounds
            } else {
                stores::check(&store, partition).await.unwrap()
            };
            if let [start, end] = acked.chunks(2).nth(partition as usize).unwrap_or_default() {
                assert!(
                    bounds.start >= *start && bounds.end >= *end,
                    "round {round}"
                );
            }
            if GROUPED.contains(&partition) {
                together.push(bounds.end);
            }
        }
        assert!(
            together.windows(2).all(|pair| pair[0] == pair[1]),
            "{together:?}"
        );
        trim(&store).await;
        stores::close(store).await;
    }
    println!(
        "12 {}: {compacted} killed during a later compaction, {total_removed} batches removed",
        layout.name()
    );
    assert!(compacted > 10 && total_removed > 0, "{compacted}");
}

/// Trims every log, to keep the iterations fast.
async fn trim(store: &Store) {
    for partition in SINGLE.chain(GROUPED) {
        if let Some(bounds) = store.bounds(stores::log(partition)) {
            stores::add_log(store, partition).await;
            let start = (bounds.end - 20).max(bounds.start);
            store
                .submit(vec![stores::trim(partition, start)])
                .await
                .unwrap();
        }
    }
}
