//! Tests of the `fencepost` binary as a child process, and of the embedded broker.

#![allow(clippy::unwrap_used, reason = "all of it is a test")]

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::time::Duration;

use blackbox::wallclock::retry;
use gateway::Gateway;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// ApiVersions v0 with correlation id 7 and no client id.
const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x07\xff\xff";

async fn check_api_versions(address: &str) {
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(API_VERSIONS).await.unwrap();
    read_api_versions(&mut client).await;
}

async fn read_api_versions(client: &mut TcpStream) {
    let len = client.read_u32().await.unwrap();
    let mut response = vec![0; usize::try_from(len).unwrap()];
    client.read_exact(&mut response).await.unwrap();
    // Correlation id, no error, and the number of keys.
    let keys = u8::try_from(gateway::api::api_table().len()).unwrap();
    assert_eq!(response[..10], [0, 0, 0, 7, 0, 0, 0, 0, 0, keys]);
}

/// The status and the body of a GET.
async fn get(address: &str, path: &str) -> (u16, String) {
    let request = ureq::get(format!("http://{address}{path}")).config();
    let request = request.http_status_as_error(false).proxy(None).build();
    let call = move || {
        let mut response = request.call().unwrap();
        let body = response.body_mut().read_to_string().unwrap();
        (response.status().as_u16(), body)
    };
    tokio::task::spawn_blocking(call).await.unwrap()
}

/// Whether this process runs only the calling test. If not, it runs the test in such a process.
/// A child that another test is spawning keeps all of this process's sockets open until its exec.
fn is_alone() -> bool {
    const ALONE: &str = "FENCEPOST_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(ALONE, "1")
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
    false
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "binds 127.0.0.77")]
async fn embedded_broker_serves_and_shuts_down() {
    if !is_alone() {
        return;
    }
    // A separate loopback address keeps other tests from reusing the ports after shutdown.
    let builder = Gateway::builder()
        .ephemeral()
        .set("listeners", "PLAINTEXT://127.0.0.77:0")
        .set("admin.listen", "127.0.0.77:0");
    let gateway = builder.start().await.unwrap();
    let addresses = gateway.addresses().clone();
    assert_eq!(addresses.listeners["PLAINTEXT"], addresses.kafka);
    check_api_versions(&addresses.kafka).await;
    let (status, ready) = get(&addresses.admin, "/readyz?verbose").await;
    assert_eq!(status, 200, "{ready}");
    assert!(ready.ends_with("ready\n"), "{ready}");
    let (_, metrics) = get(&addresses.admin, "/metrics").await;
    assert!(
        metrics.contains("fencepost_requests_total{api=\"ApiVersions\"} 1"),
        "{metrics}"
    );
    assert!(metrics.contains("flush_policy=\"memory\""), "{metrics}");
    assert!(gateway.shutdown().await);
    assert!(TcpStream::connect(&addresses.kafka).await.is_err());
    assert!(TcpStream::connect(&addresses.admin).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn used_port_and_non_loopback_admin_address_are_rejected() {
    let first = Gateway::builder().ephemeral().start().await.unwrap();
    let taken = format!("PLAINTEXT://{}", first.addresses().kafka);
    let second = Gateway::builder().ephemeral().set("listeners", &taken);
    let error = second.start().await.unwrap_err().to_string();
    assert!(error.contains(&first.addresses().kafka), "{error}");
    let open = Gateway::builder()
        .ephemeral()
        .set("admin.listen", "0.0.0.0:0");
    let error = open.start().await.unwrap_err().to_string();
    assert!(error.contains("no authentication"), "{error}");
    assert!(first.shutdown().await);
}

struct Process {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn fencepost(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_fencepost"));
    command.args(arguments).stdin(Stdio::null());
    for (name, _) in std::env::vars() {
        if name.starts_with("KAFKA_") || name.starts_with("FENCEPOST_") || name == "RUST_LOG" {
            command.env_remove(name);
        }
    }
    command
}

#[test]
fn bash_loads_the_completion_script() {
    let script = r#"
        source <("$0" completions bash)
        complete -p fencepost >/dev/null || exit 1
        COMP_WORDS=(fencepost group reset) COMP_CWORD=2
        _fencepost fencepost reset group
        echo "${COMPREPLY[@]}"
    "#;
    let output = Command::new("bash")
        .args(["-c", script, env!("CARGO_BIN_EXE_fencepost")])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(output.stdout, b"reset-offsets\n", "{output:?}");
}

#[test]
fn completions_ignore_a_closed_pipe() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = fencepost(&["completions", shell]);
        let output = command.stdout(writer).output().unwrap();
        assert!(output.status.success(), "{shell}: {output:?}");
        assert!(output.stderr.is_empty(), "{shell}: {output:?}");
    }
}

#[test]
fn completions_reject_an_unknown_shell() {
    let output = fencepost(&["completions", "csh"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(output.stdout.is_empty());
    assert!(String::from_utf8_lossy(&output.stderr).contains("bash"));
}

/// Starts a broker on free ports; its addresses are the one line of its standard output.
fn start(data: &Path) -> (Process, gateway_addresses::Addresses) {
    let mut command = fencepost(&["--data-dir", data.to_str().unwrap(), "--print-addresses"]);
    command.args(["--admin-listen", "127.0.0.1:0", "--log-format", "json"]);
    command.args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    let addresses = gateway_addresses::parse(&line);
    (Process { child, stdout }, addresses)
}

mod gateway_addresses {
    pub(crate) struct Addresses {
        pub(crate) kafka: String,
        pub(crate) admin: String,
    }

    pub(crate) fn parse(line: &str) -> Addresses {
        let value: serde_json::Value = serde_json::from_str(line).unwrap();
        let text = |key: &str| value[key].as_str().unwrap().to_owned();
        assert_eq!(value["listeners"]["PLAINTEXT"], value["kafka"]);
        Addresses {
            kafka: text("kafka"),
            admin: text("admin"),
        }
    }
}

fn signal(process: &Process, name: &str) {
    let pid = process.child.id().to_string();
    let killed = Command::new("sh")
        .args(["-c", &format!("kill -s {name} {pid}")])
        .status()
        .unwrap();
    assert!(killed.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_and_sigint_shut_down_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["TERM", "INT"] {
        let (mut process, addresses) = start(dir.path());
        check_api_versions(&addresses.kafka).await;
        assert!(get(&addresses.admin, "/livez").await.1.ends_with("ok"));
        signal(&process, name);
        assert_eq!(process.child.wait().unwrap().code(), Some(0));
        let mut rest = String::new();
        process.stdout.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "", "one line and no more");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_and_sigusr1_do_not_stop_the_broker() {
    let dir = tempfile::tempdir().unwrap();
    let (mut process, addresses, mut log) = start_logged(dir.path(), &[]);
    signal(&process, "HUP");
    log.until("reloading is not supported");
    signal(&process, "USR1");
    let state = log.until("\"message\":\"state\"");
    assert!(state.contains("\"partitions\":0"), "{state}");
    check_api_versions(&addresses.kafka).await;
    signal(&process, "TERM");
    assert_eq!(process.child.wait().unwrap().code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn logfmt_log_format_is_supported() {
    let dir = tempfile::tempdir().unwrap();
    let (mut process, addresses, mut log) = start_logged_as("logfmt", dir.path(), &[]);
    let ready = log.until(" msg=ready ");
    assert!(ready.starts_with("ts=2"), "{ready}");
    assert!(ready.contains(" level=info target="), "{ready}");
    let kafka = format!(" kafka={} ", addresses.kafka);
    assert!(ready.contains(&kafka), "{ready}");
    signal(&process, "HUP");
    let quoted = log.until("reloading is not supported");
    assert!(quoted.contains(" msg=\""), "{quoted}");
    signal(&process, "TERM");
    assert_eq!(process.child.wait().unwrap().code(), Some(0));
}

#[test]
fn second_start_on_the_same_data_dir_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (_first, _) = start(dir.path());
    let mut command = fencepost(&["--data-dir", dir.path().to_str().unwrap()]);
    command.args(["--admin-listen", "127.0.0.1:0", "--log-format", "json"]);
    let second = command
        .args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"])
        .output();
    let second = second.unwrap();
    assert_eq!(second.status.code(), Some(1));
    let log = String::from_utf8(second.stderr).unwrap();
    assert!(log.contains("broker 0 is already running on host"), "{log}");
    // Internal file names mean nothing to the operator.
    assert!(!log.contains("kaas-"), "{log}");
}

#[test]
fn invalid_arguments_exit_with_2_and_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.properties");
    std::fs::copy(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/wrong.properties"),
        &file,
    )
    .unwrap();
    let file = file.to_str().unwrap();
    for (arguments, expected) in [
        (vec!["--no-such-flag"], "--no-such-flag"),
        (
            vec!["--broker-id", "x"],
            "node.id = \"x\" (flag --broker-id): must be",
        ),
        (
            vec!["--broker-id", "-1"],
            "must be an integer from 0 to 8190",
        ),
        (
            vec!["--override", "num.partitions"],
            "must be in the form key=value",
        ),
        (vec![file], "line 3): must be an integer from 1 to 10000"),
        (vec!["no-such-file"], "no-such-file"),
        (vec!["--log", "a=b=c"], "logging.filter"),
        (vec!["--log", "wran"], "logging.filter"),
        (vec!["--admin-listen", "0.0.0.0:9644"], "no authentication"),
    ] {
        let output = fencepost(&arguments).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {text}");
        assert!(text.contains(expected), "{arguments:?}: {text}");
        assert!(output.stdout.is_empty());
    }
}

/// Starts a broker whose log the test can read.
fn start_logged(data: &Path, extra_args: &[&str]) -> (Process, gateway_addresses::Addresses, Log) {
    start_logged_as("json", data, extra_args)
}

fn start_logged_as(
    format: &str,
    data: &Path,
    extra_args: &[&str],
) -> (Process, gateway_addresses::Addresses, Log) {
    let mut command = fencepost(&["--data-dir", data.to_str().unwrap(), "--print-addresses"]);
    command.args(["--admin-listen", "127.0.0.1:0", "--log-format", format]);
    command.args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"]);
    command
        .args(extra_args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let log = Log(BufReader::new(child.stderr.take().unwrap()));
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    let addresses = gateway_addresses::parse(&line);
    (Process { child, stdout }, addresses, log)
}

struct Log(BufReader<ChildStderr>);

impl Log {
    /// Reads until a line has `text`.
    fn until(&mut self, text: &str) -> String {
        let mut line = String::new();
        while !line.contains(text) {
            line.clear();
            assert_ne!(self.0.read_line(&mut line).unwrap(), 0, "no {text:?}");
        }
        line
    }
}

/// DescribeGroups v0 for unknown groups. The 9 MB response exceeds the socket buffers.
fn describe_many_groups() -> Vec<u8> {
    const GROUPS: u32 = 65_536;
    let mut frame = b"\0\0\0\0\0\x0f\0\0\0\0\0\x08\xff\xff".to_vec();
    frame.extend_from_slice(&GROUPS.to_be_bytes());
    for number in 0..GROUPS {
        frame.extend_from_slice(&120_i16.to_be_bytes());
        frame.extend_from_slice(format!("{number:0120}").as_bytes());
    }
    let len = u32::try_from(frame.len() - 4).unwrap();
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}

#[tokio::test(flavor = "multi_thread")]
async fn second_signal_during_drain_exits_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let slow = ["--override", "shutdown.drain.ms=600000"];
    let (mut process, addresses, mut log) = start_logged(dir.path(), &slow);
    // The client never reads the response, so the drain waits for it.
    let client = tokio::net::TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(4096).unwrap();
    let mut client = client
        .connect(addresses.kafka.parse().unwrap())
        .await
        .unwrap();
    client.write_all(&describe_many_groups()).await.unwrap();
    let in_flight = "fencepost_requests_inflight{api=\"DescribeGroups\"} 1\n";
    while !get(&addresses.admin, "/metrics")
        .await
        .1
        .contains(in_flight)
    {
        tokio::task::yield_now().await;
    }
    signal(&process, "TERM");
    log.until("signal again to exit immediately");
    assert!(process.child.try_wait().unwrap().is_none());
    signal(&process, "TERM");
    assert_eq!(process.child.wait().unwrap().code(), Some(1));
    log.until("exiting without completing the shutdown");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_admin_client_does_not_block_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let (mut process, addresses) = start(dir.path());
    let client = tokio::net::TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(4096).unwrap();
    let client = client.connect(addresses.admin.parse().unwrap());
    let mut client = client.await.unwrap();
    // Send until unread responses fill the socket buffers and the server stops reading.
    let requests = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(100);
    let second = Duration::from_secs(1);
    while let Ok(sent) = tokio::time::timeout(second, client.write_all(&requests)).await {
        sent.unwrap();
    }
    signal(&process, "TERM");
    // Wait 40 s, which is less than the one-minute timeout for an unread response.
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..2000 {
        pace.tick().await;
        if let Some(status) = process.child.try_wait().unwrap() {
            assert_eq!(status.code(), Some(0));
            return;
        }
    }
    panic!("it waits for a client");
}

#[tokio::test(flavor = "multi_thread")]
async fn fenced_process_logs_one_error_and_exits_with_1() {
    let dir = tempfile::tempdir().unwrap();
    let (mut first, addresses, mut log) = start_logged(dir.path(), &[]);
    check_api_versions(&addresses.kafka).await;
    // A slot takeover still in progress would detect the second process on its own.
    await_coordinators(&addresses.admin).await;
    // Hide the first process from the second, as if it ran on another host and lost its heartbeat.
    let registration = dir.path().join("__cluster/brokers/kaas-0.json");
    std::fs::remove_file(registration).unwrap();
    let index = tempfile::tempdir().unwrap();
    let index = index.path().to_str().unwrap();
    let (_second, addresses, _log) = start_logged(dir.path(), &["--index-dir", index]);
    check_api_versions(&addresses.kafka).await;
    assert_eq!(first.child.wait().unwrap().code(), Some(1));
    let mut rest = String::new();
    log.0.read_to_string(&mut rest).unwrap();
    let expected = "another process with this broker ID has taken over; shutting down";
    let errors: Vec<_> = rest.lines().filter(|line| line.contains("ERROR")).collect();
    assert_eq!(errors.len(), 1, "{rest}");
    assert!(errors[0].contains(expected), "{rest}");
}

/// Waits until the broker has loaded all of its coordinator slots.
async fn await_coordinators(admin: &str) {
    let read = async || get(admin, "/readyz?verbose").await.1;
    retry(read, |body| body.contains("\n[+]coordinators ")).await;
}

/// Starts a broker on `data`, expects startup to fail, and returns the logged error.
fn startup_error(data: &Path, extra_args: &[&str]) -> String {
    let mut command = fencepost(&["--data-dir", data.to_str().unwrap()]);
    command.args(["--admin-listen", "127.0.0.1:0", "--log-format", "json"]);
    command.args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"]);
    command
        .args(extra_args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut log = Log(BufReader::new(child.stderr.take().unwrap()));
    let stdout = BufReader::new(child.stdout.take().unwrap());
    let mut process = Process { child, stdout };
    // The broker logs either "ready" or the startup failure.
    let line = log.until("\"message\":\"");
    let mut line: serde_json::Value = serde_json::from_str(&line).unwrap();
    while line["message"] != "failed to start the broker" {
        assert_ne!(
            line["message"],
            "ready",
            "{} {extra_args:?}",
            data.display()
        );
        line = serde_json::from_str(&log.until("\"message\":\"")).unwrap();
    }
    assert_eq!(process.child.wait().unwrap().code(), Some(1));
    line["error"].as_str().unwrap().to_owned()
}

#[test]
#[allow(
    clippy::disallowed_methods,
    reason = "files are damaged behind the broker's back"
)]
fn startup_errors_name_the_file_and_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "x").unwrap();
    let within = file.join("data");
    let intact = dir.path().join("whole");
    let (mut process, _) = start(&intact);
    signal(&process, "TERM");
    process.child.wait().unwrap();
    let broken = |path: &str, content: &[u8]| {
        let copy = dir.path().join(path.replace('/', "-"));
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&intact)
            .arg(&copy)
            .status();
        assert!(copied.unwrap().success());
        std::fs::write(copy.join(path), content).unwrap();
        copy
    };
    let index = file.to_str().unwrap();
    let mut cases = vec![
        (
            startup_error(&file, &[]),
            "file: failed to use as a directory",
        ),
        (
            startup_error(&within, &[]),
            "file/data: failed to use as a directory",
        ),
        (
            startup_error(&intact, &["--index-dir", index]),
            "file/cluster-id",
        ),
    ];
    for path in ["__cluster/cluster.json", "__cluster/assignment.json"] {
        cases.push((startup_error(&broken(path, b"no json"), &[]), path));
    }
    for (error, path) in cases {
        assert!(error.contains(path), "{path} is not in {error:?}");
        for garbled in [": :", "\": ", "offline: store offline"] {
            assert!(!error.contains(garbled), "{error:?}");
        }
        assert!(error.contains(dir.path().to_str().unwrap()), "{error:?}");
    }
}

/// The keys of a JSON object in order, including duplicates.
struct Keys(Vec<String>);

impl<'de> serde::Deserialize<'de> for Keys {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Keys;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<Keys, A::Error> {
                let mut keys = Vec::new();
                while let Some((key, _)) = map.next_entry::<_, serde::de::IgnoredAny>()? {
                    keys.push(key);
                }
                Ok(Keys(keys))
            }
        }
        deserializer.deserialize_map(Visitor)
    }
}

#[test]
fn json_ready_line_has_unique_keys_and_the_banner_fields() {
    let dir = tempfile::tempdir().unwrap();
    let (_process, addresses, mut log) = start_logged(dir.path(), &[]);
    let line = log.until("\"ready\"");
    let Keys(keys) = serde_json::from_str(&line).unwrap();
    let mut once = keys.clone();
    once.sort();
    once.dedup();
    assert_eq!(once.len(), keys.len(), "{keys:?}");
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    for (key, expected) in [
        ("message", "ready"),
        ("version", env!("CARGO_PKG_VERSION")),
        ("store", "sled"),
        ("durability", "fsync"),
        ("volume", dir.path().to_str().unwrap()),
        ("kafka", &addresses.kafka),
        ("admin", &addresses.admin),
        ("listeners", &format!("PLAINTEXT://{}", addresses.kafka)),
    ] {
        assert_eq!(line[key], expected, "{key}");
    }
    assert_eq!(line["broker"], 0);
}

#[test]
fn pretty_log_warns_once_per_ignored_key_and_ends_with_the_banner() {
    let dir = tempfile::tempdir().unwrap();
    let extra_args = [
        "--override",
        "no.such.key=1",
        "--override",
        "default.replication.factor=3",
    ];
    let (_process, addresses, mut log) = start_logged_as("pretty", dir.path(), &extra_args);
    let mut lines = Vec::new();
    while !lines
        .last()
        .is_some_and(|line: &String| line.contains("kcat"))
    {
        lines.push(log.until("\n"));
    }
    for (key, why) in [
        ("no.such.key", "is not a known key"),
        ("default.replication.factor", "one replica per live broker"),
    ] {
        let warnings = lines.iter().filter(|line| line.contains(key));
        let warnings: Vec<_> = warnings.collect();
        assert_eq!(warnings.len(), 1, "{lines:?}");
        assert!(
            warnings[0].contains("WARN") && warnings[0].contains(why),
            "{warnings:?}"
        );
    }
    let banner = lines
        .iter()
        .position(|line| line.starts_with("fencepost "))
        .unwrap();
    let (data, kafka, admin) = (dir.path().display(), &addresses.kafka, &addresses.admin);
    let expected = format!(
        "fencepost {}, broker 0\n  \
         store       sled: in {data}\n  \
         durability  records are synced to disk before they are acknowledged \
         (flush.policy=fsync)\n  \
         PLAINTEXT   advertised as {kafka}\n  \
         console     http://{admin}/\n  \
         admin       http://{admin}/readyz?verbose  http://{admin}/metrics\n\n  \
         echo hello | kcat -P -b {kafka} -t greetings -X enable.idempotence=true\n",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(lines[banner..].concat(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_closed_for_invalid_input_is_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    let (process, addresses, mut log) = start_logged(dir.path(), &[]);
    // A negative length, an oversized length, and an unknown API key.
    for wrong in [
        &b"\xff\xff\xff\xff"[..],
        &b"\x7f\xff\xff\xff"[..],
        &b"\0\0\0\x0a\x7f\0\0\0\0\0\0\x07\xff\xff"[..],
    ] {
        let mut client = TcpStream::connect(&addresses.kafka).await.unwrap();
        client.write_all(wrong).await.unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        assert!(response.is_empty());
        let peer = client.local_addr().unwrap().to_string();
        let line = log.until("connection closed");
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert!(line["peer"].as_str().unwrap().contains(&peer), "{line}");
        let why = line["reason"].as_str().or(line["error"].as_str());
        assert!(why.is_some_and(|why| !why.is_empty()), "{line}");
    }
    signal(&process, "TERM");
    let mut rest = String::new();
    log.0.read_to_string(&mut rest).unwrap();
    assert!(!rest.contains("connection closed"), "{rest}");
}
