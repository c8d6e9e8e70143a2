//! `fencepost consume --group`.

use std::fs::File;

use blackbox::process::Process;
use blackbox::wallclock::eventually;
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{Broker, run};

fn start_broker() -> Broker {
    Broker::start(&["group.initial.rebalance.delay.ms=0"])
}

/// The number of partitions of each member of group `g`.
fn partitions_per_member(broker: &Broker) -> Vec<u64> {
    let described = run(
        broker.command("group describe g --members --format json"),
        b"",
    );
    let rows: Vec<Value> = serde_json::from_str(&described.out).unwrap_or_default();
    let counts = rows.iter().filter_map(|it| it["partitions"].as_u64());
    let mut counts: Vec<u64> = counts.collect();
    counts.sort_unstable();
    counts
}

struct Member {
    process: Process,
    output: NamedTempFile,
}

impl Member {
    fn start(broker: &Broker) -> Self {
        let output = NamedTempFile::new().unwrap();
        let mut command = broker.command("consume -G g t");
        let child = command.stdout(output.reopen().unwrap()).spawn().unwrap();
        let process = Process::new(child);
        Self { process, output }
    }

    fn printed(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }
}

#[test]
fn a_member_commits_only_what_it_printed() {
    let broker = start_broker();
    broker.ok("produce t", "a\nb\nc\nd\n");
    assert_eq!(broker.ok("consume -G g t -c 1", ""), "a\n");
    let mut full_disk = broker.command("consume -G g t -e");
    full_disk.stdout(File::options().write(true).open("/dev/full").unwrap());
    run(full_disk, b"").assert(1, "failed to write");
    let mut closed_pipe = broker.command("consume -G g t -e");
    closed_pipe.stdout(std::io::pipe().unwrap().1);
    run(closed_pipe, b"").assert(0, "");
    let resumed = run(broker.command("consume --group g t -o beginning -c 1"), b"");
    resumed.assert(0, "group reset-offsets");
    assert_eq!(resumed.out, "b\n");
    broker.ok("topic delete-records t -p 0 --before 3", "");
    let trimmed = run(broker.command("consume -g g t -o stored -e"), b"");
    trimmed.assert(0, "offset 2 was deleted");
    assert_eq!(trimmed.out, "d\n");
    assert_eq!(broker.ok("consume -G g t -e", ""), "");
    assert_eq!(broker.ok("consume -G new t -o end -e", ""), "");
}

#[test]
fn members_share_the_partitions_and_print_each_record_once() {
    let broker = start_broker();
    broker.ok("produce t", "a\n");
    let mut first = Member::start(&broker);
    eventually("the first record", || first.printed() == "a\n");
    let mut second = Member::start(&broker);
    let await_members = |expected: &[u64]| {
        eventually("a rebalance", || partitions_per_member(&broker) == expected);
    };
    await_members(&[0, 1]);
    broker.ok("topic alter t -p 2", "");
    await_members(&[1, 1]);
    broker.ok("produce t -p 0", "b\n");
    broker.ok("produce t -p 1", "b\n");
    eventually("a record for each member", || {
        first.printed() == "a\nb\n" && second.printed() == "b\n"
    });
    assert!(first.process.terminate().unwrap().success());
    assert_eq!(partitions_per_member(&broker).len(), 1);
    await_members(&[2]);
    broker.ok("produce t -p 0", "c\n");
    broker.ok("produce t -p 1", "c\n");
    eventually("both partitions", || second.printed() == "b\nc\nc\n");
    assert!(second.process.terminate().unwrap().success());
    assert_eq!(broker.ok("consume -G g t -e", ""), "");
}
