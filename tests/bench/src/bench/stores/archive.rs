//! What a move, a takeover and a recovery cost as the archive grows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use blackbox::cluster::Cluster;
use blackbox::migration::command;
use blackbox::process::output;
use blackbox::raw::route::{self, Role};
use blackbox::servers::proxy::http::{Action, HttpProxy};
use blackbox::servers::relay::Relay;
use blackbox::servers::{Server, credentials};
use blackbox::wallclock::{eventually, now};

use super::{Brokers, load, url};

#[tokio::main(flavor = "current_thread")]
async fn leaders(cluster: &Cluster) -> Vec<Option<usize>> {
    let bootstrap = cluster.brokers[0].address();
    let mut all = Vec::new();
    for partition in 0..16 {
        let found = route::find(&bootstrap, Role::Partition("t", partition)).await;
        all.push(found.ok().map(|it| it.0));
    }
    all
}

impl Brokers<'_> {
    /// Archives `mb` on one broker, and moves half of that to a second one.
    pub(super) fn history(&mut self, mb: u64) -> Result<()> {
        let Some(bucket) = self.server.archive.get().cloned() else {
            return Ok(());
        };
        let store = format!("history_{mb}");
        let data = self.dir.join(&store);
        let server = Arc::clone(&self.server);
        let number = |sql: &str| -> Result<f64> {
            let text = server.sql(&format!("SET search_path = {store}; SELECT {sql}"))?;
            Ok(text.parse()?)
        };
        let link = Relay::start(([127, 0, 0, 1], bucket.relay.port()).into(), Duration::ZERO)?;
        let mut options = [self.options(&store)?, self.options(&store)?];
        options[1].overrides[0] = format!("archive={}", bucket.url_at(link.port(), &store));
        let mut cluster = Cluster::default();
        cluster.resize(1, &data, |id| options[id].clone())?;
        let produce = format!("produce --topic t --bytes {mb}000000");
        load(&cluster.brokers[0], &produce)?;
        eventually("all is archived", || {
            number("count(*) FROM batches").is_ok_and(|it| it < 1.0)
        });
        cluster.resize(2, &data, |id| options[id].clone())?;

        let wal = "pg_current_wal_lsn() - '0/0'";
        let wal_before = number(wal)?;
        let traffic = bucket.relay.meter();
        cluster.retry("rebalance --execute")?;
        eventually("the sources are removed", || {
            let rest = "(SELECT count(*) FROM batches) + (SELECT count(*) - 16 FROM archive_logs)";
            number(rest).is_ok_and(|it| it < 1.0) && leaders(&cluster).contains(&Some(1))
        });
        let moved = "sum(size) FROM archive_runs JOIN logs USING (shard, log) WHERE partition > 15";
        let moved = number(moved)?;
        let uploaded = traffic().uploaded as f64;
        let written = number(wal)? - wal_before;

        link.set_cut(true);
        let began = now();
        eventually("broker 0 takes over", || {
            leaders(&cluster).iter().all(|it| *it == Some(0))
        });
        let takeover = began.elapsed().as_secs_f64();
        link.set_cut(false);

        cluster.stop(1).and_then(|()| cluster.stop(0))?;
        std::fs::remove_dir_all(&data)?;
        let gets = self.count_gets_of_recovery(&bucket, &store)?;
        for (label, value) in [
            ("moved, MB", moved / 1e6),
            ("bytes uploaded per 1,000 moved", 1e3 * uploaded / moved),
            ("bytes of WAL per 1,000 moved", 1e3 * written / moved),
            ("takeover from a broker without the bucket, s", takeover),
            ("GETs of a recovery without the state", gets.into()),
        ] {
            (self.table).add(&format!("archive of {mb} MB: {label}"), vec![value])?;
        }
        Ok(())
    }

    /// They include the pages of listings.
    fn count_gets_of_recovery(&self, bucket: &Server, store: &str) -> Result<u32> {
        let gets = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&gets);
        let proxy = HttpProxy::start(bucket.relay.port(), move |request| {
            counter.fetch_add(request.is("GET", "").into(), Ordering::Relaxed);
            Action::Forward
        })?;
        let cluster = (self.server).sql(&format!("SELECT cluster_id FROM {store}.format"))?;
        let mut recover = command(&format!(
            "store recover --execute --original-is-gone --cluster-id={cluster} --store {} \
             --archive {}",
            url(&self.server, store),
            bucket.url_at(proxy.port, store)
        ));
        recover.arg("--data-dir").arg(self.dir.join(store));
        output(recover.envs(credentials()))?;
        Ok(gets.load(Ordering::Relaxed))
    }
}
