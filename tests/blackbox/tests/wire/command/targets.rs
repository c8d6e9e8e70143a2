//! No command ignores a flag or variable that names its target. Every address here is explicit, so
//! that none falls back to a default port.

use std::net::TcpListener;

use blackbox::migration::{command, expect, expect_text};
use blackbox::process::free_port;

use super::run;
use crate::kit::{Target, skipped_on_kafka};

const ADMIN_VERBS: [&str; 3] = ["explain", "history --transactional-id x", "watch"];

fn admin_of(target: &Target) -> String {
    target.gateway(|gateway, _| gateway.admin_address())
}

#[test]
fn the_admin_port_must_belong_to_the_cluster_that_is_named() {
    if skipped_on_kafka() {
        return;
    }
    let copied_id = [("cluster.id", "MkU3OEVBNTcwNTJENDM2Qk")];
    let (own, twin) = (Target::start(&copied_id), Target::start(&copied_id));
    let (admin, other, closed) = (admin_of(&own), Target::shared(), free_port().unwrap());
    let closed = format!("127.0.0.1:{}", closed.number());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("bootstrap.servers={}", other.address())).unwrap();
    let config = format!("--command-config {}", file.path().display());
    for verb in ADMIN_VERBS {
        for (flag, code, why) in [
            (format!("-b {}", other.address()), 2, "its cluster ID is"),
            (format!("-b {}", twin.address()), 2, "other brokers"),
            (format!("-b {closed}"), 3, &closed),
            (config.clone(), 2, "its cluster ID is"),
        ] {
            expect_text(code, &format!("txn {verb} {flag} --admin {admin}"), &[why]);
        }
    }
    let explain = format!("txn -b {} explain --admin {admin}", own.address());
    expect_text(0, &explain, &["No stuck consumers."]);
}

#[test]
fn a_target_before_the_verb_is_not_overridden_by_another_after_it() {
    let (target, closed) = (Target::shared(), free_port().unwrap());
    let (open, closed) = (target.address(), format!("127.0.0.1:{}", closed.number()));
    for arguments in [
        format!("topic -b {closed} list --bootstrap-server={open}"),
        format!("group -b{closed} list -b {open}"),
        format!("fault --admin {open} list --admin {closed}"),
        "store --data-dir one check --data-dir two".to_owned(),
    ] {
        expect_text(2, &arguments, &["is given twice"]);
    }
    expect(0, &format!("topic -b {open} list -b {open}"));
}

#[test]
fn the_timeout_applies_to_the_admin_port() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    for verb in ADMIN_VERBS {
        let arguments = format!("txn {verb} --admin {silent} --timeout 50");
        expect_text(4, &arguments, &["no response within 50ms"]);
    }
}

#[test]
fn doctor_finds_addresses_of_another_cluster() {
    if skipped_on_kafka() {
        return;
    }
    let (own, other) = (Target::shared(), Target::start(&[]));
    let doctor = format!("doctor {} --admin", own.address());
    expect(0, &format!("{doctor} {}", admin_of(&own)));
    let found = ["belongs to another cluster"];
    expect_text(1, &format!("{doctor} {}", admin_of(&other)), &found);
    let file = tempfile::NamedTempFile::new().unwrap();
    let both = format!("bootstrap.servers={},{}", own.address(), other.address());
    std::fs::write(&file, both).unwrap();
    let doctor = format!("doctor --command-config {}", file.path().display());
    expect_text(1, &doctor, &found);
}

#[test]
fn find_hanging_rejects_a_broker_that_is_not_in_the_cluster() {
    let target = Target::shared();
    let arguments = format!("txn find-hanging --broker-id 77 -b {}", target.address());
    expect_text(1, &arguments, &["broker 77 is not in the cluster"]);
}

#[tokio::test]
async fn volume_check_tests_the_data_directory_of_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    let mut check = command("volume check");
    check
        .current_dir(&dir)
        .env("KAFKA_LOG_DIRS", "missing,data");
    let error = run(check, "").await.failed(1);
    assert!(error.contains("missing"), "{error}");
}
