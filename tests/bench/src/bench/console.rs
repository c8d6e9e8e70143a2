//! The console on a broker with 100,000 transactional ids and 10,000 partitions, and the rate of
//! transactions with and without an open console. `--quick` measures only the pages.

#![allow(clippy::cast_precision_loss, reason = "reported to three digits")]

use std::time::Duration;

use anyhow::{Result, ensure};

use super::Args;
use super::cluster::Load;
use super::driver::Workload;
use super::table::Table;
use super::warm_up::warm_up;
use blackbox::flights::deadline::{Deadline, pause};
use blackbox::gatewayproc::{self, Gateway, GatewayOptions};
use blackbox::raw::batch::{BatchSpec, Record};
use blackbox::raw::{RawClient, group, ops, txn};

const TOPICS: usize = 100;
const PARTITIONS: u16 = 100;
const PAGES: [&str; 14] = [
    "/",
    "/ui/stuck",
    "/ui/transactions",
    "/ui/transactions?id_contains=999&sort=-updated",
    "/ui/transactions/id-0",
    "/ui/topics",
    "/ui/topics/topic-0",
    "/ui/topics/topic-0/partitions/0",
    "/ui/groups",
    "/ui/groups/group-0",
    "/ui/cluster",
    "/ui/audit",
    "/ui/config",
    "/metrics",
];
/// The shortest pause of the console's script between two refreshes.
const REFRESH: Duration = Duration::from_secs(2);

/// Each topic gets a group, and one open transaction that blocks all its partitions.
async fn fill(address: &str) -> Result<()> {
    let client = &mut RawClient::connect(address).await?;
    let ids: Vec<_> = (0..100_000).map(|n| format!("id-{n}")).collect();
    let sessions = txn::init_producer_ids(client, &ids, 900_000).await?;
    for (n, (id, session)) in ids.iter().zip(sessions).take(TOPICS).enumerate() {
        let (topic, partitions) = (format!("topic-{n}"), 0..i32::from(PARTITIONS));
        let batch = BatchSpec {
            producer_id: session.0,
            producer_epoch: session.1,
            base_sequence: 0,
            attributes: txn::TRANSACTIONAL,
            records: vec![Record::value(vec![b'x'; 100]); 20],
            ..BatchSpec::default()
        };
        let mut request = txn::produce_request(id, &topic, 0, batch.build());
        let data = &mut request.topic_data[0].partition_data;
        *data = partitions
            .clone()
            .map(|n| data[0].clone().with_index(n))
            .collect();
        for partition in &client.call(&request, 12).await?.responses[0].partition_responses {
            ops::check(partition.error_code, "Produce")?;
        }
        let offsets: Vec<_> = partitions.map(|partition| (partition, 0)).collect();
        group::commit(client, &format!("group-{n}"), ("", -1), &topic, &offsets).await?;
    }
    Ok(())
}

/// The time to receive a page, in ms.
fn fetch(admin: &str, path: &str) -> Result<f64> {
    let clock = Deadline::after(Duration::from_mins(1));
    let status = blackbox::http::get(admin, path)?.status;
    ensure!(status == 200, "{path}: {status}");
    Ok(clock.elapsed().as_secs_f64() * 1e3)
}

/// Refreshes the overview `times` times.
fn watch(admin: &str, times: u32) -> Result<()> {
    (0..times).try_for_each(|_| fetch(admin, "/").map(|_| pause(REFRESH)))
}

pub(super) fn measure(args: &Args) -> Result<String> {
    let dir = (args.dir.as_ref()).map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
    let (dir, mut table) = (dir.path(), Table::default());
    let options = GatewayOptions {
        binary: Some(gatewayproc::build("release")?),
        ..GatewayOptions::default()
    };
    let broker = Gateway::start(&dir.join("data"), &options)?;
    let (admin, mut load) = (broker.admin_address(), Load::start(broker.address(), dir)?);
    if !args.quick {
        warm_up(true, |_| load.txn_rate(args.seconds()))?;
        let mut rate = |refreshes| {
            // Refreshes begin after two seconds, and end with the run.
            let outcome = load.run(Workload::new(16, 10), 10, || watch(&admin, refreshes))?;
            anyhow::Ok(outcome.counted as f64 / 10.0)
        };
        let pairs = (0..args.runs.max(1)).map(|_| Ok([rate(0)?, rate(4)?]));
        let pairs = pairs.collect::<Result<Vec<_>>>()?;
        for (index, console) in ["closed", "open"].into_iter().enumerate() {
            let rates = pairs.iter().map(|pair| pair[index]).collect();
            table.add(
                &format!("Transactions per second, console {console}"),
                rates,
            )?;
        }
        table.measure("`/` after that load, ms", 21, || fetch(&admin, "/"))?;
    }
    for n in 0..TOPICS {
        load.create(&format!("topic-{n}"), PARTITIONS)?;
    }
    load.runtime.block_on(fill(&broker.address()))?;
    // Until the transactions count as stuck.
    pause(Duration::from_secs(5));
    for path in PAGES {
        table.measure(&format!("`{path}`, ms"), 21, || fetch(&admin, path))?;
    }
    table.finish(dir)
}
