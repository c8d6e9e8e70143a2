//! `fencepost consume --group`.

use std::fs::File;
use std::io::Read as _;

use blackbox::loadgen::{Router, TxnProducer};
use blackbox::process::Process;
use blackbox::raw::{RawClient, group};
use blackbox::wallclock::eventually;
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{Broker, run, spawn};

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

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the unread bytes of a pipe")]
fn a_stalled_reader_neither_stops_heartbeats_nor_loses_records() {
    let broker = start_broker();
    let input = (1000..3000).map(|it| format!("{it:099}\n"));
    let input: Vec<String> = input.collect();
    broker.ok("produce t", &input.concat());
    let mut stalled = spawn(broker.command("consume -G g t"));
    let pipe = stalled.child().stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0; 100]).unwrap();
    // Only a member that still sends heartbeats takes part in this rebalance.
    let mut second = Member::start(&broker);
    eventually("a rebalance", || partitions_per_member(&broker) == [0, 1]);
    assert!(stalled.terminate().unwrap().success());
    eventually("every record", || second.printed().ends_with(&input[1999]));
    assert!(second.printed() == input.concat());
    assert!(second.process.terminate().unwrap().success());
}

#[test]
fn a_member_waits_for_the_offsets_of_an_open_transaction() {
    let broker = start_broker();
    broker.ok("produce t", "a\nb\n");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let router = Router::new(&broker.gateway.address());
    let mut producer = runtime.block_on(TxnProducer::init(router, "g")).unwrap();
    runtime.block_on(producer.send_offset("t", 1)).unwrap();
    let errors = NamedTempFile::new().unwrap();
    let mut command = broker.command("consume -G g t -e");
    command.stderr(errors.reopen().unwrap());
    let mut member = spawn(command);
    eventually("the warning", || {
        let errors = std::fs::read_to_string(&errors).unwrap();
        errors.contains("waiting for the transaction")
    });
    runtime.block_on(producer.end(true)).unwrap();
    let printed = std::io::read_to_string(member.child().stdout.as_mut().unwrap());
    assert_eq!(printed.unwrap(), "b\n");
}

#[test]
fn ignored_keys_and_an_offset_past_the_end_are_named() {
    let broker = start_broker();
    broker.ok("produce t", "a\n");
    let file = broker.dir.path().join("client.properties");
    std::fs::write(&file, "group.id=g\ncompression.type=gzip\n").unwrap();
    for (command, advice) in [
        ("consume t -e", "use --group"),
        ("produce t", "use --compression"),
    ] {
        run(
            broker.command(&format!("{command} -F {}", file.display())),
            b"",
        )
        .assert(0, advice);
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = RawClient::connect(&broker.gateway.address()).await.unwrap();
        group::commit(&mut client, "g", ("", -1), "t", &[(0, 9)])
            .await
            .unwrap();
    });
    run(broker.command("consume -G g t -e"), b"").assert(0, "9 is past the end offset 1");
}
