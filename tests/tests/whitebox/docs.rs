//! Generated docs against the code that they are generated from. `UPDATE_GOLDEN=1` rewrites them.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

#[path = "../../blackbox/tests/wire/differences.rs"]
mod differences;

fn assert_golden(path: &str, generated: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&file, generated).unwrap();
    }
    let found = fs::read_to_string(&file).unwrap_or_default();
    let repair = "UPDATE_GOLDEN=1 scripts/test.sh only whitebox docs::";
    assert_eq!(found, generated, "{path} has drifted: {repair}");
}

#[test]
fn protocol() {
    let mut text = String::from(
        "# Protocol support\n\n\
         This page lists the Kafka APIs and topic configs that Fencepost supports. See also the\n\
         [differences from Apache Kafka](differences.md). The page is generated from\n\
         `gateway/src/protocol/api_table.rs` and the topic config definitions.\n\n\
         ## APIs\n\n\
         | Key | API | Versions | Notes |\n|---|---|---|---|\n",
    );
    for api in gateway::api::api_table() {
        let (min, max) = (api.versions.start(), api.versions.end());
        writeln!(
            text,
            "| {} | {} | {min}-{max} | {} |",
            api.key, api.name, api.notes
        )
        .unwrap();
    }
    topic_configs(&mut text);
    assert_golden("docs/protocol.md", &text);
}

/// The start of `docs/differences.md`.
const DIFFERENCES_INTRO: &str = "\
# Differences from Apache Kafka

This page compares Fencepost with Apache Kafka 4.4.0. [protocol.md](protocol.md) lists the supported
APIs and versions, and [limits.md](limits.md) lists the resource limits.

## Not supported

| Feature | Behavior |
|---|---|
| Kerberos, delegation tokens | \
See [Security](security.md#what-is-not-supported). |
| Quotas other than byte rates | They are [stored, but have no effect](quotas.md). |
| Custom broker-side assignors | Consumer groups have `uniform` and `range`, and streams groups \
`sticky`. |
| Internal topics | `__transaction_state`, `__share_group_state` and `__cluster_metadata` do not \
exist and cannot be created. A client that reads one gets UNKNOWN_TOPIC_OR_PARTITION (3). |
| Lag monitors that read `__consumer_offsets` | They need \
[`offsets.topic.enable`](consumer-groups.md#the-offsets-topic). The \
[metrics](metrics.md#topics-and-groups) `kafka_consumergroup_lag`, \
`kafka_consumergroup_current_offset` and `fencepost_group_lag_to_lso` work without it. |
| Replication | Fencepost writes one copy of each record, whatever the replication factor. \
Redundancy must come from the underlying storage. |
| Message formats v0 and v1 | Batches in these formats get INVALID_RECORD (87). \
Produce v0 to v2 and Fetch v0 to v3 are rejected, as in Kafka 4. |

## Leader epochs and retention

- A restart does not change leader epochs. Kafka increments them
  ([why](decisions/0014-a-restart-keeps-the-leader-epoch.md)).
- Retention never deletes records at or after the first offset of an open transaction. Kafka does
  ([details](decisions/0004-computed-segments.md)).
";

/// The end of `docs/differences.md`.
const DIFFERENCES_OUTRO: &str = "
## How this page is checked

This page is generated from `tests/blackbox/tests/wire/differences.rs`. Each named difference has a
wire test that expects Fencepost's behavior from Fencepost and Kafka's behavior from Kafka.
";

/// The first difference of each section, and the section's heading.
const DIFFERENCES_SECTIONS: &[(&str, &str)] = &[
    ("end-waits", "Transactions"),
    ("compressed-records-corrupt", "Produce"),
    ("negative-byte-limits", "Fetch and consumer offsets"),
    ("repeated-static-join", "The consumer protocol"),
    ("share-markers", "Share groups"),
    ("auto-creation-at-once", "Topics and configs"),
    ("window-after-a-crash", "Crash recovery"),
    ("newer-schemas", "Connections and request parsing"),
];

#[test]
fn differences_page() {
    let mut text = String::from(DIFFERENCES_INTRO);
    let mut sections = DIFFERENCES_SECTIONS.iter().peekable();
    for (name, behavior) in differences::KNOWN_DIFFERENCES {
        if let Some((_, heading)) = sections.next_if(|(first, _)| first == name) {
            writeln!(text, "\n## {heading}\n\n| Name | Behavior |\n|---|---|").unwrap();
        }
        writeln!(text, "| `{name}` | {} |", behavior.replace('|', "\\|")).unwrap();
    }
    assert_eq!(sections.next(), None, "a section has no first difference");
    text.push_str(DIFFERENCES_OUTRO);
    assert_golden("docs/differences.md", &text);
}

#[test]
fn compatibility() {
    use tests::suites::{ALL, page, results};
    let runs = if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let runs = results::updated().unwrap();
        let text = serde_json::to_string_pretty(&runs).unwrap();
        assert_golden("docs/compatibility.json", &format!("{text}\n"));
        runs
    } else {
        results::published().unwrap()
    };
    assert_golden("docs/compatibility.md", &page::page(&runs));
    for suite in ALL {
        let run = runs.get(suite.id);
        let run = run.unwrap_or_else(|| panic!("{} has no run on the page", suite.id));
        let listed = ((suite.tests)().len(), 0, suite.skipped.len());
        let found = (run.passed, run.failed, run.skipped);
        assert_eq!(found, listed, "{}: the run on the page is old", suite.id);
        assert_eq!(run.version, suite.version, "{}", suite.id);
    }
    assert_eq!(runs.len(), ALL.len(), "suites that are gone");
}

/// `UNSUPPORTED` lists exactly the APIs that Kafka serves and Fencepost lacks, or has in older
/// versions.
#[test]
fn unsupported_apis_are_listed() {
    use std::collections::BTreeMap;

    use tests::oracle::apis::{KAFKA_APIS, UNSUPPORTED};
    let served: BTreeMap<i16, i16> = gateway::api::api_table()
        .into_iter()
        .map(|api| (api.key, *api.versions.end()))
        .collect();
    let unsupported: Vec<i16> = KAFKA_APIS
        .iter()
        .filter(|(key, _, _, max)| served.get(key).is_none_or(|ours| ours < max))
        .map(|(key, ..)| *key)
        .collect();
    let listed: Vec<i16> = UNSUPPORTED.iter().map(|(key, _)| *key).collect();
    assert_eq!(unsupported, listed);
}

/// The text before, between and after a pair of the benchmark's markers in a page.
fn split_at_markers(path: &str, marker: &str) -> [String; 3] {
    let page = fs::read_to_string(tests::process::repository().join(path)).unwrap();
    let begin = format!("<!-- {marker}:begin -->\n");
    let from = page.find(&begin).unwrap() + begin.len();
    let to = page.find(&format!("<!-- {marker}:end -->")).unwrap();
    [&page[..from], &page[from..to], &page[to..]].map(str::to_owned)
}

#[test]
fn readme_figures() {
    let report = split_at_markers("docs/performance.md", "bench")[..2].concat();
    let [mut text, _, after] = split_at_markers("README.md", "bench");
    let [_, extremes, _] = split_at_markers("docs/performance.md", "extremes");
    write!(
        text,
        "{extremes}\nAt [10 MB/s, with clean-up](docs/performance.md#steady-state):\n\n"
    )
    .unwrap();
    text.push_str("| Measure | Fencepost | Kafka |\n|---|---|---|\n");
    for row in [
        "| p99 latency",
        "| Bytes written",
        "| Broker CPU",
        "| Peak memory",
    ] {
        writeln!(
            text,
            "{}",
            report.lines().find(|it| it.starts_with(row)).expect(row)
        )
        .unwrap();
    }
    let heading = "| Load | Fencepost | ÷ Kafka | ÷ Kafka with fsync |";
    let rows = report.lines().skip_while(|it| *it != heading).skip(2);
    let rows = rows.take_while(|it| !it.is_empty());
    // The least and the greatest ratio to Kafka for transactions.
    let range = || {
        let rows = rows.clone().filter(|it| it.starts_with("| transactions"));
        let cells = rows.filter_map(|row| row.split("| ").nth(3)?.split(' ').next());
        let mut ratios: Vec<f64> = cells.map(|it| it.parse().unwrap()).collect();
        ratios.sort_by(f64::total_cmp);
        format!("{:.1} to {:.1}", ratios[0], ratios[ratios.len() - 1])
    };
    write!(
        text,
        "\nAt [full speed](docs/performance.md#results), it commits {} times as many transactions \
         as Kafka.\n{after}",
        range()
    )
    .unwrap();
    assert_golden("README.md", &text);
}

#[test]
fn openapi() {
    assert_golden("docs/openapi.json", &admin_api::document().unwrap());
}

fn topic_configs(text: &mut String) {
    use gateway::topic_config::{TOPIC_KEYS, keys::Use};
    text.push_str(
        "\n## Topic configs\n\n\
         These take effect, whether they are set when a topic is created or altered later.\n\n\
         | Config | Description |\n|---|---|\n",
    );
    for key in TOPIC_KEYS {
        if matches!(key.usage, Use::Rules(_)) {
            writeln!(text, "| `{}` | {} |", key.name, key.doc).unwrap();
        }
    }
    text.push_str(
        "\nThese have no effect. Fencepost stores valid values and returns them in \
         DescribeConfigs. It logs a\nwarning the first time a topic sets one.\n\n\
         | Config | Purpose in Kafka |\n|---|---|\n",
    );
    for key in TOPIC_KEYS
        .iter()
        .filter(|key| matches!(key.usage, Use::Fixed(_)))
    {
        writeln!(text, "| `{}` | {} |", key.name, key.doc).unwrap();
    }
}
