//! Time and memory of one broker at the usual size and at ten times that size.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio::runtime::{Builder, Runtime};

use super::client::{Client, loadgen};
use super::results::{digits, table};
use super::subject::{Running, Subject};
use super::transactions::INPUT;
use super::{Args, MIB_BYTES, commits, machine, progress};
use blackbox::raw::{RawClient, group, txn};
use blackbox::wallclock::{now, pause, poll_until};

#[derive(Debug, Clone, Copy)]
enum Dimension {
    Partitions,
    Ids,
    Groups,
    Connections,
    /// Megabytes, spread evenly over the given number of partitions.
    Stored(u32),
}

/// What grows, its name, and its usual number.
const CASES: [(Dimension, &str, usize); 6] = [
    (Dimension::Partitions, "partitions", 1_000),
    (Dimension::Ids, "transactional IDs", 10_000),
    (Dimension::Groups, "groups", 1_000),
    (Dimension::Connections, "connections", 500),
    (Dimension::Stored(16), "MB in 16 partitions", 1_000),
    (Dimension::Stored(10_000), "MB in 10000 partitions", 1_000),
];
/// Connections that create IDs and groups.
const CREATORS: usize = 16;
const IDLE: Duration = Duration::from_secs(3);

pub(super) fn measure(args: &Args) -> Result<String> {
    args.check_only(&CASES.map(|case| case.1.to_owned()))?;
    let dir = args.data_dir()?;
    let mut rows = vec![row(&dir, "empty".to_owned(), None, args.seconds())?];
    for (dimension, name, usual) in CASES.into_iter().filter(|case| args.wants(case.1)) {
        let usual = if args.quick { usual / 10 } else { usual };
        for count in [usual, 10 * usual] {
            rows.push(row(
                &dir,
                format!("{count} {name}"),
                Some((dimension, count)),
                args.seconds(),
            )?);
        }
    }
    let head = [
        "Size",
        "Creation, s",
        "Memory, MiB",
        "Idle CPU, %",
        "Transactions/s",
        "Restart, s",
        "Memory after it, MiB",
    ];
    let table = table(&head.map(str::to_owned), rows.into_iter());
    Ok(format!("{}\n{table}", machine::describe(&dir)?))
}

fn row(
    dir: &Path,
    name: String,
    size: Option<(Dimension, usize)>,
    seconds: u64,
) -> Result<Vec<String>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut broker = Running::start(Subject::Fencepost, dir)?;
    let address = broker.address();
    Client::new(address.clone())?.create_topic(INPUT.0, INPUT.1)?;
    runtime.block_on(probe(&address))?;
    let begin = now();
    let dimension = size.map(|(dimension, count)| grow(&runtime, &address, dimension, count));
    let _connections = dimension.transpose()?;
    let creation = (now() - begin).as_secs_f64();
    let memory =
        |broker: &mut Running| anyhow::Ok(broker.process().rss_bytes()? as f64 / MIB_BYTES);
    // Background work after the creation, such as snapshots, must not count as idle CPU.
    pause(IDLE);
    let before = broker.usage()?;
    pause(Duration::from_secs(seconds));
    let idle = broker.usage()?.per(&before, seconds as f64).cpu_us / 1e4;
    let full = memory(&mut broker)?;
    let load = format!(
        "transact --topic load --partitions 16 --ids 16 --connections 16 --record-bytes 100 \
         --warmup-seconds 0.5 --seconds {seconds}"
    );
    let rate = loadgen(&address, &load)?.requests_per_second();
    broker.process().kill()?;
    let begin = now();
    broker.restart()?;
    let serves = || runtime.block_on(probe(&broker.address())).is_ok();
    let is_back = poll_until(Duration::from_mins(2), Duration::from_millis(2), serves);
    ensure!(is_back, "{name}: the broker does not serve after a restart");
    let restart = (now() - begin).as_secs_f64();
    pause(IDLE);
    let figures = [creation, full, idle, rate, restart, memory(&mut broker)?];
    let row: Vec<String> = [name].into_iter().chain(figures.map(digits)).collect();
    progress(&row.join(", "));
    Ok(row)
}

/// Starts a transactional producer and commits an offset.
async fn probe(address: &str) -> Result<()> {
    let mut client = RawClient::connect(address).await?;
    txn::await_coordinator(&mut client, "probe").await?;
    group::await_coordinator(&mut client, "probe").await?;
    create(&mut client, Dimension::Ids, &["probe".to_owned()]).await?;
    create(&mut client, Dimension::Groups, &["probe".to_owned()]).await
}

/// Returns the connections that must stay open.
fn grow(
    runtime: &Runtime,
    address: &str,
    dimension: Dimension,
    count: usize,
) -> Result<Vec<RawClient>> {
    match dimension {
        Dimension::Partitions => {
            Client::new(address.to_owned())?.create_topic("many", count.try_into()?)?;
        }
        Dimension::Stored(partitions) => {
            let fill = format!(
                "produce --topic many --partitions {partitions} --connections 4 --batch-bytes \
                 12288 --batches-per-request 16 --bytes {count}000000"
            );
            loadgen(address, &fill)?;
        }
        Dimension::Ids | Dimension::Groups => {
            let names: Vec<String> = (0..count).map(|number| format!("idle-{number}")).collect();
            let parts = names.chunks(count.div_ceil(CREATORS)).map(async |names| {
                create(&mut RawClient::connect(address).await?, dimension, names).await
            });
            runtime.block_on(try_join_all(parts))?;
        }
        Dimension::Connections => {
            let connect = async || {
                let mut client = RawClient::connect(address).await?;
                let found = group::await_coordinator(&mut client, "probe").await;
                found.map(|()| client)
            };
            return (0..count).map(|_| runtime.block_on(connect())).collect();
        }
    }
    Ok(Vec::new())
}

/// Creates transactional IDs or groups.
async fn create(client: &mut RawClient, dimension: Dimension, names: &[String]) -> Result<()> {
    if let Dimension::Ids = dimension {
        return txn::init_producer_ids(client, names, 60_000)
            .await
            .map(drop);
    }
    for name in names {
        commits::send(client, name, 1).await?;
        commits::receive(client).await?;
    }
    Ok(())
}
