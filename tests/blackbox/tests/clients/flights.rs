//! Sends the flights data set through every client while the broker is killed with SIGKILL.
//!
//! Five producers get up to [`KILLS_PER_WRITER`] kills each, and each is paired with a different
//! client as consumer. `FENCEPOST_FLIGHTS_SEED` reproduces a run's kills.
//! `FENCEPOST_FLIGHTS_BROKER=kafka` runs against Apache Kafka, with fewer kills because its
//! restarts take seconds.

use anyhow::bail;
use blackbox::flights::broker::Kind;
use blackbox::flights::clients::Client;
use blackbox::flights::scenario::{Scenario, run};

const KILLS_PER_WRITER: usize = 7;
const WRITERS: usize = 5;
const _: () = assert!(KILLS_PER_WRITER * WRITERS >= 30);

#[expect(
    clippy::print_stdout,
    reason = "the seed, and what a run took, for the test log"
)]
fn run_scenario(writer: Client, reader: Client) -> anyhow::Result<()> {
    let kind = Kind::from_env()?;
    let kills = match kind {
        Kind::Fencepost => blackbox::scaled(3, KILLS_PER_WRITER),
        Kind::Kafka => 2,
        Kind::Cluster => bail!("these tests need a single broker"),
    };
    let seed = blackbox::kill_seed()?;
    let scenario = Scenario {
        writer,
        reader,
        kills,
        seed,
    };
    let dir = tempfile::Builder::new().prefix("flights-").tempdir()?;
    let label = format!(
        "{} to {}, FENCEPOST_FLIGHTS_SEED={seed}",
        writer.name(),
        reader.name()
    );
    println!("{label}");
    match run(kind, scenario, dir.path()) {
        Ok(report) => println!("{label}: {report:?}"),
        Err(error) => bail!("{label}, files in {}: {error:#}", dir.keep().display()),
    }
    Ok(())
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn kcat_to_java_console() -> anyhow::Result<()> {
    run_scenario(Client::Kcat, Client::JavaConsole)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn rust_rdkafka_to_franz_go() -> anyhow::Result<()> {
    run_scenario(Client::RustRdkafka, Client::FranzGo)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn python_confluent_kafka_to_kcat() -> anyhow::Result<()> {
    run_scenario(Client::PythonConfluent, Client::Kcat)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn java_console_to_python_confluent_kafka() -> anyhow::Result<()> {
    run_scenario(Client::JavaConsole, Client::PythonConfluent)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn franz_go_to_rust_rdkafka() -> anyhow::Result<()> {
    run_scenario(Client::FranzGo, Client::RustRdkafka)
}
