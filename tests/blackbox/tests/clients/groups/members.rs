//! Groups of every client, under kills of members and of the broker.
//!
//! Each group reads about [`blackbox::groups::scenario::RECORDS`] of the 336,776 flights: a group
//! that rebalances every second needs seconds per thousand records, and more add no coverage.
//! `FENCEPOST_FLIGHTS_SEED` and `FENCEPOST_FLIGHTS_BROKER` work as in the `flights` suite.

use anyhow::bail;
use blackbox::flights::broker::Kind;
use blackbox::groups::member::Client;
use blackbox::groups::scenario::{Scenario, run};

/// Kills of the broker in one group of each client. The short form has a third of all kills.
const MANY_KILLS: usize = 20;
/// Kills of the broker in every other group.
const KILLS: usize = 6;

fn run_group(clients: &'static [Client], kills: usize) -> anyhow::Result<()> {
    run_scenario(clients, kills, false)
}

#[expect(
    clippy::print_stdout,
    reason = "the seed, and what a run found, for the test log"
)]
fn run_scenario(clients: &'static [Client], kills: usize, is_rolling: bool) -> anyhow::Result<()> {
    let kind = Kind::from_env()?;
    let kills = match kind {
        Kind::Fencepost | Kind::Cluster => blackbox::scaled(kills / 3, kills),
        Kind::Kafka => 2,
    };
    let seed = blackbox::kill_seed()?;
    let scenario = Scenario {
        clients,
        kills,
        seed,
        is_rolling,
    };
    let dir = tempfile::Builder::new().prefix("groups-").tempdir()?;
    let label = format!("{clients:?}, {kills} kills, FENCEPOST_FLIGHTS_SEED={seed}");
    println!("{label}");
    match run(kind, scenario, dir.path()) {
        Ok(report) => println!("{label}: {report:?}"),
        Err(error) => bail!("{label}, files in {}: {error:#}", dir.keep().display()),
    }
    Ok(())
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn librdkafka_cooperative_sticky() -> anyhow::Result<()> {
    run_group(&[Client::Rdkafka("cooperative-sticky")], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn librdkafka_range() -> anyhow::Result<()> {
    run_group(&[Client::Rdkafka("range")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn librdkafka_roundrobin() -> anyhow::Result<()> {
    run_group(&[Client::Rdkafka("roundrobin")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kcat() -> anyhow::Result<()> {
    run_group(&[Client::Kcat], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn java_console() -> anyhow::Result<()> {
    run_group(&[Client::JavaConsole], KILLS)
}

/// This consumer commits synchronously, so an unexpected error code makes it exit.
#[test]
#[ignore = "stage clients: needs real clients"]
fn java_cooperative_sticky() -> anyhow::Result<()> {
    run_group(&[Client::Java("cooperative-sticky")], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn java_static_members() -> anyhow::Result<()> {
    run_group(&[Client::JavaStatic("range")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_static_members() -> anyhow::Result<()> {
    run_group(&[Client::FranzGoStatic("cooperative-sticky")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_cooperative_sticky() -> anyhow::Result<()> {
    run_group(&[Client::FranzGo("cooperative-sticky")], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_sticky() -> anyhow::Result<()> {
    run_group(&[Client::FranzGo("sticky")], KILLS)
}

/// Two implementations of one assignor in one group.
#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_and_librdkafka_range() -> anyhow::Result<()> {
    run_group(&[Client::FranzGo("range"), Client::Rdkafka("range")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kafka_python_range() -> anyhow::Result<()> {
    run_group(&[Client::KafkaPython("range")], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kafka_python_sticky() -> anyhow::Result<()> {
    run_group(&[Client::KafkaPython("sticky")], KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn aiokafka_roundrobin() -> anyhow::Result<()> {
    run_group(&[Client::Aiokafka("roundrobin")], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kafkajs() -> anyhow::Result<()> {
    run_group(&[Client::Kafkajs], MANY_KILLS)
}

const JAVA: Client = Client::Java("consumer");
const RDKAFKA: Client = Client::Rdkafka("consumer");
const FRANZ_GO: Client = Client::FranzGo("consumer");

#[test]
#[ignore = "stage clients: needs real clients"]
fn three_clients_with_the_consumer_protocol() -> anyhow::Result<()> {
    run_group(&[JAVA, RDKAFKA, FRANZ_GO], MANY_KILLS)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn eager_members_roll_to_the_consumer_protocol_and_back() -> anyhow::Result<()> {
    const OLD: [Client; 2] = [Client::Java("range"), Client::Rdkafka("range")];
    run_scenario(
        &[OLD[0], OLD[1], JAVA, RDKAFKA, OLD[0], OLD[1]],
        KILLS,
        true,
    )
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn cooperative_members_roll_to_the_consumer_protocol_and_back() -> anyhow::Result<()> {
    const OLD: [Client; 2] = [
        Client::Rdkafka("cooperative-sticky"),
        Client::Java("cooperative-sticky"),
    ];
    run_scenario(
        &[OLD[0], OLD[1], FRANZ_GO, JAVA, OLD[0], OLD[1]],
        KILLS,
        true,
    )
}
