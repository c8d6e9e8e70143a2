//! librdkafka's own `test-runner`, including the slow sub-tests. Its quick mode is never used,
//! because that skips most of them and still reports success.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::run::{Harness, ProgramOutput, in_parallel, installed};
use super::{ALLOW_EVERYONE, AUTHORIZER, Outcome, Suite};
use crate::gatewayproc::binary;
use crate::oracle::class_path;
use crate::process::{output, write_script};

/// Version in `scripts/setup-clients.sh`.
const VERSION: &str = "2.15.1";
const RUNNER: &str = "librdkafka-2.15.1/tests/test-runner";
/// Concurrent tests. Each has its own gateway, and most are idle most of the time.
const PARALLELISM: usize = 8;
/// How long a test may take.
const LIMIT: Duration = Duration::from_mins(15);

/// The suite.
pub const SUITE: Suite = Suite {
    id: "librdkafka",
    client: "librdkafka",
    version: VERSION,
    description: "test-runner: producers, consumers, groups, offsets, transactions, admin",
    settings: &["num.partitions=4", "group.initial.rebalance.delay.ms=0"],
    note: "Test 0103 also uses `virtual.replicas=3`. Tests 0102, 0113 and 0118 use\n\
              `group.initial.rebalance.delay.ms=3000`. Tests 0109, 0115, 0119 and the ACL\n\
              tests of 0081 use an authorizer. In 0115, Metadata responses are delayed by 200 ms",
    tests: || CASES.iter().map(|case| case.name).collect(),
    skipped: SKIPPED,
    run: || run_all(CASES, "classic"),
};

/// The tests of consumers again, with `group.protocol=consumer`.
pub const CONSUMER_SUITE: Suite = Suite {
    id: "librdkafka-consumer",
    client: "librdkafka with the consumer protocol",
    description: "test-runner: consumers, groups, offsets, transactions",
    note: "Each test must send ConsumerGroupHeartbeat and no JoinGroup. In\n\
              `0113 subscription_variation: 2`, heartbeats are delayed by 200 ms",
    tests: || CONSUMER_CASES.iter().map(|case| case.name).collect(),
    skipped: &[
        (
            "0045 do_test_resubscribe_with_regex",
            "expects the topics of a regex in a second assignment; here they are in the first",
        ),
        (
            "0118",
            "fails when its second consumer happens to join first",
        ),
        (
            "0153",
            "is marked as local, and the runner leaves such tests out",
        ),
    ],
    run: || run_all(CONSUMER_CASES, "consumer"),
    ..SUITE
};

/// The tests of share consumers.
pub const SHARE_SUITE: Suite = Suite {
    id: "librdkafka-share",
    client: "librdkafka with share groups",
    description: "test-runner: 0170 to 0186",
    settings: &[
        "num.partitions=4",
        "group.share.min.record.lock.duration.ms=1000",
    ],
    note: "Tests 0172 and 0179 run on three brokers, because they expect several leaders",
    tests: || SHARE_CASES.iter().map(|case| case.name).collect(),
    skipped: &[("0182, 0183, 0186", "use only librdkafka's mock broker")],
    run: || in_parallel(SHARE_CASES.len(), SHARE_CASES, |case| run(case, "share")),
    ..SUITE
};

/// A test of the runner, or a part of one.
struct Case {
    /// The test's number, and the sub-test if it is only that.
    name: &'static str,
    /// Sub-tests that it has to report as passed.
    passes: usize,
    /// Further settings of the gateway.
    settings: &'static [&'static str],
    /// Whether its connections go through the runner's socket emulator.
    emulated: bool,
    /// Whether it runs on three brokers.
    is_clustered: bool,
    /// Whether it runs before the others, with no test beside it.
    is_alone: bool,
    /// The API that the gateway delays by 200 ms.
    delayed_api: Option<&'static str>,
}

const fn case(name: &'static str, passes: usize) -> Case {
    with(name, passes, &[])
}

const fn with(name: &'static str, passes: usize, settings: &'static [&'static str]) -> Case {
    Case {
        name,
        passes,
        settings,
        emulated: false,
        is_clustered: false,
        is_alone: false,
        delayed_api: None,
    }
}

/// A test that delays and cuts its own connections.
const fn emulated(name: &'static str, passes: usize) -> Case {
    Case {
        emulated: true,
        ..with(name, passes, &[])
    }
}

/// A test that expects a topic's partitions to have different leaders.
const fn clustered(name: &'static str, passes: usize) -> Case {
    Case {
        is_clustered: true,
        ..case(name, passes)
    }
}

const ACLS: &[&str] = &[AUTHORIZER, ALLOW_EVERYONE];
/// Kafka's default. These tests count on members that join one generation together.
const DELAY: &[&str] = &["group.initial.rebalance.delay.ms=3000"];

/// Needs an idle core: `do_test_misuse_txn` gives librdkafka's main thread 1 ms to reject a call.
const TRANSACTIONS: Case = Case {
    is_alone: true,
    ..with("0103", 13, &["virtual.replicas=3"])
};

/// Expects `produce()` to enqueue a record before the Metadata request that the same call triggers
/// is rejected. On loopback, the response can arrive first.
const PRODUCER_AUTHORIZATION: Case = Case {
    delayed_api: Some("Metadata"),
    ..with("0115", 0, ACLS)
};

/// Subscribes, and unsubscribes at once. On loopback, a revocation can arrive in between.
/// librdkafka's next join then lacks required fields, and Kafka rejects it too.
const UNSUBSCRIBING: Case = Case {
    delayed_api: Some("ConsumerGroupHeartbeat"),
    ..case("0113 subscription_variation: 2", 2)
};

/// The longest first.
const CASES: &[Case] = &[
    with("0113 subscription_variation: 0", 2, DELAY),
    with("0113 subscription_variation: 1", 2, DELAY),
    with("0113 subscription_variation: 2", 2, DELAY),
    TRANSACTIONS,
    case("0045", 4),
    PRODUCER_AUTHORIZATION,
    with("0102", 2, DELAY),
    with("0113 s_subscribe_when_rebalancing", 6, DELAY),
    with("0113 t_max_poll_interval_exceeded", 3, DELAY),
    with("0113 v_commit_during_rebalance", 3, DELAY),
    with("0109", 0, ACLS),
    with("0119", 0, ACLS),
    case("0026", 4),
    case("0137", 6),
    case("0122", 2),
    case("0033", 0),
    with("0113 b_subscribe_with_cb_test", 1, DELAY),
    with("0113 c_subscribe_no_cb_test", 2, DELAY),
    with("0113 d_change_subscription_add_topic", 2, DELAY),
    with("0113 e_change_subscription_remove_topic", 2, DELAY),
    with("0113 n_wildcard", 1, DELAY),
    case("0081 do_test_DescribeConsumerGroups", 4),
    case("0081 do_test_ListConsumerGroupOffsets", 12),
    case("0081 do_test_AlterConsumerGroupOffsets", 8),
    case("0081 do_test_DeleteConsumerGroupOffsets", 6),
    case("0018", 3),
    case("0050", 3),
    case("0030", 9),
    with("0113 a_assign_tests", 1, DELAY),
    with("0113 f_assign_call_cooperative", 1, DELAY),
    with("0113 g_incremental_assign_call_eager", 1, DELAY),
    with("0113 h_delete_topic", 1, DELAY),
    with("0113 i_delete_topic_2", 1, DELAY),
    with("0113 j_delete_topic_no_rb_callback", 1, DELAY),
    with("0113 k_add_partition", 1, DELAY),
    with("0113 l_unsubscribe", 1, DELAY),
    with("0113 m_unsubscribe_2", 1, DELAY),
    with("0113 x_incremental_rebalances", 1, DELAY),
    emulated("0076", 0),
    emulated("0094", 0),
    emulated("0049", 0),
    case("0051", 0),
    case("0129", 0),
    case("0125", 0),
    case("0011 test_message_partitioner", 1),
    case("0011 test_single_partition", 1),
    case("0011 test_partitioner", 1),
    case("0011 test_per_message_partition_flag", 1),
    case("0011 test_message_single_partition_record_fail", 2),
    with("0118", 0, DELAY),
    case("0086", 0),
    case("0019", 2),
    case("0090", 0),
    case("0132", 2),
    case("0056", 0),
    case("0012", 0),
    case("0099", 0),
    case("0140", 1),
    case("0130", 1),
    case("0031", 0),
    case("0022", 2),
    case("0081 do_test_DeleteTopics", 2),
    case("0081 do_test_CreatePartitions", 2),
    case("0081 do_test_DescribeConfigs:", 2),
    case("0081 do_test_DescribeConfigs_groups", 2),
    case("0081 do_test_DeleteRecords", 4),
    case("0081 do_test_DeleteGroups", 4),
    case("0081 do_test_ListConsumerGroups", 8),
    case("0081 do_test_DescribeTopics", 8),
    case("0081 do_test_DescribeCluster", 8),
    case("0081 do_test_ListOffsets", 4),
    with("0081 do_test_CreateAcls", 4, ACLS),
    with("0081 do_test_DescribeAcls", 4, ACLS),
    with("0081 do_test_DeleteAcls", 4, ACLS),
];

const CONSUMER_CASES: &[Case] = &[
    case("0113 subscription_variation: 0", 2),
    case("0113 subscription_variation: 1", 2),
    UNSUBSCRIBING,
    TRANSACTIONS,
    case("0045 do_test_regex", 1),
    case("0045 do_test_subscribe_many_updates", 2),
    case("0102", 1),
    case("0113 s_subscribe_when_rebalancing", 6),
    case("0113 t_max_poll_interval_exceeded", 3),
    case("0113 v_commit_during_rebalance", 3),
    with("0109", 0, ACLS),
    with("0119", 0, ACLS),
    case("0026", 4),
    case("0137", 6),
    case("0122", 2),
    case("0033", 0),
    case("0113 b_subscribe_with_cb_test", 1),
    case("0113 c_subscribe_no_cb_test", 2),
    case("0113 d_change_subscription_add_topic", 2),
    case("0113 e_change_subscription_remove_topic", 2),
    case("0113 n_wildcard", 1),
    case("0081 do_test_ListConsumerGroupOffsets", 12),
    case("0081 do_test_AlterConsumerGroupOffsets", 8),
    case("0081 do_test_DeleteConsumerGroupOffsets", 6),
    case("0018", 3),
    case("0050", 3),
    case("0030", 9),
    case("0113 f_assign_call_cooperative", 1),
    case("0113 h_delete_topic", 1),
    case("0113 i_delete_topic_2", 1),
    case("0113 j_delete_topic_no_rb_callback", 1),
    case("0113 k_add_partition", 1),
    case("0113 l_unsubscribe", 1),
    case("0113 m_unsubscribe_2", 1),
    case("0113 x_incremental_rebalances", 1),
    case("0056", 0),
    case("0081 do_test_DeleteGroups", 4),
    case("0081 do_test_ListConsumerGroups", 8),
];

const SHARE_CASES: &[Case] = &[
    case("0170", 23),
    case("0171", 24),
    clustered("0172", 23),
    case("0173", 21),
    case("0174", 20),
    case("0175", 4),
    case("0176", 15),
    case("0177", 20),
    case("0178", 3),
    clustered("0179", 14),
    // Two further sub-tests run, but do not report a pass.
    case("0180", 7),
    case("0181", 6),
    case("0184", 7),
    case("0185", 7),
];

const SKIPPED: &[(&str, &str)] = &[
    (
        "0045, 0107 and others in the scenario noautocreate",
        "not attempted",
    ),
    ("0081 do_test_CreateTopics", "not attempted"),
    (
        "0081 do_test_UserScramCredentials",
        "not run; the security tests cover these APIs",
    ),
    (
        "0081 do_test_AlterConfigs, do_test_IncrementalAlterConfigs",
        "set a Kerberos config on the broker, which is rejected",
    ),
    (
        "0092",
        "sets `message.format.version`, which Kafka 4 also rejects with `INVALID_CONFIG (40)`",
    ),
    ("0113 o_java_interop", "compiles its own Java program"),
    ("0127", "depends on timing; also fails on Kafka under load"),
];

fn start_with_delay(name: &str, settings: &[&str], api: &str) -> anyhow::Result<Harness> {
    // With an authorizer, the admin port accepts actions only with a token.
    let token = tempfile::NamedTempFile::new()?;
    std::fs::write(&token, "token-of-the-librdkafka-suite")?;
    let token_file = format!("admin.token.file={}", token.path().display());
    let mut settings = [settings, &["enable.faults=true"]].concat();
    if settings.contains(&AUTHORIZER) {
        settings.push(&token_file);
    }
    let harness = Harness::start(name, &settings)?;
    let mut add = Command::new(binary()?);
    add.args(["fault", "add", "delay", "--ms=200", "--api", api]);
    add.args(["--admin", &harness.gateway.admin_address()]);
    output(add.arg("--admin-token-file").arg(token.path()))?;
    Ok(harness)
}

fn run_all(cases: &[Case], protocol: &str) -> anyhow::Result<Outcome> {
    let (alone, others): (Vec<_>, Vec<_>) = cases.iter().partition(|case| case.is_alone);
    let mut outcome = in_parallel(1, &alone, |case| run(case, protocol))?;
    let others = in_parallel(PARALLELISM, &others, |case| run(case, protocol))?;
    outcome.add(others);
    Ok(outcome)
}

fn run(case: &Case, protocol: &str) -> anyhow::Result<Outcome> {
    let runner = installed(RUNNER, "librdkafka")?;
    let (settings, kafka_version, protocol) = match protocol {
        "share" => (SHARE_SUITE.settings, "4.2.0", "classic"),
        _ => (SUITE.settings, "4.1.0", protocol),
    };
    let settings = [settings, case.settings].concat();
    let harness = match case.delayed_api {
        Some(api) => start_with_delay(case.name, &settings, api)?,
        None => Harness::start_as(case.name, &settings, case.is_clustered)?,
    };
    let conf = harness.dir().join("test.conf");
    let address = harness.gateway.address();
    // `kafka-acls.sh` starts a JVM, which can take half a minute on a busy machine.
    let multiplier = if case.settings == ACLS { 4 } else { 2 };
    let text = format!("metadata.broker.list={address}\ntest.timeout.multiplier={multiplier}\n");
    std::fs::write(&conf, text)?;

    let (number, part) = case.name.split_once(' ').unwrap_or((case.name, ""));
    let mut command = Command::new(&runner);
    command.args(["-p1", "-L"]);
    if !case.emulated {
        command.arg("-E");
    }
    let tests = runner.with_file_name("");
    command.current_dir(&tests);
    command.env("TESTS", number).env("RDKAFKA_TEST_CONF", conf);
    command.env("TEST_KAFKA_VERSION", kafka_version);
    command.env("TEST_CONSUMER_GROUP_PROTOCOL", protocol);
    command.env("BROKERS", &address);
    if case.settings == ACLS {
        provide_kafka_acls(&mut command, harness.dir())?;
    }
    let libraries = ["src", "src-cpp"].map(|dir| tests.join("..").join(dir));
    command.env("LD_LIBRARY_PATH", std::env::join_paths(libraries)?);
    if !part.is_empty() {
        command.env("SUBTESTS", part);
    }
    let ended = harness.execute("runner", command, LIMIT)?;
    let mut outcome = Outcome::default();
    let fallback = harness.fallback()?.filter(|_| protocol == "consumer");
    match failure_reason(case, number, &ended).or(fallback) {
        None => {
            outcome.passed.insert(case.name.to_owned());
        }
        Some(why) => {
            let output = format!("{why}: {}", ended.tail());
            outcome.failed.insert(case.name.to_owned(), output);
        }
    }
    harness.end(outcome)
}

/// Lets the runner call `$KAFKA_PATH/bin/kafka-acls.sh`. Only Kafka's jars are installed.
fn provide_kafka_acls(runner: &mut Command, dir: &Path) -> anyhow::Result<()> {
    let script = dir.join("bin/kafka-acls.sh");
    std::fs::create_dir(dir.join("bin"))?;
    let text = "#!/bin/sh\nexec java -XX:+UseSerialGC -XX:TieredStopAtLevel=1 \
                org.apache.kafka.tools.AclCommand \"$@\"\n";
    write_script(&script, text)?;
    runner
        .env("KAFKA_PATH", dir)
        .env("CLASSPATH", class_path()?);
    Ok(())
}

/// Why a run failed, if it did. Local and mock variants are skipped and reported as such.
fn failure_reason(case: &Case, number: &str, ended: &ProgramOutput) -> Option<String> {
    if !ended.is_success() {
        return Some("failed".to_owned());
    }
    let passed = ended
        .out
        .lines()
        .any(|line| line.contains(number) && line.contains("PASSED"));
    if !passed {
        return Some("the summary has no test that passed".to_owned());
    }
    let passes = ended.err.matches(": PASS (").count();
    (passes != case.passes).then(|| format!("{} sub-tests listed, {passes} passed", case.passes))
}
