//! Each seed writes debits and credits in one transaction, and aborts it on the credits.

use std::ops::Range;
use std::process::Command;

use blackbox::console::Console;
use blackbox::gatewayproc::binary;
use blackbox::migration::expect;
use blackbox::producer::Producer;
use blackbox::raw::txn::Dialect;
use blackbox::wallclock::eventually;
use fastrand::Rng;
use serde_json::json;

use super::source::{Broker, Source, Withheld, read};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Truth {
    /// Its marker is lost, as in the next two.
    Committed,
    /// Its producer has begun another transaction on the same partition.
    Continued,
    Aborted,
    Ongoing,
}

struct Case {
    seed: u64,
    truth: Truth,
    credits: String,
    producer: Producer,
}

/// Runs a script in the parent of Fencepost's data directory, while the broker is stopped.
fn while_stopped(source: &mut Source, script: &str) {
    if let Broker::Fencepost(node) = &mut source.broker {
        node.gateway.stop().unwrap();
        let mut shell = Command::new("sh");
        let status = shell.args(["-ec", script]).current_dir(&node.dir).status();
        assert!(status.unwrap().success());
        node.gateway.restart().unwrap();
    }
}

fn build(source: &mut Source, seeds: Range<u64>, dialect: Dialect) -> Vec<Case> {
    let address = &source.address.clone();
    let begin = |seed: u64| {
        let [debits, credits] = ["debits", "credits"].map(|it| format!("{it}-{seed}"));
        expect(
            0,
            &format!("topic create {debits} {credits} -p 1 -b {address}"),
        );
        let mut producer = Producer::new(address, &format!("payer-{seed}"), &debits, dialect);
        if Rng::with_seed(seed).bool() {
            producer.send("earlier=1");
            producer.commit().unwrap();
        }
        producer.send("a=1 b=2");
        producer.switch_to(&credits);
        producer.send("a=1 b=2");
        let truths = [
            Truth::Committed,
            Truth::Continued,
            Truth::Aborted,
            Truth::Ongoing,
        ];
        let truth = truths[usize::try_from(seed % 4).unwrap()];
        Case {
            seed,
            truth,
            credits,
            producer,
        }
    };
    let mut cases: Vec<_> = seeds.map(begin).collect();
    while_stopped(source, "cp -a data old");
    let ended = |it: &&mut Case| it.truth != Truth::Ongoing;
    for case in cases.iter_mut().filter(ended) {
        case.producer.end(case.truth != Truth::Aborted).unwrap();
    }
    eventually("all markers are written", || {
        !expect(0, &format!("txn list -b {address}")).contains("Prepare")
    });
    // Everything but the coordinator's state is restored from a backup.
    let restore = "rm -r old/__cluster/txn_*; mv data/__cluster/txn_* old/__cluster; \
                   rm -r data; mv old data";
    while_stopped(source, restore);
    if let Broker::Kafka(node) = &mut source.broker {
        node.process().kill().unwrap();
        for case in cases.iter_mut().filter(ended) {
            node.cut_last_batch(&format!("{}-0", case.credits)).unwrap();
        }
        node.restart().unwrap();
    }
    for case in cases.iter_mut().filter(|it| it.truth == Truth::Continued) {
        // In version 2, the broker rejects a new epoch while the old one has open records.
        case.producer.dialect = Dialect::V1;
        case.producer.add_partition();
        if dialect == Dialect::V1 {
            case.producer.write("next=1");
        }
    }
    eventually("the coordinators have loaded", || {
        expect(0, &format!("txn list -b {address} --timeout 60000")).contains("Ongoing")
    });
    cases
}

pub(super) fn search(source: &mut Source, seeds: Range<u64>, dialect: Dialect) {
    for Case {
        seed,
        truth,
        credits,
        mut producer,
    } in build(source, seeds, dialect)
    {
        let rng = &mut Rng::with_seed(seed + 1_000);
        let withheld = match seed / 4 % 5 {
            0 | 3 => Withheld::default(),
            1 | 2 if truth == Truth::Committed => Withheld::coordinator_log(),
            _ => Withheld::random(rng),
        };
        // The state of the transactional ID still suggests the commit.
        let is_strict = withheld != Withheld::coordinator_log() || truth != Truth::Committed;
        let access = source.access(&withheld, || {});
        let address = &access.address;
        let login = access.login.path().display();
        let connect = format!("-b {address} --command-config {login}");
        let (pid, epoch) = producer.inner.session;
        // The console does not start without its APIs.
        let uses_console = access.admin.is_none() && withheld.apis.is_empty() && seed / 4 % 2 == 0;
        let (has_aborted, text) = if uses_console {
            let timeout = format!("--timeout {}", access.timeout_ms);
            let flags = format!("{connect} {timeout} --allow-actions");
            let console = Console::start(&binary().unwrap(), &flags).unwrap();
            let (route, body) = if matches!(truth, Truth::Ongoing | Truth::Continued) {
                (
                    format!("transactions/payer-{seed}"),
                    json!({ "reason": "test" }),
                )
            } else {
                let route = format!("topics/{credits}/partitions/0/producers/{pid}");
                (route, json!({ "startOffset": 0, "reason": "test" }))
            };
            let response = console.post(&format!("{route}/abort?strict={is_strict}"), &body);
            (response.status == 200, response.body)
        } else {
            let which = if truth == Truth::Ongoing && withheld == Withheld::default() || rng.bool()
            {
                "--start-offset 0".to_owned()
            } else {
                let epoch = epoch + i16::from(truth == Truth::Ongoing && rng.bool());
                format!("--producer-id {pid} --producer-epoch {epoch} --coordinator-epoch 1000")
            };
            let strict = if is_strict { "--strict" } else { "" };
            let partition = format!("--topic {credits} --partition 0");
            access.run(&format!("txn {connect} abort {partition} {which} {strict}"))
        };
        let context = format!("seed {seed}, {dialect:?}, {truth:?}, {withheld:?}: {text}");
        let is_committed = match truth {
            Truth::Ongoing => producer.commit().is_ok(),
            other => other != Truth::Aborted,
        };
        let outcome = || read(&source.address, &credits)[0].is_committed;
        if has_aborted {
            eventually(&context, || outcome().is_some());
        }
        assert!(
            !is_committed || outcome() != Some(false),
            "destroyed: {context}"
        );
        assert!(
            !has_aborted || outcome() == Some(false),
            "not aborted: {context}"
        );
        if withheld == Withheld::default() {
            let is_safe = matches!(truth, Truth::Aborted | Truth::Ongoing);
            assert_eq!(has_aborted, is_safe, "{context}");
        }
    }
}
