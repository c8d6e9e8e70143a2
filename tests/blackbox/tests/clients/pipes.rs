//! Exactly-once with real clients: a read_committed consumer of a pipeline's output sees exactly
//! its input, whichever processes were killed in between.
//!
//! For a longer run, set `FENCEPOST_PIPES_RECORDS` (up to 336,776 flights), `FENCEPOST_PIPES_KILLS`
//! (broker kills; clients are killed twice as often) and `FENCEPOST_PIPES_BATCH` (maximum records
//! per transaction). `FENCEPOST_FLIGHTS_SEED` and `FENCEPOST_FLIGHTS_BROKER` work as in the
//! `flights` suite.

use std::ops::Range;
use std::time::Duration;

use anyhow::{bail, ensure};
use blackbox::flights::broker::Kind;
use blackbox::hosts::{Hosts, stateless};
use blackbox::pipes::Client;
use blackbox::pipes::scenario::{Scenario, run};
use blackbox::servers::Product;
use blackbox::{env_number, kill_seed, scaled};

use crate::nfs;

fn run_all_clients(version: u8) -> anyhow::Result<()> {
    let kind = Kind::from_env()?;
    let kills = match kind {
        Kind::Fencepost | Kind::Cluster => {
            usize::try_from(env_number("FENCEPOST_PIPES_KILLS", scaled(3, 6))?)?
        }
        Kind::Kafka => 1,
    };
    let records = env_number("FENCEPOST_PIPES_RECORDS", scaled(10_000, 20_000))?;
    let scenario = Scenario {
        clients: &Client::ALL,
        records: usize::try_from(records)?,
        broker_kills: kills,
        client_kills: 2 * kills,
        version,
        seed: kill_seed()?,
        input_duration: Duration::ZERO,
        store: None,
        has_state: false,
        has_archive: false,
        is_shared: false,
        release: None,
        hosts: None,
        sizes: &[],
        has_racks: false,
        has_cleanup: false,
    };
    run_scenario(kind, scenario)
}

fn run_scenario(kind: Kind, scenario: Scenario) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("pipes-").tempdir()?;
    println!("{scenario:?}");
    match run(kind, scenario, dir.path()) {
        Ok(report) => println!("{report:?}"),
        Err(error) => bail!("{scenario:?}, files in {}: {error:#}", dir.keep().display()),
    }
    Ok(())
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn all_clients_at_once_with_version_2() -> anyhow::Result<()> {
    run_all_clients(2)
}

#[test]
#[ignore = "stage clients: needs real clients"]
fn all_clients_at_once_with_version_1() -> anyhow::Result<()> {
    run_all_clients(1)
}

#[test]
#[ignore = "stage pipeline: needs librdkafka"]
fn librdkafka_through_a_kill() -> anyhow::Result<()> {
    through_a_kill(&[Client::Librdkafka])
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka and a JVM"]
fn librdkafka_and_java_through_a_kill() -> anyhow::Result<()> {
    through_a_kill(&[Client::Librdkafka, Client::Java])
}

fn through_a_kill(clients: &'static [Client]) -> anyhow::Result<()> {
    let scenario = Scenario {
        clients,
        records: 10_000,
        broker_kills: 2,
        client_kills: 1,
        version: 2,
        seed: kill_seed()?,
        input_duration: Duration::ZERO,
        store: None,
        has_state: false,
        has_archive: false,
        is_shared: false,
        release: None,
        hosts: None,
        sizes: &[],
        has_racks: false,
        has_cleanup: false,
    };
    run_scenario(Kind::from_env()?, scenario)
}

/// One outage of a broker every 15 seconds, and half as many of clients.
fn on_three_brokers(clients: &'static [Client], version: u8, seconds: u16) -> anyhow::Result<()> {
    run_scenario(Kind::Cluster, outages(clients, version, seconds)?)
}

fn outages(clients: &'static [Client], version: u8, seconds: u16) -> anyhow::Result<Scenario> {
    let outages = usize::from(seconds / 15);
    Ok(Scenario {
        clients,
        records: usize::from(seconds) * 200,
        broker_kills: outages,
        client_kills: outages / 2,
        version,
        seed: kill_seed()?,
        input_duration: Duration::from_secs(seconds.into()),
        store: None,
        has_state: false,
        has_archive: false,
        is_shared: false,
        release: None,
        hosts: None,
        sizes: &[],
        has_racks: false,
        has_cleanup: false,
    })
}

const THREE: &[Client] = &[Client::Librdkafka, Client::Java, Client::FranzGo];

#[test]
#[ignore = "stage exactly-once: needs librdkafka and a JVM"]
fn three_brokers_through_a_kill_a_pause_and_a_rolling_restart() -> anyhow::Result<()> {
    on_three_brokers(&THREE[..2], 2, 45)
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_under_outages_with_version_1() -> anyhow::Result<()> {
    on_three_brokers(THREE, 1, scaled(60, 600))
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_under_outages_with_version_2() -> anyhow::Result<()> {
    on_three_brokers(THREE, 2, scaled(60, 600))
}

/// The members of one group are killed as often as the brokers.
fn in_one_consumer_group(clients: &'static [Client], seconds: u16) -> anyhow::Result<()> {
    let mut scenario = outages(clients, 2, seconds)?;
    (scenario.is_shared, scenario.client_kills) = (true, scenario.broker_kills);
    run_scenario(Kind::Cluster, scenario)
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka and a JVM"]
fn three_brokers_with_the_consumer_protocol() -> anyhow::Result<()> {
    in_one_consumer_group(&THREE[..2], 45)
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_under_outages_with_the_consumer_protocol() -> anyhow::Result<()> {
    in_one_consumer_group(THREE, scaled(60, 600))
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn six_brokers_through_the_loss_of_racks() -> anyhow::Result<()> {
    for is_shared in [false, true] {
        let scenario = Scenario {
            sizes: &[6],
            has_racks: true,
            is_shared,
            ..outages(THREE, 2, scaled(30, 300))?
        };
        run_scenario(Kind::Cluster, scenario)?;
    }
    Ok(())
}

/// The server is killed once, and then the broker.
fn briefly_on(store: Product) -> anyhow::Result<()> {
    let scenario = Scenario {
        input_duration: Duration::ZERO,
        store: Some(store),
        ..outages(&THREE[..1], 2, 15)?
    };
    run_scenario(Kind::Fencepost, scenario)
}

fn three_brokers_on(store: Product) -> anyhow::Result<()> {
    let seconds = env_number("FENCEPOST_PIPES_SECONDS", scaled(60, 600))?.try_into()?;
    let (store, scenario) = (Some(store), outages(THREE, 2, seconds)?);
    run_scenario(Kind::Cluster, Scenario { store, ..scenario })
}

#[test]
#[ignore = "stage servers: needs PostgreSQL and librdkafka"]
fn librdkafka_on_postgres() -> anyhow::Result<()> {
    briefly_on(Product::Postgres)
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_on_postgres_under_outages() -> anyhow::Result<()> {
    three_brokers_on(Product::Postgres)
}

#[test]
#[ignore = "stage servers: needs MinIO and librdkafka"]
fn librdkafka_on_s3() -> anyhow::Result<()> {
    briefly_on(Product::Minio)
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_on_s3_under_outages() -> anyhow::Result<()> {
    three_brokers_on(Product::Minio)
}

#[test]
#[ignore = "stage cluster: needs real clients"]
fn three_brokers_with_an_archive_under_outages() -> anyhow::Result<()> {
    let seconds = env_number("FENCEPOST_PIPES_SECONDS", scaled(60, 600))?.try_into()?;
    let scenario = Scenario {
        store: Some(Product::Postgres),
        has_archive: true,
        has_cleanup: true,
        ..outages(THREE, 2, seconds)?
    };
    run_scenario(Kind::Cluster, scenario)
}

/// Three outages upgrade the brokers one by one, and the fourth kills an upgraded one.
fn upgrade(release: &'static str, store: Option<Product>, has_state: bool) -> anyhow::Result<()> {
    let scenario = Scenario {
        store,
        has_state,
        release: Some(release),
        client_kills: 0,
        ..outages(&THREE[..2], 2, 60)?
    };
    run_scenario(Kind::Cluster, scenario)
}

#[test]
#[ignore = "stage upgrade: needs the released binary"]
fn rolling_upgrade_from_48de67d_on_the_journal() -> anyhow::Result<()> {
    upgrade("48de67d", None, false)
}

#[test]
#[ignore = "stage upgrade: needs the released binary and PostgreSQL"]
fn rolling_upgrade_from_48de67d_on_postgres() -> anyhow::Result<()> {
    upgrade("48de67d", Some(Product::Postgres), false)
}

#[test]
#[ignore = "stage upgrade: needs the released binary"]
fn rolling_upgrade_from_e6f2165a_on_the_journal() -> anyhow::Result<()> {
    upgrade("e6f2165a", None, false)
}

#[test]
#[ignore = "stage upgrade: needs the released binary and PostgreSQL"]
fn rolling_upgrade_from_e6f2165a_with_state_on_postgres() -> anyhow::Result<()> {
    upgrade("e6f2165a", Some(Product::Postgres), true)
}

#[test]
#[ignore = "stage upgrade: needs the released binary, PostgreSQL and MinIO"]
fn rolling_upgrade_from_e6f2165a_with_state_on_s3() -> anyhow::Result<()> {
    upgrade("e6f2165a", Some(Product::Minio), true)
}

#[test]
#[ignore = "stage upgrade: needs the released binary"]
fn rolling_upgrade_from_95c3fd0c_on_the_journal() -> anyhow::Result<()> {
    upgrade("95c3fd0c", None, false)
}

#[test]
#[ignore = "stage upgrade: needs the released binary and PostgreSQL"]
fn rolling_upgrade_from_95c3fd0c_with_state_on_postgres() -> anyhow::Result<()> {
    upgrade("95c3fd0c", Some(Product::Postgres), true)
}

#[test]
#[ignore = "stage upgrade: needs the released binary, PostgreSQL and MinIO"]
fn rolling_upgrade_from_95c3fd0c_with_state_on_s3() -> anyhow::Result<()> {
    upgrade("95c3fd0c", Some(Product::Minio), true)
}

#[test]
#[ignore = "stage upgrade: needs the released binary"]
fn one_broker_of_e6f2165a_grows_to_three() -> anyhow::Result<()> {
    let scenario = Scenario {
        release: Some("e6f2165a"),
        sizes: &[1, 3],
        has_cleanup: true,
        broker_kills: 3,
        ..outages(&THREE[..2], 2, 90)?
    };
    run_scenario(Kind::Cluster, scenario)
}

#[test]
#[ignore = "stage cluster: needs PostgreSQL"]
fn one_stateless_broker_grows_to_six_and_shrinks_to_two() -> anyhow::Result<()> {
    let scenario = Scenario {
        store: Some(Product::Postgres),
        has_state: true,
        sizes: &[1, 6, 2],
        has_cleanup: true,
        broker_kills: 3,
        ..outages(&THREE[..2], 2, scaled(90, 150))?
    };
    run_scenario(Kind::Cluster, scenario)
}

/// Every fault of the hosts, and then a kill, a pause and a rolling restart.
fn on_hosts(hosts: Hosts, store: Option<Product>) -> anyhow::Result<()> {
    let count = env_number("FENCEPOST_PIPES_KILLS", hosts.faults() as u64 + 3)?;
    let seconds = u16::try_from(count * 15)?;
    let (clients, records_a_second) = match hosts {
        // The guest has one slow CPU.
        Hosts::Nfs(_) => (&THREE[..1], 40),
        Hosts::Network | Hosts::Stateless(_) => (&THREE[..2], 200),
    };
    let scenario = Scenario {
        records: usize::from(seconds) * records_a_second,
        has_cleanup: true,
        store,
        ..outages(clients, 2, seconds)?
    };
    run_on_hosts(hosts, scenario)
}

fn run_on_hosts(hosts: Hosts, mut scenario: Scenario) -> anyhow::Result<()> {
    scenario.hosts = Some(hosts);
    hosts.enter(|dir| {
        let report = run(Kind::Cluster, scenario, dir)?;
        println!("{report:?}");
        let has_aborts = report.clients.iter().any(|(_, _, aborted, _)| *aborted > 0);
        ensure!(has_aborts, "no transaction was aborted");
        Ok(())
    })
}

#[test]
#[ignore = "stage hosts: needs root and librdkafka"]
fn three_brokers_on_nfs_4() -> anyhow::Result<()> {
    on_hosts(nfs::VERSION_4, None)
}

#[test]
#[ignore = "stage hosts: needs root and librdkafka"]
fn three_brokers_on_nfs_3() -> anyhow::Result<()> {
    on_hosts(nfs::VERSION_3, None)
}

#[test]
#[ignore = "stage hosts: needs root, clients and PostgreSQL"]
fn network_partitions_on_postgres() -> anyhow::Result<()> {
    on_hosts(Hosts::Network, Some(Product::Postgres))
}

#[test]
#[ignore = "stage hosts: needs root, clients and MinIO"]
fn network_partitions_on_s3() -> anyhow::Result<()> {
    on_hosts(Hosts::Network, Some(Product::Minio))
}

/// The faults with the indexes `short`, or every fault twice in the long form. To repeat a part of
/// the run, set `FENCEPOST_PIPES_FIRST_OUTAGE`, and the count in `FENCEPOST_PIPES_KILLS`.
fn stateless_under_outages(store: Product, short: Range<u64>) -> anyhow::Result<()> {
    let all = 2 * stateless::FAULTS.len();
    let Range { start, end } = scaled(short, 0..all as u64);
    let first = env_number("FENCEPOST_PIPES_FIRST_OUTAGE", start)?.try_into()?;
    let count = env_number("FENCEPOST_PIPES_KILLS", end - start)?.try_into()?;
    let faults = stateless::FAULTS.into_iter().cycle();
    let faults: Vec<_> = faults.skip(first).take(count).collect();
    let scenario = Scenario {
        broker_kills: count,
        has_cleanup: true,
        store: Some(store),
        ..outages(&THREE[..2], 2, (scaled(390, 600) * count / all).try_into()?)?
    };
    run_on_hosts(Hosts::Stateless(faults.leak()), scenario)
}

#[test]
#[ignore = "stage hosts: needs root, clients and servers"]
fn stateless_on_postgres_under_outages() -> anyhow::Result<()> {
    stateless_under_outages(Product::Postgres, 0..7)
}

#[test]
#[ignore = "stage hosts: needs root, clients and servers"]
fn stateless_on_s3_under_outages() -> anyhow::Result<()> {
    stateless_under_outages(Product::Minio, 7..stateless::FAULTS.len() as u64)
}

#[test]
#[ignore = "stage stateless: needs root, clients and PostgreSQL"]
fn stateless_through_a_kill_a_partition_a_pause_and_a_failover() -> anyhow::Result<()> {
    let faults = &stateless::FAULTS[..4];
    let scenario = Scenario {
        broker_kills: faults.len(),
        client_kills: 0,
        store: Some(Product::Postgres),
        ..outages(&THREE[..2], 2, 30)?
    };
    run_on_hosts(Hosts::Stateless(faults), scenario)
}
