//! The manual's examples that need no other client, and the limits on its pages.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::migration::expect;
use blackbox::process::{Process, free_port, repository};
use blackbox::wallclock::eventually;
use blackbox::{http, manual};

fn page(path: &str) -> String {
    manual::read(path).unwrap()
}

/// Runs a script in `dir` with `fencepost` on the path, and returns its output.
pub(crate) fn shell(dir: &Path, script: &str) -> String {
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

/// The topics of the README's other steps must not be among those of an ordinary source.
#[test]
fn the_readme_migrates_after_its_quick_start() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name| Gateway::start(&dir.path().join(name), &GatewayOptions::default()).unwrap();
    let (source, target) = (start("source"), start("target"));
    let steps = |heading| {
        let commands = manual::commands("README.md", heading).unwrap().into_iter();
        commands.filter_map(|it| Some(it.split_once("fencepost ")?.1.to_owned()))
    };
    for step in steps("Commit a transaction") {
        target.command(&step, "hello\n").unwrap();
    }
    for topic in ["orders", "greetings"] {
        source.command(&format!("produce {topic}"), "1\n").unwrap();
    }
    for step in steps("Test a migration") {
        let step = manual::addressed_to(&target, &step);
        expect(0, &step.replace("kafka:9092", &source.address()));
    }
    assert_eq!(
        target
            .command("consume orders -o beginning -e", "")
            .unwrap(),
        "1\n"
    );
}

#[test]
fn the_readmes_console_aborts_a_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    let spawn = |command: &str| {
        let mut program = Command::new(binary().unwrap());
        program
            .args(command.split(' ').skip(1))
            .stdin(Stdio::piped());
        Process::new(program.spawn().unwrap())
    };
    let address = gateway.address();
    let mut producer = spawn(&format!("fencepost produce orders --txn open -b {address}"));
    writeln!(producer.child().stdin.as_ref().unwrap(), "unfinished").unwrap();
    let port = free_port().unwrap();
    let admin = format!("127.0.0.1:{}", port.number());
    let commands = manual::commands("README.md", "Find and abort a stuck transaction").unwrap();
    let _console = spawn(
        &commands[0]
            .replace("kafka:9092", &address)
            .replace("127.0.0.1:9645", &admin),
    );
    eventually("the console to list the transaction", || {
        let stuck = http::get(&admin, "/api/v1/stuck?min_age_ms=0");
        stuck.is_ok_and(|it| it.body.contains(r#""transactionalId":"open""#))
    });
    let (path, body) = ("/api/v1/transactions/open/abort", r#"{"reason":"test"}"#);
    let abort = http::call(&admin, "POST", path, Some(body), &[]).unwrap();
    assert_eq!(abort.status, 200, "{}", abort.body);
    gateway.command("produce orders", "later\n").unwrap();
    assert_eq!(
        gateway
            .command("consume orders -o beginning -c 1", "")
            .unwrap(),
        "later\n"
    );
}

#[test]
fn a_restored_backup_has_the_records_from_before_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    // A link to itself is unreadable for root too.
    shell(
        dir.path(),
        "mkdir data/lost+found; cd data/lost+found; ln -s .topic-id.json .topic-id.json",
    );
    for (record, step) in [("before\n", 0), ("after\n", 1)] {
        gateway.command("produce orders --txn t", record).unwrap();
        assert!(gateway.stop().unwrap().success());
        let steps = manual::blocks("docs/backup.md", "A data directory", "sh").unwrap();
        shell(dir.path(), &steps[step]);
        gateway.restart().unwrap();
    }
    gateway.command("produce orders --txn t", "new\n").unwrap();
    let read = gateway.command("consume orders -o beginning -e", "");
    assert_eq!(read.unwrap(), "before\nnew\n");
    let listing = shell(dir.path(), "ls -l fencepost-backup.tar.gz");
    assert!(listing.starts_with("-rw-------"), "{listing}");
}

#[test]
fn the_metrics_page_lists_every_metric() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(&dir.path().join("data"), &GatewayOptions::default()).unwrap();
    gateway.command("produce orders --txn t", "a\n").unwrap();
    let metrics = http::get(&gateway.admin_address(), "/metrics").unwrap();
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
fn the_first_pages_stay_short() {
    assert!(page("CONTRIBUTING.md").split_whitespace().count() < 1_000);
    assert!(page("README.md").split_whitespace().count() < 700);
    assert!(page("CHANGELOG.md").split_whitespace().count() <= 1_200);
}

#[test]
fn every_page_is_in_a_table_of_contents() {
    for (dir, contents) in [("docs", "SUMMARY.md"), ("docs/decisions", "README.md")] {
        let listed = page(&format!("{dir}/{contents}"));
        for entry in fs::read_dir(repository().join(dir)).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            let is_page = path.extension().is_some_and(|it| it == "md") && name != contents;
            assert!(
                !is_page || listed.contains(&format!("]({name})")),
                "{dir}/{name}"
            );
        }
    }
}
