//! The tutorials, typed into one shell in an empty directory. In a `console` block, `$` starts a
//! command, and an indented line continues it. Other lines are its output, where `...` is any text.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::binary;
use blackbox::manual;
use blackbox::process::{Process, cache_dir, free_ports, repository, write_script};
use blackbox::servers::{PASSWORD, Product, Server, USER};
use blackbox::wallclock::poll_until;
use rustix::process::{Pid, Signal, kill_process_group};

/// Precedes the exit code of each command in the shell's output.
const EXIT: &str = "exit code: ";

/// Stands for `fencepost`, and passes the addresses that a reader gets by default.
const WRAPPER: &str = r#"#!/bin/sh
case "$*" in
    *" -b "*) ;;
    produce* | consume* | topic* | table*) set -- "$@" -b 127.0.0.1:9092 ;;
    serve* | open* | health*)
        export FENCEPOST_LISTENERS=PLAINTEXT://127.0.0.1:9092 FENCEPOST_ADMIN_LISTEN=127.0.0.1:9644
esac
exec "$BINARY" "$@"
"#;

struct Step {
    command: String,
    output: String,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in manual::fenced(page, "console").flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step {
                command: command.to_owned(),
                output: String::new(),
            }),
            (None, Some(step)) if line.starts_with("    ") => {
                write!(step.command, "\n{line}").unwrap();
            }
            (None, step) => writeln!(step.unwrap().output, "{line}").unwrap(),
        }
    }
    steps
}

/// Ignores the widths of columns.
fn is_match(expected: &str, printed: &str) -> bool {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (expected, printed) = (words(expected), words(printed));
    let mut parts = expected.split("...");
    let first = printed.strip_prefix(parts.next().unwrap());
    let rest = parts.fold(first, |rest, part| Some(rest?.split_once(part)?.1));
    rest.is_some_and(|rest| rest.is_empty() || expected.ends_with("..."))
}

/// Shows what the brokers logged, if the test fails.
fn print_logs(dir: &Path) {
    for path in fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()) {
        if path.extension().is_some_and(|it| it == "log") {
            let log = fs::read_to_string(&path).unwrap();
            println!("{}:\n{log}", path.display());
        }
    }
}

/// Returns the commands that failed.
fn follow(page: &str, dir: &Path) -> Vec<String> {
    let ports = free_ports(4).unwrap();
    let with_free_ports = |text: &str| {
        let defaults = [9092, 9093, 9644, 9645].iter().zip(&ports);
        defaults.fold(text.to_owned(), |text, (default, port)| {
            text.replace(&format!(":{default}"), &format!(":{}", port.number()))
        })
    };
    let steps = steps(&with_free_ports(page));
    let script = steps
        .iter()
        .map(|it| [&it.command, "\necho ", EXIT, "$?\n"].concat());
    let scratch = tempfile::tempdir().unwrap();
    let [wrapper, stdout] = ["fencepost", "stdout"].map(|name| scratch.path().join(name));
    write_script(&wrapper, &with_free_ports(WRAPPER)).unwrap();
    let python = cache_dir().join("clients/venv/bin");
    let path = format!(
        "{}:{}:{}",
        scratch.path().display(),
        python.display(),
        env!("PATH")
    );

    let mut bash = Command::new("bash");
    bash.args(["-c", &script.collect::<String>()])
        .current_dir(dir);
    bash.env_clear()
        .env("PATH", path)
        .env("BINARY", binary().unwrap());
    bash.stdin(Stdio::null())
        .stdout(fs::File::create(&stdout).unwrap());
    let mut shell = Process::new(bash.process_group(0).spawn().unwrap());
    let has_ended = || !shell.is_running().unwrap();
    poll_until(Duration::from_mins(5), Duration::from_millis(50), has_ended);
    kill_process_group(Pid::from_child(shell.child()), Signal::KILL).ok();
    print_logs(dir);

    let stdout = fs::read_to_string(stdout).unwrap();
    let (mut rest, mut failed) = (&*stdout, Vec::new());
    for Step { command, output } in steps {
        let (printed, after) = rest.split_once(EXIT).expect(&command);
        assert!(is_match(&output, printed), "{command} printed:\n{printed}");
        if !after.starts_with("0\n") {
            failed.push(command);
        }
        rest = after.split_once('\n').unwrap().1;
    }
    failed
}

fn page(name: &str) -> String {
    manual::read(&format!("docs/tutorial-{name}.md")).unwrap()
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn storage() {
    let (dir, server) = (
        tempfile::tempdir().unwrap(),
        Server::start(Product::Postgres).unwrap(),
    );
    let database = format!("{USER}:{PASSWORD}@127.0.0.1:{}/postgres", server.port());
    let page = page("storage").replace("user@localhost/db", &database);
    assert_eq!(follow(&page, dir.path()), ["kill -9 $!; wait $!"]);
    let files = fs::read_dir(&dir)
        .unwrap()
        .map(|it| it.unwrap().file_name());
    assert_eq!(files.collect::<Vec<_>>(), ["broker.log"]);
}

#[test]
#[ignore = "stage exactly-once: needs curl and jq"]
fn transactions() {
    let dir = tempfile::tempdir().unwrap();
    // On a slow disk, the response can arrive before the marker is written.
    let page = page("transactions").replace(".outcome", ".outcome | sed s/deciding/aborted/");
    assert_eq!(follow(&page, dir.path()), [""; 0]);
}

#[test]
#[ignore = "stage exactly-once: needs confluent-kafka"]
fn migration() {
    let dir = tempfile::tempdir().unwrap();
    let example = repository().join("examples/uppercase.py");
    fs::copy(example, dir.path().join("uppercase.py")).unwrap();
    let failed = follow(&page("migration"), dir.path());
    let is_the_mistake = |it: &String| it.ends_with("offsets-outside-transaction");
    assert!(
        matches!(&failed[..], [only] if is_the_mistake(only)),
        "{failed:?}"
    );
}

#[test]
#[ignore = "stage exactly-once: needs curl and jq"]
fn open() {
    let dir = tempfile::tempdir().unwrap();
    let archive = repository().join("tests/fixtures/kafka-logs/kafka-4.4.tar.gz");
    fs::copy(archive, dir.path().join("kafka-4.4.tar.gz")).unwrap();
    assert_eq!(follow(&page("open"), dir.path()), [""; 0]);
}

#[test]
fn only_an_ellipsis_matches_other_text() {
    assert!(is_match("a  b\n...\nc ...\n", "a b\nx\nc d\n"));
    assert!(!is_match("", "a\n"));
    assert!(!is_match("a\n", "a\nb\n"));
    assert!(!is_match("...\nb\n", "b\nc\n"));
}
