//! A cluster that changes its size, and is rebalanced while its brokers are killed and paused.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::flights::deadline::pause;
use crate::http;

pub(super) fn resize(cluster: &mut Cluster, size: usize, data_dir: &Path) -> Result<()> {
    if cluster.brokers[0].options().binary.take().is_some() {
        cluster.roll()?;
    }
    let mut options = cluster.brokers[0].options().clone();
    options.args.clear();
    cluster.resize(size, data_dir, |_| options.clone())?;
    for (throttle, fault) in [
        (20_000, Cluster::kill as fn(&mut Cluster, usize) -> _),
        (10_000_000, Cluster::pause),
    ] {
        let admin = cluster.brokers[0].admin_address();
        let body = format!(r#"{{"throttle": {throttle}}}"#);
        let plan = http::call(
            &admin,
            "POST",
            "/api/v1/cluster/rebalance",
            Some(&body),
            &[],
        )?;
        ensure!(plan.status == 200, "{}", plan.body);
        let plan = plan.json();
        println!("{size} brokers: {}", plan["moves"]);
        pause(Duration::from_millis(300));
        fault(
            cluster,
            plan["moves"][0]["from"].as_u64().unwrap_or(0).try_into()?,
        )?;
        cluster.await_takeover()?;
        cluster.heal()?;
        cluster.await_balance()?;
    }
    // The first ends the moves in progress, whose brokers may have been down.
    for _ in 0..2 {
        cluster.retry("rebalance --execute")?;
    }
    let shards_max = 5 * size;
    // A rebalance that had nothing to merge may add a shard, which the next one merges.
    if in_use(&cluster.status()?["shards"]) > shards_max {
        cluster.retry("rebalance --execute")?;
    }
    let status = cluster.status()?;
    ensure!(
        in_use(&status["members"]) == size && in_use(&status["shards"]) <= shards_max,
        "{status}"
    );
    cluster.ensure_no_corruption()
}

/// How many of these brokers or shards have partitions.
fn in_use(list: &Value) -> usize {
    let entries = list.as_array().into_iter().flatten();
    entries.filter(|it| it["partitions"] != 0).count()
}
