//! The manual's examples that need no other client, and the limits on its pages.

use std::fs;
use std::path::Path;
use std::process::Command;

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::manual;
use blackbox::process::repository;
use blackbox::servers::{PASSWORD, Product, Server, USER};

fn page(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap()
}

/// Runs a script in `dir` with `fencepost` on the path, and returns its output.
fn shell(dir: &Path, script: &str) -> String {
    let bin = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(binary().unwrap(), bin.path().join("fencepost")).unwrap();
    let path = format!("{}:{}", bin.path().display(), env!("PATH"));
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).env("PATH", path);
    let output = shell.current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_quick_start_commits_a_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let commands = manual::commands("README.md", "Commit a transaction").unwrap();
    let [_path, commands @ ..] = commands.as_slice() else {
        panic!("no commands");
    };
    let run = |command| shell(dir.path(), &format!("{command} -b {}", gateway.address()));
    let printed: Vec<String> = commands.iter().map(run).collect();
    assert_eq!(printed[1], "hello\n");
    let is_committed = |line: &str| line.starts_with("first") && line.contains("CompleteCommit");
    assert!(printed[2].lines().any(is_committed), "{}", printed[2]);
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn the_readme_copies_a_table_through_a_topic() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let server = Server::start(Product::Postgres).unwrap();
    let create = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (7)";
    server.sql(create).unwrap();
    let heading = "Put Kafka clients in front of PostgreSQL or S3";
    let database = format!("{USER}:{PASSWORD}@127.0.0.1:{}/postgres", server.port());
    let script = manual::blocks("README.md", heading, "sh").unwrap()[0]
        .replace("user@localhost/db", &database)
        .replace("--db", &format!("-b {} --db", gateway.address()));
    shell(dir.path(), &script);
    let values = server.sql("SELECT convert_from(value, 'UTF8') FROM orders_log");
    assert_eq!(values.unwrap(), r#"{"id":7}"#);
}

#[test]
fn a_restored_backup_has_the_records_from_before_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    for (record, heading) in [("before\n", "Back up"), ("after\n", "Restore")] {
        gateway.command("produce orders --txn t", record).unwrap();
        assert!(gateway.stop().unwrap().success());
        let steps = manual::blocks("docs/operations.md", heading, "sh").unwrap();
        shell(dir.path(), &steps[0]);
        gateway.restart().unwrap();
    }
    gateway.command("produce orders --txn t", "new\n").unwrap();
    let read = gateway.command("consume orders -o beginning -e", "");
    assert_eq!(read.unwrap(), "before\nnew\n");
}

#[test]
fn the_metrics_page_lists_every_metric() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    gateway.command("produce orders --txn t", "a\n").unwrap();
    let metrics = blackbox::http::get(&gateway.admin_address(), "/metrics").unwrap();
    let types = metrics
        .body
        .lines()
        .filter_map(|l| l.strip_prefix("# TYPE "));
    let names: Vec<&str> = types.filter_map(|rest| rest.split(' ').next()).collect();
    assert!(names.len() > 20, "{names:?}");
    let page = page("docs/metrics.md");
    for name in names {
        assert!(page.contains(&format!("`{name}")), "{name} is missing");
    }
}

#[test]
fn the_mechanisms_page_names_tests_that_exist() {
    let page = page("docs/mechanisms.md");
    let cells = page.lines().filter_map(|row| row.strip_suffix("` |"));
    let tests: Vec<&str> = cells.filter_map(|row| row.rsplit(' ').next()).collect();
    assert_eq!(tests.len(), 9);
    for test in tests {
        let search = format!("grep -rq --include='*.rs' 'fn {test}(' coordinator tests");
        shell(&repository(), &search);
    }
}

#[test]
fn the_readme_and_the_changelog_stay_short() {
    assert!(page("README.md").split_whitespace().count() <= 1_100);
    assert!(page("CHANGELOG.md").lines().count() <= 80);
}
