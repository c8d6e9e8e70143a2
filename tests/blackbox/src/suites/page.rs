//! `docs/compatibility.md`, from the lists of the suites and the results of their runs.

use std::fmt::Write as _;

use super::results::Runs;
use super::{ALL, kafka_tests};
use crate::oracle::apis::{KAFKA_APIS, UNSUPPORTED};

const HEAD: &str = "# Compatibility

This page lists the Kafka clients and tools that Fencepost is tested with, and the Kafka APIs that
it does not fully support.

It is generated from the test lists in `tests/blackbox/src/suites` and the results in
`docs/compatibility.json`. To update it, run `scripts/test.sh full --long suites share` and then
`UPDATE_GOLDEN=1 scripts/test.sh only whitebox docs::`.

## Client test suites

`scripts/test.sh full --long suites` runs the clients' own tests and tools, unmodified, against
Fencepost. The exceptions are quixstreams and @platformatic/kafka, which run programs from this
repository.
`scripts/test.sh full share` runs the suites for share groups.
A run fails if an expected test fails or does not run, or if a test is skipped unexpectedly.

| Client | Version | Tests | Passed | Failed | Skipped |
|---|---|---|---|---|---|
";

/// The clients of the crash scenarios: name, where its version is pinned, and its scenarios.
const SCENARIOS: &[(&str, Pin, &str)] = &[
    (
        "Apache Kafka's Java clients and tools",
        Pin::Pom,
        "flights, groups, pipes, share; TransactionalMessageCopier; command-line tools",
    ),
    (
        "Kafka Connect, MirrorMaker 2",
        Pin::Connectors,
        "copying while the broker is killed",
    ),
    (
        "Kafka Streams",
        Pin::Pom,
        "exactly-once processing while the application and the broker are killed",
    ),
    (
        "confluent-kafka (librdkafka)",
        Pin::Python("confluent-kafka"),
        "flights, pipes, share",
    ),
    ("kafka-python", Pin::Python("kafka-python"), "groups, pipes"),
    ("aiokafka", Pin::Python("aiokafka"), "groups, pipes"),
    ("kafkajs", Pin::Node("kafkajs"), "groups, pipes"),
    ("franz-go", Pin::Go, "flights, groups, pipes, share"),
    ("kcat", Pin::Debian, "flights, groups"),
];

/// Where a client's version is set.
#[derive(Debug, Clone, Copy)]
enum Pin {
    Pom,
    Connectors,
    Python(&'static str),
    Node(&'static str),
    Go,
    Debian,
}

impl Pin {
    fn version(self) -> String {
        let text = |path: &str| {
            let path = crate::process::repository().join(path);
            std::fs::read_to_string(&path).unwrap_or_default()
        };
        let after = |text: &str, start: &str, end: &[char]| {
            let rest = text.split_once(start).map_or("", |(_, rest)| rest);
            rest.split(end).next().unwrap_or_default().to_owned()
        };
        match self {
            Self::Pom => after(&text("tests/oracle/pom.xml"), "<kafka.version>", &['<']),
            Self::Connectors => {
                let pom = text("tests/oracle/pom.xml");
                after(&pom, "<connectors.version>", &['<'])
            }
            Self::Python(name) => {
                let text = text("tests/clients/python/requirements.txt");
                after(&text, &format!("{name}=="), &['\n'])
            }
            Self::Node(name) => {
                let text = text("tests/clients/node/package.json");
                after(&text, &format!("\"{name}\": \""), &['"'])
            }
            Self::Go => after(&text("tests/clients/go/go.mod"), "franz-go v", &['\n']),
            Self::Debian => "Debian package".to_owned(),
        }
    }
}

/// The page. A suite without a run has no figures.
pub fn page(runs: &Runs) -> String {
    let mut page = HEAD.to_owned();
    let mut line = |text: std::fmt::Arguments<'_>| {
        page.write_fmt(text).unwrap();
        page.push('\n');
    };
    for suite in &ALL {
        let (client, version, what) = (suite.client, suite.version, suite.description);
        match runs.get(suite.id) {
            Some(run) => line(format_args!(
                "| {client} | {version} | {what} | {} | {} | {} |",
                run.passed, run.failed, run.skipped
            )),
            None => line(format_args!("| {client} | {version} | {what} | | | |")),
        }
    }
    for suite in &ALL {
        line(format_args!("\n### {} {}\n", suite.client, suite.version));
        let settings: Vec<String> = suite.settings.iter().map(|s| format!("`{s}`")).collect();
        line(format_args!("Broker settings: {}.", settings.join(", ")));
        if !suite.note.is_empty() {
            line(format_args!("\n{}.", suite.note));
        }
        if !suite.skipped.is_empty() {
            line(format_args!("\n| Skipped test | Reason |\n|---|---|"));
            for (name, why) in suite.skipped {
                line(format_args!("| `{name}` | {why} |"));
            }
        }
    }
    line(format_args!("\n{}", kafka_tests::section()));
    line(format_args!(
        "\n## Unsupported APIs and versions\n\n\
         Fencepost does not support these APIs of Apache Kafka 4.4.0, or lacks their newest \
         version.\n[protocol.md](protocol.md) lists the supported versions.\n\n\
         | Key | API | Versions in Kafka | Reason |\n|---|---|---|---|"
    ));
    for (key, why) in UNSUPPORTED {
        let (_, name, min, max) = KAFKA_APIS.iter().find(|(one, ..)| one == key).unwrap();
        line(format_args!("| {key} | {name} | {min}-{max} | {why} |"));
    }
    line(format_args!(
        "\n## Crash tests with real clients\n\n\
         `scripts/test.sh full` also runs these scenarios while it kills the clients and the \
         broker with\n`kill -9`. See `tests/clients/README.md` for details.\n\n\
         - flights: producers write records and consumers read them back.\n\
         - groups: several consumers share a consumer group.\n\
         - pipes: a client copies records between topics in transactions.\n\
         - share: different clients acknowledge records in one share group.\n\n\
         | Client | Version | Scenarios |\n|---|---|---|"
    ));
    for (client, pin, what) in SCENARIOS {
        line(format_args!("| {client} | {} | {what} |", pin.version()));
    }
    page
}
