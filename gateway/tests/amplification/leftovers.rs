//! A broker's heap does not grow with the number of resources that have come and gone.

use std::time::Duration;

use blackbox::loadgen::churn::{self, Kind};
use blackbox::wallclock::poll_until;
use gateway::Gateway;

use super::ALLOCATED;

/// How many bytes a removed resource may leave.
fn bytes_max(kind: Kind) -> usize {
    match kind {
        // Its ID and name, until the tombstone expires.
        Kind::Topic => 400,
        // The last 65,536 member IDs are kept.
        Kind::ClassicGroup | Kind::AbandonedGroup => 150,
        // Less than any map entry with a name.
        _ => 32,
    }
}

/// The heap's size once it has not shrunk for longer than anything takes to expire.
fn settled_heap() -> usize {
    let (mut lowest, mut quiet) = (ALLOCATED.current_usage(), 0);
    poll_until(Duration::from_mins(2), Duration::from_millis(100), || {
        let bytes = ALLOCATED.current_usage();
        quiet = if bytes + 1_000 < lowest { 0 } else { quiet + 1 };
        lowest = lowest.min(bytes);
        quiet == 60
    });
    lowest
}

#[test]
#[ignore = "stage resources: takes minutes"]
fn removed_resources_leave_nothing_in_memory() {
    let (dir, runtime) = (
        tempfile::tempdir().unwrap(),
        tokio::runtime::Runtime::new().unwrap(),
    );
    let mut builder = Gateway::builder().free_ports().data_dir(dir.path());
    for (key, value) in churn::SETTINGS {
        builder = builder.set(key, value);
    }
    let broker = runtime.block_on(builder.start()).unwrap();
    let address = &broker.addresses().kafka;
    runtime.block_on(churn::prepare(address)).unwrap();
    settled_heap();
    let grows = |kind: &Kind| {
        // The list of clients holds 4,000.
        let count = if *kind == Kind::Client { 4_000 } else { 300 };
        let mut heap = None;
        // A bounded cache grows in the first rounds, and a leak in all of them.
        (0..8).all(|round| {
            runtime
                .block_on(kind.churn(address, round * count..(round + 1) * count))
                .unwrap();
            let after = settled_heap();
            let growth = heap
                .replace(after)
                .map(|it| after.saturating_sub(it) / count);
            println!("{kind:?}: {after} bytes, growth for each: {growth:?}");
            growth.is_none_or(|it| it > bytes_max(*kind))
        })
    };
    let leaking: Vec<_> = Kind::ALL.into_iter().filter(grows).collect();
    runtime.block_on(broker.shutdown());
    assert_eq!(leaking, []);
}
