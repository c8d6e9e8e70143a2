//! Hosts with little address space, without `/proc`, or with containers.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use blackbox::gatewayproc::binary;
use blackbox::process::Process;
use blackbox::wallclock::{eventually, pause};

use super::{await_address, fencepost, run, spawn};

const SERVE: &str = "serve --admin-listen 127.0.0.1:0 --print-addresses --log error \
    --override listeners=PLAINTEXT://127.0.0.1:0";

/// Runs `fencepost` in `dir`, after the shell command `setup`. `shell` ends with `sh`.
fn after(shell: &[&str], setup: &str, dir: &Path, arguments: &str) -> Command {
    let mut command = Command::new(shell[0]);
    let script = format!("{setup} && exec \"$0\" {arguments}");
    command.args(&shell[1..]).args(["-c", &script]);
    command.arg(binary().unwrap()).current_dir(dir);
    command
}

#[test]
fn a_process_that_cannot_start_a_thread_exits_and_says_why() {
    let dir = tempfile::tempdir().unwrap();
    // With stacks of 256 MiB, the limit is reached after a few threads on every machine.
    let setup = "ulimit -v 2000000 && export RUST_MIN_STACK=268435456 TOKIO_WORKER_THREADS=1";
    let log = dir.path().join("log");
    let mut command = after(&["sh"], setup, dir.path(), SERVE);
    command.stderr(std::fs::File::create(&log).unwrap());
    let mut broker = Process::new(command.stdout(Stdio::null()).spawn().unwrap());
    eventually("the broker exits", || !broker.is_running().unwrap());
    let log = std::fs::read_to_string(log).unwrap();
    assert_eq!(broker.child().wait().unwrap().code(), Some(1), "{log}");
    assert!(log.contains("ulimit -v"), "{log}");
}

#[test]
fn store_commands_see_a_running_broker_without_proc() {
    let dir = tempfile::tempdir().unwrap();
    let without_proc = |arguments| {
        let shell = ["unshare", "--map-root-user", "--mount", "sh"];
        after(&shell, "mount -t tmpfs none /proc", dir.path(), arguments)
    };
    let probe = without_proc("--version").output();
    if !probe.is_ok_and(|it| it.status.success()) {
        return blackbox::skip("hiding /proc needs a user namespace");
    }
    let mut broker = spawn(without_proc(SERVE));
    let address = await_address(&mut broker);
    let produce = fencepost(&format!("produce t -b {address} --timeout 60000"));
    run(produce, b"a\n").assert(0, "");
    run(without_proc("store export t"), b"").assert(1, "is using this store");
    broker.kill().unwrap();
    run(without_proc("store export t"), b"").assert(0, "");
}

#[test]
fn store_commands_see_a_slow_heartbeat_from_another_container() {
    let dir = tempfile::tempdir().unwrap();
    let shell = "unshare --map-root-user --pid --kill-child --mount-proc sh";
    let shell: Vec<&str> = shell.split(' ').collect();
    let probe = after(&shell, "true", dir.path(), "--version").output();
    if !probe.is_ok_and(|it| it.status.success()) {
        return blackbox::skip("a PID namespace needs a user namespace");
    }
    let serve = format!("{SERVE} --override broker.heartbeat.interval.ms=4000");
    let mut broker = spawn(after(&shell, "true", dir.path(), &serve));
    await_address(&mut broker);
    // The writes of the startup must not count as a heartbeat.
    pause(Duration::from_millis(500));
    let export = after(&["sh"], "true", dir.path(), "store export t");
    run(export, b"").assert(1, "a running broker is writing");
}
