//! Compares `fencepost group` with Kafka's `kafka-consumer-groups`: on one broker both must report
//! the same state, and each must see the other's changes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use blackbox::flights::child::java;
use blackbox::gatewayproc::{Gateway, GatewayOptions, binary};
use blackbox::oracle::{KAFKA_VERSION, KafkaNode, OracleOptions};
use blackbox::process::cache_dir;
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, group, ops};
use blackbox::wallclock::now_ms;
use kafka_protocol::messages::JoinGroupResponse;
use serde_json::Value;
use tokio::runtime::Runtime;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
/// Records of every partition: half of them two hours old, half of them one.
const RECORDS: i64 = 10;
const HOUR_MS: i64 = 3_600_000;
/// Longer than the test takes, because the member sends no heartbeats.
const SESSION_MS: i32 = 1_500_000;

/// One row of a table: cells by heading.
type Row = BTreeMap<String, String>;

/// Runs both commands and a raw client against one broker.
struct Fixture {
    address: String,
    runtime: Runtime,
    now_ms: i64,
}

impl Fixture {
    fn new(address: String) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        Self {
            address,
            runtime,
            now_ms: now_ms(),
        }
    }

    fn raw<T>(&self, work: impl AsyncFnOnce(&mut RawClient) -> T) -> T {
        self.runtime.block_on(async {
            let mut client = RawClient::connect(&self.address).await.unwrap();
            work(&mut client).await
        })
    }

    /// The topic, the group `idle` with offsets 3 and 5, `spare` with 1, and `busy` with a member.
    fn fill(&self) -> JoinGroupResponse {
        let now = self.now_ms;
        self.raw(async |client| {
            ops::create_topic(client, TOPIC, PARTITIONS, &[])
                .await
                .unwrap();
            for partition in 0..PARTITIONS {
                for age in [2, 1] {
                    let spec = BatchSpec {
                        timestamp_ms: now - age * HOUR_MS,
                        records: (0..RECORDS / 2).map(|_| Record::value("x")).collect(),
                        ..BatchSpec::default()
                    };
                    let response = ops::produce(client, TOPIC, partition, spec.build()).await;
                    assert_eq!(response.unwrap().error_code, 0);
                }
            }
            for name in ["idle", "spare", "busy"] {
                group::await_coordinator(client, name).await.unwrap();
            }
            let simple = ("", -1);
            let commit = group::commit(client, "idle", simple, TOPIC, &[(0, 3), (1, 5)]);
            commit.await.unwrap();
            let commit = group::commit(client, "spare", simple, TOPIC, &[(0, 1)]);
            commit.await.unwrap();
            let joined = group::join(client, "busy", "", TOPIC, SESSION_MS)
                .await
                .unwrap();
            assert_eq!(joined.error_code, 0);
            let all = group::assignment(TOPIC, &[0, 1, 2]).unwrap();
            let mine = [(joined.member_id.clone(), all)];
            let synced = group::sync(client, "busy", &joined, &mine).await.unwrap();
            assert_eq!(synced.error_code, 0);
            let member = (joined.member_id.as_str(), joined.generation_id);
            let commit = group::commit(client, "busy", member, TOPIC, &[(0, 1), (1, 10)]);
            commit.await.unwrap();
            joined
        })
    }

    /// Fetches the committed offsets with the raw client, independently of both commands.
    fn committed(&self, name: &str) -> Vec<i64> {
        self.raw(async |client| {
            group::committed(client, name, TOPIC, PARTITIONS)
                .await
                .unwrap()
        })
    }

    /// Runs `kafka-consumer-groups`, and returns its output.
    fn java_output(&self, args: &[&str]) -> String {
        let mut command =
            java("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand").unwrap();
        command
            .args(["--bootstrap-server", &self.address])
            .args(args);
        with_archive(command, |command| run_command(command, args, true).0)
    }

    fn java(&self, args: &[&str]) -> Vec<Row> {
        table(&self.java_output(args))
    }

    fn ours_output(&self, args: &[&str], succeeds: bool) -> (String, String) {
        let mut command = Command::new(binary().unwrap());
        command.args(["group", "--bootstrap-server", &self.address]);
        command.args(["--timeout", "60000"]);
        run_command(command.args(args), args, succeeds)
    }

    /// Runs `fencepost group`, and returns its JSON rows.
    fn ours(&self, args: &[&str]) -> Vec<Value> {
        let (out, _) = self.ours_output(&[args, &["--format", "json"]].concat(), true);
        serde_json::from_str(&out).unwrap()
    }
}

/// Runs the tool with a class data sharing archive, which the first run saves in the cache, because
/// class loading dominates its run time. A JVM that cannot use the archive ignores it.
fn with_archive<T>(mut command: Command, run: impl FnOnce(&mut Command) -> T) -> T {
    let archive = cache_dir().join(format!("consumer-groups-{KAFKA_VERSION}.jsa"));
    let (option, made): (String, Option<PathBuf>) = if archive.is_file() {
        (format!("SharedArchiveFile={}", archive.display()), None)
    } else {
        let made = archive.with_extension(fastrand::u64(..).to_string());
        (
            format!("ArchiveClassesAtExit={}", made.display()),
            Some(made),
        )
    };
    command.env("JAVA_TOOL_OPTIONS", format!("-Xlog:disable -XX:{option}"));
    let out = run(&mut command);
    if let Some(made) = made.filter(|made| made.is_file()) {
        std::fs::rename(made, archive).unwrap();
    }
    out
}

fn run_command(command: &mut Command, args: &[&str], succeeds: bool) -> (String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = command.output().unwrap();
    let (out, err) = (
        String::from_utf8(stdout).unwrap(),
        String::from_utf8_lossy(&stderr).into_owned(),
    );
    assert_eq!(status.success(), succeeds, "{args:?}: {out}{err}");
    (out, err)
}

/// Parses every table in the text. A line that begins with GROUP or TOPIC is a header.
fn table(text: &str) -> Vec<Row> {
    let text = text.replace("COORDINATOR (ID)", "COORDINATOR ID");
    let mut headings: Vec<&str> = Vec::new();
    let mut rows = Vec::new();
    for line in text.lines() {
        let cells: Vec<&str> = line.split_whitespace().collect();
        if matches!(cells.first(), Some(&"GROUP" | &"TOPIC")) {
            headings = cells;
        } else if cells.len() == headings.len() && !cells.is_empty() {
            let row = headings.iter().zip(cells);
            rows.push(row.map(|(k, v)| ((*k).to_owned(), v.to_owned())).collect());
        }
    }
    rows
}

/// The named cells of every row, sorted.
fn cells(rows: &[Row], names: &[&str]) -> Vec<Vec<String>> {
    let of = |row: &Row| {
        let cell = |name: &&str| row.get(*name).cloned();
        let cells: Option<Vec<String>> = names.iter().map(cell).collect();
        cells.unwrap_or_else(|| panic!("{names:?} of {row:?}"))
    };
    sorted(rows.iter().map(of).collect())
}

/// The named fields of every object, sorted. As in Kafka's tables, `-` means null or empty.
fn fields(rows: &[Value], names: &[&str]) -> Vec<Vec<String>> {
    let word = |row: &Value, name: &str| match &row[name] {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let of = |row: &Value| names.iter().map(|name| word(row, name)).collect();
    sorted(rows.iter().map(of).collect())
}

fn sorted(mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    rows.sort();
    rows
}

/// Both commands list and describe the groups identically.
fn listings_agree(fixture: &Fixture, joined: &JoinGroupResponse) {
    let listed = fixture.java(&["--list", "--state"]);
    let ours = fixture.ours(&["list"]);
    assert_eq!(
        cells(&listed, &["GROUP", "STATE"]),
        fields(&ours, &["group", "state"])
    );
    assert_eq!(ours.len(), 3, "{ours:?}");
    let stable = fixture.java(&["--list", "--state", "Stable"]);
    assert_eq!(cells(&stable, &["GROUP"]), [["busy"]]);
    let ours = fixture.ours(&["list", "--state", "Stable"]);
    assert_eq!(fields(&ours, &["group"]), [["busy"]]);

    let described = fixture.java(&["--describe", "--all-groups"]);
    let ours = fixture.ours(&["describe", "--all-groups"]);
    let (names, keys) = (
        [
            "GROUP",
            "TOPIC",
            "PARTITION",
            "CURRENT-OFFSET",
            "LOG-END-OFFSET",
            "LAG",
            "CONSUMER-ID",
            "HOST",
            "CLIENT-ID",
        ],
        [
            "group",
            "topic",
            "partition",
            "currentOffset",
            "logEndOffset",
            "lag",
            "consumerId",
            "host",
            "clientId",
        ],
    );
    assert_eq!(cells(&described, &names), fields(&ours, &keys));
    // `busy` has three assigned partitions, `idle` two committed offsets, and `spare` one.
    assert_eq!(ours.len(), 6, "{ours:?}");

    members_agree(fixture, joined);
    let states = fixture.java(&["--describe", "--all-groups", "--state"]);
    let ours = fixture.ours(&["describe", "--all-groups", "--state"]);
    let names = [
        "GROUP",
        "COORDINATOR",
        "ASSIGNMENT-STRATEGY",
        "STATE",
        "#MEMBERS",
    ];
    let keys = [
        "group",
        "coordinator",
        "assignmentStrategy",
        "state",
        "members",
    ];
    assert_eq!(cells(&states, &names), fields(&ours, &keys));
    let members = fields(&ours, &["group", "members"]);
    assert_eq!(members, [["busy", "1"], ["idle", "0"], ["spare", "0"]]);
}

fn members_agree(fixture: &Fixture, joined: &JoinGroupResponse) {
    let theirs = fixture.java(&["--describe", "--group", "busy", "--members", "--verbose"]);
    let ours = fixture.ours(&["describe", "busy", "--members"]);
    let names = ["GROUP", "CONSUMER-ID", "HOST", "CLIENT-ID", "#PARTITIONS"];
    let keys = ["group", "consumerId", "host", "clientId", "partitions"];
    assert_eq!(cells(&theirs, &names), fields(&ours, &keys));
    assert_eq!(
        fields(&ours, &["consumerId"]),
        [[joined.member_id.as_str()]]
    );
    // Kafka's tool prints TOPIC:0,1,2, and `fencepost group` prints a map.
    let assigned = cells(&theirs, &["CURRENT-ASSIGNMENT"]);
    let map = ours[0]["assignment"].as_object().unwrap();
    let words: Vec<String> = map
        .iter()
        .map(|(topic, numbers)| {
            let numbers = numbers.as_array().unwrap().iter().map(Value::to_string);
            format!("{topic}:{}", numbers.collect::<Vec<_>>().join(","))
        })
        .collect();
    assert_eq!(assigned, [[words.join(";")]]);
}

/// Which command makes a change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tool {
    Java,
    Ours,
}

/// Both commands plan the same reset, and executing it with `executor` commits the planned offsets.
fn reset_agrees(
    fixture: &Fixture,
    scope: &[&str],
    strategy: &[&str],
    executor: Tool,
    planned: &[i64],
) {
    let rest = [scope, strategy].concat();
    let java_base = ["--reset-offsets", "--group", "idle"];
    let ours_base = ["reset-offsets", "idle"];
    let before = fixture.committed("idle");
    let names = ["TOPIC", "PARTITION", "NEW-OFFSET"];
    let keys = ["topic", "partition", "newOffset"];
    let theirs = cells(
        &fixture.java(&[&java_base[..], &rest, &["--dry-run"]].concat()),
        &names,
    );
    let ours = fixture.ours(&[&ours_base[..], &rest, &["--dry-run"]].concat());
    assert_eq!(theirs, fields(&ours, &keys), "{strategy:?}");
    assert!(ours.iter().all(|row| row["committed"] == false));
    assert_eq!(fixture.committed("idle"), before, "{strategy:?}: a dry run");
    let done = match executor {
        Tool::Java => cells(
            &fixture.java(&[&java_base[..], &rest, &["--execute"]].concat()),
            &names,
        ),
        Tool::Ours => {
            let rows = fixture.ours(&[&ours_base[..], &rest, &["--execute"]].concat());
            assert!(rows.iter().all(|row| row["committed"] == true));
            fields(&rows, &keys)
        }
    };
    assert_eq!(done, theirs, "{strategy:?}: planned and done");
    assert_eq!(fixture.committed("idle"), planned, "{strategy:?}");
}

fn resets_agree(fixture: &Fixture, dir: &Path) {
    let all = ["--topic", TOPIC];
    reset_agrees(fixture, &all, &["--to-latest"], Tool::Ours, &[10, 10, 10]);
    reset_agrees(fixture, &all, &["--to-earliest"], Tool::Java, &[0, 0, 0]);
    reset_agrees(fixture, &all, &["--to-offset", "7"], Tool::Ours, &[7, 7, 7]);
    let two = ["--topic", "orders:0,1"];
    reset_agrees(fixture, &two, &["--shift-by", "-2"], Tool::Java, &[5, 5, 7]);
    reset_agrees(
        fixture,
        &two,
        &["--shift-by", "9"],
        Tool::Ours,
        &[10, 10, 7],
    );
    // Between the two halves of the records.
    let minutes = |ago: i64| fixture.now_ms - ago * 60_000;
    let time = datetime(minutes(90));
    reset_agrees(
        fixture,
        &all,
        &["--to-datetime", &time],
        Tool::Java,
        &[5, 5, 5],
    );
    let all_topics = ["--all-topics"];
    let hours = ["--by-duration", "PT3H"];
    reset_agrees(fixture, &all_topics, &hours, Tool::Ours, &[0, 0, 0]);
    let file = dir.join("plan.csv");
    std::fs::write(&file, format!("{TOPIC},0,4\n{TOPIC},2,99\n")).unwrap();
    let from = ["--from-file", file.to_str().unwrap()];
    reset_agrees(fixture, &[], &from, Tool::Java, &[4, 0, 10]);
    reset_agrees(fixture, &all, &["--to-current"], Tool::Ours, &[4, 0, 10]);
}

/// Both commands plan the same reset of several groups in a dry run.
fn plans_agree(fixture: &Fixture, groups: &[&str], rest: &[&str]) -> Vec<Vec<String>> {
    let named = groups.iter().flat_map(|group| ["--group", group]);
    let named: Vec<&str> = named.collect();
    let theirs = fixture.java(&[&["--reset-offsets"], &named[..], rest, &["--dry-run"]].concat());
    let ours = fixture.ours(&[&["reset-offsets"], groups, rest].concat());
    let theirs = cells(&theirs, &["GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"]);
    let keys = ["group", "topic", "partition", "newOffset"];
    assert_eq!(theirs, fields(&ours, &keys), "{groups:?} {rest:?}");
    theirs
}

/// Compares plans for several groups, for committed partitions only, and exported to files.
fn plans_of_groups_agree(fixture: &Fixture, dir: &Path) {
    // `spare` has offsets for one partition, and `idle` for three.
    let both = ["idle", "spare"];
    let latest = plans_agree(fixture, &both, &["--all-topics", "--to-latest"]);
    assert_eq!(latest.len(), 4, "{latest:?}");
    plans_agree(fixture, &both, &["--topic", "orders:0", "--to-earliest"]);
    // Beyond the end of the log.
    fixture.raw(async |client| {
        let commit = group::commit(client, "spare", ("", -1), TOPIC, &[(0, 15)]);
        commit.await.unwrap();
    });
    let current = plans_agree(fixture, &["spare"], &["--topic", TOPIC, "--to-current"]);
    assert_eq!(current[0], ["spare", TOPIC, "0", "15"]);
    let names = ["PARTITION", "LEADER-EPOCH", "CURRENT-OFFSET", "LAG"];
    let keys = ["partition", "leaderEpoch", "currentOffset", "lag"];
    let theirs = cells(
        &fixture.java(&["--describe", "--group", "spare", "--offsets", "--verbose"]),
        &names,
    );
    let ours = fixture.ours(&["describe", "spare", "--offsets", "--verbose"]);
    assert_eq!(theirs, fields(&ours, &keys));
    assert_eq!(theirs[0].last().unwrap(), "-5");
    let (text, _) = fixture.ours_output(&["describe", "spare", "--verbose"], true);
    assert_eq!(cells(&table(&text), &names), theirs);

    let lines = |text: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut lines: Vec<String> = lines.map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let plan = ["--all-topics", "--to-current", "--export"];
    for groups in [&["idle"][..], &both] {
        let named: Vec<&str> = groups.iter().flat_map(|g| ["--group", g]).collect();
        let theirs = fixture.java_output(&[&["--reset-offsets"], &named[..], &plan].concat());
        let (ours, _) = fixture.ours_output(&[&["reset-offsets"], groups, &plan].concat(), true);
        assert_eq!(lines(&ours), lines(&theirs), "{groups:?}");
        let file = dir.join("exported.csv");
        std::fs::write(&file, theirs).unwrap();
        plans_agree(fixture, groups, &["--from-file", file.to_str().unwrap()]);
    }
    let (_, stderr) = fixture.ours_output(&["list", "--state", "Stabel"], false);
    assert!(stderr.contains("CompletingRebalance"), "{stderr}");
    // If the command fails for one of several groups, it still prints the others.
    let rest = ["--all-topics", "--to-earliest", "--format", "json"];
    let (out, stderr) = fixture.ours_output(
        &[&["reset-offsets", "busy", "idle"][..], &rest].concat(),
        false,
    );
    assert!(stderr.contains("group busy in state Stable"), "{stderr}");
    let moved: Vec<Value> = serde_json::from_str(&out).unwrap();
    assert_eq!(moved.len(), 3, "{out}");
    let (out, stderr) = fixture.ours_output(&["describe", "nobody", "idle"], false);
    assert!(stderr.contains("nobody does not exist"), "{stderr}");
    assert_eq!(table(&out).len(), 3, "{out}");
}

/// The form that both commands read, in UTC: `YYYY-MM-DDTHH:mm:SS.sss`.
fn datetime(ms: i64) -> String {
    let (day, of_day) = (ms.div_euclid(86_400_000), ms.rem_euclid(86_400_000));
    // Days since 0000-03-01, in eras of 400 years.
    let days = day + 719_468;
    let (era, of_era) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let shifted = (5 * of_year + 2) / 153;
    let day = of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 {
        shifted + 3
    } else {
        shifted - 9
    };
    let year = era * 400 + year + i64::from(month <= 2);
    let (h, m, s) = (of_day / HOUR_MS, of_day / 60_000 % 60, of_day / 1_000 % 60);
    format!(
        "{year:04}-{month:02}-{day:02}T{h:02}:{m:02}:{s:02}.{:03}",
        of_day % 1_000
    )
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn datetime_formats_utc_calendar_dates() {
    assert_eq!(datetime(0), "1970-01-01T00:00:00.000");
    assert_eq!(datetime(951_782_399_999), "2000-02-28T23:59:59.999");
    assert_eq!(datetime(951_782_400_000), "2000-02-29T00:00:00.000");
    assert_eq!(datetime(1_735_689_599_001), "2024-12-31T23:59:59.001");
}

/// Both commands delete offsets and groups, but not those of a group with a member.
fn deletions_agree(fixture: &Fixture) {
    let text = fixture.java_output(&["--delete-offsets", "--group", "idle", "--topic", "orders:1"]);
    let deleted = cells(&table(&text), &["TOPIC", "PARTITION", "STATUS"]);
    assert_eq!(deleted, [[TOPIC, "1", "Successful"]]);
    assert_eq!(fixture.committed("idle")[1], -1);
    let left = fields(&fixture.ours(&["describe", "idle"]), &["partition"]);
    assert_eq!(left, [["0"], ["2"]]);
    let deleted = fixture.ours(&["delete-offsets", "idle", "--topic", "orders:0,2"]);
    let keys = ["topic", "partition", "deleted"];
    let expected = [[TOPIC, "0", "true"], [TOPIC, "2", "true"]];
    assert_eq!(fields(&deleted, &keys), expected);
    assert_eq!(fixture.committed("idle"), [-1, -1, -1]);
    let subscribed = ["delete-offsets", "busy", "--topic", "orders:0"];
    let (out, stderr) = fixture.ours_output(&subscribed, false);
    assert!(stderr.contains("(86)") && out.contains("false"), "{out}");

    let text = fixture.java_output(&["--delete", "--group", "busy"]);
    assert!(text.contains("GroupNotEmptyException"), "{text}");
    let (_, stderr) = fixture.ours_output(&["delete", "busy"], false);
    assert!(stderr.contains("(68)"), "{stderr}");
    let (_, stderr) = fixture.ours_output(&["delete", "nobody"], false);
    assert!(stderr.contains("(69)"), "{stderr}");

    let text = fixture.java_output(&["--delete", "--group", "idle"]);
    assert!(text.contains("successful"), "{text}");
    assert_eq!(fixture.committed("idle"), [-1, -1, -1]);
    // A group that cannot be deleted does not prevent deleting the others.
    let many = ["delete", "busy", "spare", "nobody", "--format", "json"];
    let (out, stderr) = fixture.ours_output(&many, false);
    assert!(stderr.contains("(68)"), "{stderr}");
    let deleted: Vec<Value> = serde_json::from_str(&out).unwrap();
    let expected = [["busy", "false"], ["nobody", "false"], ["spare", "true"]];
    assert_eq!(fields(&deleted, &["group", "deleted"]), expected);
    let left = cells(&fixture.java(&["--list", "--state"]), &["GROUP"]);
    assert_eq!(left, [["busy"]]);
    assert_eq!(fields(&fixture.ours(&["list"]), &["group"]), [["busy"]]);
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kafka_consumer_groups_agrees_with_fencepost_group() {
    let dir = tempfile::tempdir().unwrap();
    let options = GatewayOptions {
        overrides: vec!["group.initial.rebalance.delay.ms=0".to_owned()],
        ..GatewayOptions::default()
    };
    let gateway = Gateway::start(&dir.path().join("data"), &options).unwrap();
    let fixture = Fixture::new(gateway.address());
    let joined = fixture.fill();
    listings_agree(&fixture, &joined);
    resets_agree(&fixture, dir.path());
    plans_of_groups_agree(&fixture, dir.path());
    deletions_agree(&fixture);
}

/// `fencepost group` relies on nothing that is specific to Fencepost.
#[test]
#[ignore = "stage clients: needs real clients"]
fn fencepost_group_works_against_apache_kafka() {
    let options = OracleOptions {
        heap_mib: 512,
        ..OracleOptions::default()
    };
    let node = KafkaNode::start(&options).unwrap();
    let fixture = Fixture::new(node.address());
    let joined = fixture.fill();
    listings_agree(&fixture, &joined);
    let all = ["--topic", TOPIC];
    reset_agrees(
        &fixture,
        &all,
        &["--to-offset", "7"],
        Tool::Ours,
        &[7, 7, 7],
    );
    let shift = ["--shift-by", "-2"];
    reset_agrees(&fixture, &["--all-topics"], &shift, Tool::Ours, &[5, 5, 5]);
    let dir = tempfile::tempdir().unwrap();
    plans_of_groups_agree(&fixture, dir.path());
    deletions_agree(&fixture);
}
