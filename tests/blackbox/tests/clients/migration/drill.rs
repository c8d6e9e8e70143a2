use std::collections::BTreeSet;
use std::path::Path;

use blackbox::migration::{command, expect, expect_text};
use blackbox::process::{cache_dir, repository};
use tempfile::NamedTempFile;

fn drill(flags: &str, mistake: &str) -> String {
    drill_script(&repository().join("examples/uppercase.py"), flags, mistake)
}

/// A copy of the example in which `from` is replaced with `to`.
fn changed_example(from: &str, to: &str) -> NamedTempFile {
    let example = std::fs::read_to_string(repository().join("examples/uppercase.py")).unwrap();
    assert!(example.contains(from), "{from}");
    file(example.replace(from, to))
}

fn file(content: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    file
}

fn drill_script(script: &Path, flags: &str, mistake: &str) -> String {
    let python = cache_dir().join("clients/venv/bin/python");
    let quiet = if flags.contains("--quiet-time") {
        ""
    } else {
        "--quiet-time 300ms"
    };
    format!(
        "drill {quiet} {flags} -- {} {} {mistake}",
        python.display(),
        script.display()
    )
}

/// Checks the output of a drill that fails, and removes the logs that it keeps.
fn fails(code: i32, arguments: &str, parts: &[&str]) -> String {
    let text = expect(code, arguments);
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let kept = text.split("Logs are in ").skip(1);
    let kept: BTreeSet<_> = kept.filter_map(|it| it.split_whitespace().next()).collect();
    assert!(!kept.is_empty(), "{text}");
    for dir in kept {
        std::fs::remove_dir_all(dir.trim_end_matches('.')).unwrap();
    }
    text
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn the_example_passes_the_presets_for_one_instance() {
    let presets = "lost-produce-response lost-commit-response coordinator-move fence timeout \
                   broker-kill kill-at-commit kill-at-offset-commit aborted-input";
    let flags = format!("--preset {}", presets.replace(' ', " --preset "));
    let parts = ["the same 1000 records", "Result: passed (passed: 10)"];
    expect_text(0, &drill(&flags, ""), &parts);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn the_example_passes_every_preset() {
    expect_text(0, &drill("", ""), &["Result: passed (passed: 32)"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_consumer_that_reads_aborted_records_fails_in_every_mode() {
    for (flags, found) in [
        ("--at-least-once", "duplicated, such as"),
        (
            "--compare last-per-key --quiet-time 2s",
            "unexpected, such as",
        ),
    ] {
        let arguments = drill(
            &format!("--preset aborted-input {flags}"),
            "read-uncommitted",
        );
        fails(1, &arguments, &[found, "isolation.level=read_committed"]);
    }
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_zombie_that_commits_without_its_generation_is_caught() {
    let arguments = drill("--preset zombie", "no-generation");
    fails(1, &arguments, &["duplicated, such as"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn records_that_are_kept_across_a_rebalance_are_caught() {
    let input = file("a\nb");
    let flags = format!(
        "--preset rebalance --input input={}",
        input.path().display()
    );
    let arguments = drill(&flags, "keep-revoked-records");
    fails(1, &arguments, &["duplicated, such as"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn instances_that_share_their_ids_replace_each_other() {
    let script = changed_example("DRILL_INSTANCE", "UNSET_VARIABLE");
    let arguments = drill_script(
        script.path(),
        "--preset rebalance --preset scale --preset zombie",
        "",
    );
    expect_text(0, &arguments, &["Result: passed (passed: 4)"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_drill_whose_presets_are_all_skipped_is_inconclusive() {
    let alone = "assert sys.argv.pop() == '0', 'the port is in use'\nMISTAKES = (";
    let script = changed_example("MISTAKES = (", alone);
    let flags = "--preset rebalance --preset zombie";
    let parts = [
        "the port is in use",
        "(inconclusive: 1, skipped: 2, passed: 1)",
    ];
    expect_text(4, &drill_script(script.path(), flags, "{instance}"), &parts);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn the_hang_of_librdkafka_is_reported_with_its_remedy() {
    // The library's own hang is a race, so this application always hangs at a lost connection.
    let hang = r#""error_cb": lambda _: time.sleep(600)"#;
    let script = changed_example(r#""metadata.recovery.strategy": "none""#, hang);
    let flags = "--preset broker-kill --stuck-after 10s";
    let parts = ["librdkafka 2.16", "metadata.recovery.strategy=none"];
    fails(1, &drill_script(script.path(), flags, ""), &parts);
}

#[test]
fn an_input_file_that_would_be_misread_is_rejected() {
    for (content, flags, why) in [
        (&b"a;1\nb;2\n"[..], "-K |", "contains the key delimiter '|'"),
        (b"a\0|\x001\0\n\0", "", "save it as UTF-8"),
    ] {
        let input = file(content);
        let arguments = format!("drill {flags} --input t={} -- true", input.path().display());
        expect_text(2, &arguments, &[why]);
    }
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn offsets_outside_the_transaction_cause_reproducible_duplicates() {
    let arguments = drill(
        "--preset kill-at-offset-commit --seed 2",
        "offsets-outside-transaction",
    );
    let text = fails(1, &arguments, &["duplicated, such as output: key user-"]);
    let (_, repeat) = text.split_once("Repeat with: fencepost ").unwrap();
    fails(1, repeat.lines().next().unwrap(), &["duplicated"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn the_other_mistakes_are_caught() {
    fails(1, &drill("--preset fence", "no-rewind"), &["lost, such as"]);
    let flags = "--preset lost-produce-response --preset fence";
    fails(
        1,
        &drill(flags, "no-transaction"),
        &["duplicated", "skipped: 1"],
    );
    expect(
        0,
        &drill(&format!("{flags} --at-least-once"), "no-transaction"),
    );
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn input_comes_from_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lines");
    std::fs::write(&file, "\u{feff}a:1\r\n\r\nb:2\r\nno key").unwrap();
    let flags = format!("--preset timeout -K : --input input={}", file.display());
    expect_text(0, &drill(&flags, ""), &["the same 3 records", "passed: 2"]);
}

#[test]
fn an_application_that_does_nothing_is_inconclusive() {
    fails(4, "drill -- false", &["keeps exiting"]);
    fails(
        4,
        "drill --stuck-after 200ms -- sleep 600",
        &["no progress", "no group has committed"],
    );
    expect_text(2, "drill -- /no/such/program", &["failed to run"]);
    expect_text(
        2,
        "drill --input t=/no/such/file -- true",
        &["/no/such/file"],
    );
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn recorded_input_reaches_an_outside_sink_whose_duplicates_are_caught() {
    let records = file(concat!(
        r#"{"topic":"input","ts":5,"keyHex":"ff00","payload":null,"#,
        r#""headers":["h",{"hex":"fe"},"h",null]}"#,
        "\r\n",
        r#"{"topic":"input","payload":"x","transaction":"aborted"}"#,
        "\r\n",
    ));
    let script = changed_example(
        r#"producer.produce("output", key=record.key(), value=record.value().upper())"#,
        "print(record.key().hex(), record.value(), record.timestamp()[1], \
         [v and v[0] for _, v in record.headers()], \
         file=open(os.environ['DRILL_RUN_DIR'] + '/sink', 'a'), flush=True)",
    );
    let flags = format!(
        "--preset kill-at-commit --records {}",
        records.path().display()
    );
    let arguments = drill_script(script.path(), &flags, "");
    let logs = tempfile::tempdir().unwrap();
    let duplicate = "1 duplicated, such as the sink: key null, value ff00 None 5 [254, None]";
    for (check, code, part) in [
        ("cat $DRILL_RUN_DIR/sink", 1, duplicate),
        ("sort -u $DRILL_RUN_DIR/sink", 0, "the same 1 record"),
        ("true", 4, "printed nothing"),
        ("echo row; echo denied >&2; false", 4, "denied"),
    ] {
        let mut drill = command("drill --check");
        drill.arg(check).args(arguments.split_whitespace().skip(1));
        let output = drill.env("TMPDIR", logs.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let text = format!("{output:?}");
        assert!(text.contains(part) && !text.contains("no input"), "{text}");
    }
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn a_topic_without_input_is_named() {
    let input = file("a");
    let flags = format!(
        "--stuck-after 12s --topic input --input typo={}",
        input.path().display()
    );
    fails(
        4,
        &drill(&flags, ""),
        &["reads the topic input, which has no input"],
    );
}

#[test]
fn invalid_records_and_a_failed_reset_stop_the_drill() {
    for (line, why) in [
        ("text", "line 2: invalid JSON"),
        (r#"{"topic":"t","value":"a"}"#, "the payload is missing"),
        (r#"{"topic":"t","payloadHex":"abc"}"#, "hexadecimal"),
        (r#"{"topic":"t","payload":{}}"#, "neither a string nor null"),
        (r#"{"topic":"t","payload":"","headers":["h"]}"#, "no value"),
    ] {
        let records = file(format!("\r\n{line}"));
        expect_text(
            2,
            &format!("drill --records {} -- true", records.path().display()),
            &[why],
        );
    }
    expect_text(
        4,
        "drill --reset false -- true",
        &["the --reset command failed"],
    );
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn crash_points_that_were_not_tried_are_named() {
    let flags = "--preset produce-error --no-produce-errors";
    let many = changed_example(r#""output""#, r#"f"output-{record.offset() % 21}""#);
    let parts = [
        "more than 24 steps; try these with --step: Produce:output-",
        "because of --no-produce-errors",
    ];
    expect_text(4, &drill_script(many.path(), flags, ""), &parts);
    expect_text(
        4,
        &drill("--step Typo", ""),
        &["Typo was not tried, because the cycle is Add"],
    );
    let random = r#"producer.produce(f"{os.getpid()}-changelog"); producer.flush()"#;
    let unstable = changed_example("producer.flush()", random);
    fails(
        4,
        &drill_script(unstable.path(), "--preset produce-error", ""),
        &["the cycle is not stable"],
    );
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_commit_of_the_last_offset_fails_without_any_fault() {
    let send = "producer.send_offsets_to_transaction(positions,";
    let behind = "positions = [it for it in positions if it.offset > 0]
        for it in positions:
            it.offset -= 1";
    let script = changed_example(send, &format!("{behind}\n        {send}"));
    let drill = drill_script(script.path(), "--stuck-after 8s", "");
    fails(1, &drill, &["not of the next one"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_fault_that_reorders_a_key_warns_or_fails() {
    let restarted = "\n    started = sys.argv[0] + os.environ['KAFKA_BOOTSTRAP_SERVERS']
    if os.path.exists(started) and open(started).read() != str(os.getpid()):
        records.reverse()
    else:
        with open(started, 'w') as file:
            file.write(str(os.getpid()))
    for record in records:\n        producer.produce";
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("app.py");
    let changed = changed_example(
        "\n    for record in records:\n        producer.produce",
        restarted,
    );
    std::fs::copy(&changed, &script).unwrap();
    let drill = |flags| drill_script(&script, &format!("--preset kill-at-commit {flags}"), "");
    expect_text(0, &drill(""), &["warning: the records of", "are reordered"]);
    fails(1, &drill("--check-order"), &["are reordered"]);
}

#[test]
#[ignore = "stage drill: needs librdkafka"]
fn a_pass_states_how_long_the_request_was_held() {
    let flags = "--preset hold --step EndTxn --hold-time 1s";
    expect_text(0, &drill(flags, ""), &["the delay was 1s"]);
}
