//! The cut-over and rollback topics that earlier releases wrote keep their meaning.

use blackbox::fixture;
use blackbox::migration::{expect, expect_text, spawn};
use blackbox::raw::txn;
use blackbox::wallclock::eventually;

use super::{Move, Node};

const ARCHIVES: [&str; 2] = ["rollback-1/original.tar.gz", "rollback-1/promoted.tar.gz"];
const CUT_OVER_ARCHIVES: [&str; 2] = ["cut-over-2/original.tar.gz", "cut-over-2/promoted.tar.gz"];

fn pack(both: Move, archives: [&str; 2]) {
    for (mut node, archive) in [both.old, both.new].into_iter().zip(archives) {
        node.gateway.stop().unwrap();
        fixture::pack(archive, node.dir.path(), &["data"]).unwrap();
    }
}

fn open(archive: &str) -> Node {
    let dir = tempfile::tempdir().unwrap();
    fixture::unpack(archive, dir.path()).unwrap();
    Node::start_in(dir, None)
}

/// Leaves the topic `done` rolled back, `begun` copied without its group, and `waiting` promoted.
async fn write_archives() {
    let both = Move::start();
    let Move {
        old,
        new,
        detach,
        back,
        ..
    } = &both;
    let topics = ["done", "begun", "waiting"];
    for topic in topics {
        old.run(&format!("topic create {topic} -p 2"), "");
        old.run(&format!("produce {topic} -p 0"), "a\n");
    }
    expect(0, detach);
    for topic in topics {
        new.run(&format!("produce {topic} -p 0 --txn app"), "b\n");
        new.run(&format!("produce {topic} -p 0"), "c\n");
        new.commit(topic, topic, 3).await;
    }
    expect(0, &format!("{back} --topics done"));
    old.run("produce done -p 0", "x\n");
    old.commit("done", "done", 5).await;
    old.fault_command("add delay --ms 60000 --nth 1 --api TxnOffsetCommit");
    let mut run = spawn(&format!("{back} --topics begun"));
    eventually("the records are copied", || {
        old.fault_command("list --format jsonl")
            .contains("\"fired\":1")
    });
    run.kill().unwrap();
    new.run("produce begun -p 0", "d\n");
    // After this abort marker, only the cut-over topic knows where `waiting` was promoted.
    let client = &mut old.connect().await;
    let sessions = txn::init_producer_ids(client, &["late".to_owned()], 60_000).await;
    let session = sessions.unwrap()[0];
    client
        .call(&txn::add_request("late", session, "waiting", 0), 3)
        .await
        .unwrap();
    client
        .call(&txn::end_request("late", session, false), 3)
        .await
        .unwrap();
    pack(both, ARCHIVES);
}

#[tokio::test]
async fn rollback_format_1_resumes() {
    if fixture::is_updating() {
        Box::pin(write_archives()).await;
    }
    let [old, new] = ARCHIVES.map(open);
    assert_eq!(old.values("begun"), "abc");
    let back = format!(
        "mirror --back --quiet-time 0 --from {} --to {}",
        new.address, old.address
    );
    expect_text(0, &back, &["moved 2 groups"]);
    for (topic, records, offset) in [
        ("done", "0:a,1:b,2:c,4:x,", 5),
        ("begun", "0:a,1:b,2:c,4:d,", 2),
        ("waiting", "0:a,2:b,3:c,", 3),
    ] {
        assert_eq!(old.read(topic, "read_committed"), records, "{topic}");
        assert_eq!(old.committed(topic, topic).await, offset, "{topic}");
    }
}

/// Leaves the topic `copy` detached and `moved` promoted, each with a newer record.
fn write_cut_over_archives() {
    let both = Move::start();
    let mirror = format!(
        "mirror --from {} --to {}",
        both.old.address, both.new.address
    );
    for (topic, flag) in [("copy", "--detach"), ("moved", "--promote")] {
        both.old.run(&format!("topic create {topic} -p 2"), "");
        both.old.run(&format!("produce {topic} -p 0"), "a\n");
        expect(0, &format!("{mirror} --topics {topic} {flag}"));
        both.new.run(&format!("produce {topic} -p 0"), "b\n");
    }
    pack(both, CUT_OVER_ARCHIVES);
}

#[test]
fn cut_over_format_2_distinguishes_detached_from_promoted() {
    if fixture::is_updating() {
        write_cut_over_archives();
    }
    let [old, new] = CUT_OVER_ARCHIVES.map(open);
    let promote = format!("mirror --to {} --promote --force", new.address);
    for (topic, state) in [("copy", "detached"), ("moved", "promoted")] {
        let command = format!("{promote} --topics {topic} --format jsonl");
        expect_text(0, &command, &[&format!(r#""state":"{state}""#)]);
    }
    let back = format!(
        "mirror --back --quiet-time 0 --from {} --to {}",
        new.address, old.address
    );
    expect(0, &format!("{back} --topics moved"));
    assert_eq!(old.read("moved", "read_committed"), "0:a,1:b,");
}
