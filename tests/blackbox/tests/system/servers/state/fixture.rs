//! A dump of state format 1 opens intact. `tests/fixtures/write.py` defines its contents.

use std::process::Command;

use blackbox::gatewayproc::binary;
use blackbox::process::{cache_dir, output, repository};
use blackbox::servers::credentials;
use blackbox::wallclock::eventually;

use super::secrets::start_secured;
use super::{Stateless, offset, read};

#[tokio::test]
#[ignore = "stage servers: needs PostgreSQL"]
async fn state_format_1() {
    let fixtures = repository().join("tests/fixtures");
    let archive = fixtures.join("state-1/database.tar.gz");
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        let source = Stateless::new();
        let mut write = Command::new(cache_dir().join("clients/venv/bin/python"));
        write.args([fixtures.join("write.py"), binary().unwrap()]);
        write.arg(&source.state).arg(&archive).arg("state");
        output(write.envs(credentials())).unwrap();
    }
    let it = Stateless::new();
    it.restore(&output(Command::new("tar").arg("-xzOf").arg(archive)).unwrap());
    assert_eq!(it.sql("SELECT version FROM fencepost.state_format"), "1");
    it.expect(0, "volume recover --execute", "");

    // The archive ages, and its offsets must not expire.
    let keep = format!("--override offsets.retention.minutes={}", i32::MAX);
    let (mut broker, _listener) = start_secured(&it, "data", &format!("{} {keep}", it.flags()));
    eventually("the open transaction is aborted", || {
        read(&broker, "orders", 0) == "plain,committed,later,"
    });
    assert_eq!(offset(&broker, "billing", "orders", true).await, 2);
    assert_eq!(read(&broker, "orders", 1), "z".repeat(200) + ",");
    assert_eq!(read(&broker, "prices", 0), "2,3,4,");
    for (command, part) in [
        ("topic configs prices", " compact "),
        ("user list", "alice"),
    ] {
        let text = broker.command(command, "").unwrap();
        assert!(text.contains(part), "{text}");
    }
    broker
        .command("produce orders -p 0 --txn open", "new\n")
        .unwrap();
    assert_eq!(read(&broker, "orders", 0), "plain,committed,later,new,");
    broker.stop().unwrap();
    it.expect(0, "store check --deep", "no problems found");
}
