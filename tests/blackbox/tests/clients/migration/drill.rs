use blackbox::migration::{expect, expect_text};
use blackbox::process::{cache_dir, repository};

fn drill(flags: &str, mistake: &str) -> String {
    let python = cache_dir().join("clients/venv/bin/python");
    let example = repository().join("examples/uppercase.py");
    format!(
        "drill --quiet-time 300ms {flags} -- {} {} {mistake}",
        python.display(),
        example.display()
    )
}

/// Checks the output of a drill that fails, and removes the logs that it keeps.
fn fails(code: i32, arguments: &str, parts: &[&str]) -> String {
    let text = expect(code, arguments);
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    let (_, kept) = text.split_once("Logs are in ").unwrap();
    let kept = kept.split_whitespace().next().unwrap();
    std::fs::remove_dir_all(kept.trim_end_matches('.')).unwrap();
    text
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn the_example_passes_every_preset() {
    expect_text(
        0,
        &drill("", ""),
        &["the same 1000 records", "Result: passed (passed: 9)"],
    );
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn offsets_outside_the_transaction_give_duplicates_again_and_again() {
    let arguments = drill(
        "--preset kill-at-offset-commit --seed 2",
        "offsets-outside-transaction",
    );
    let text = fails(1, &arguments, &["duplicated, such as output: key user-"]);
    let (_, repeat) = text.split_once("Repeat with: fencepost ").unwrap();
    fails(1, repeat.lines().next().unwrap(), &["duplicated"]);
}

#[test]
#[ignore = "stage clients: needs librdkafka"]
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
#[ignore = "stage clients: needs librdkafka"]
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
