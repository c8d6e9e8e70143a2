//! A complete engine that keeps its rows in memory, and a run of the conformance suite against it:
//!
//! ```text
//! cargo run -p store-adapter --features conformance --example engine
//! ```
//!
//! To serve Kafka clients from it, pass `Arc::new(RemoteStore::new(Env::real(), engine))` to
//! `gateway::Gateway::builder().store(..)`.

#![allow(clippy::print_stdout, reason = "an example's output")]

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use parking_lot::Mutex;
use store_adapter::conformance::{Harness, points};
use store_adapter::ids::ShardId;
use store_adapter::remote::{
    Claim, Engine, GroupCommit, LogMetadata, Logs, RemoteStore, Row, RowSpan,
};
use store_adapter::runtime::Env;
use store_adapter::store::{BatchRange, LogStore, StoreError, StoreFuture};

#[derive(Debug)]
struct Log {
    head: LogMetadata,
    rows: BTreeMap<i64, Row>,
    parts: BTreeMap<i64, BatchRange>,
}

#[derive(Debug, Default)]
struct Shard {
    claim: Option<Claim>,
    round: i64,
    logs: BTreeMap<i64, Log>,
}

/// The mutex stands in for a database's transactions.
#[derive(Debug, Clone, Default)]
pub struct InMemory(Arc<Mutex<BTreeMap<ShardId, Shard>>>);

impl InMemory {
    fn with<T: Send + 'static>(
        &self,
        shard: ShardId,
        work: impl FnOnce(&mut Shard) -> Result<T, StoreError>,
    ) -> StoreFuture<'_, T> {
        Box::pin(ready(work(self.0.lock().entry(shard).or_default())))
    }
}

impl Engine for InMemory {
    fn claim(&self, claim: Claim) -> StoreFuture<'_, (i64, Logs)> {
        self.with(claim.shard, |shard| {
            if shard.claim.is_some_and(|stored| stored.owner > claim.owner) {
                return Err(StoreError::Fenced);
            }
            shard.claim = Some(claim);
            let logs = shard.logs.values().filter(|log| !log.head.is_deleted);
            let logs = logs.map(|log| (log.head.clone(), log.parts.values().copied().collect()));
            Ok((shard.round, logs.collect()))
        })
    }

    fn commit<'a>(&'a self, round: &'a GroupCommit) -> StoreFuture<'a, ()> {
        self.with(round.claim.shard, |shard| {
            if shard.claim != Some(round.claim) {
                return Err(StoreError::Fenced);
            }
            if round.number <= shard.round {
                return Ok(());
            }
            shard.round = round.number;
            for change in &round.changes {
                let log = shard.logs.entry(change.head.number).or_insert_with(|| Log {
                    head: change.head.clone(),
                    rows: BTreeMap::new(),
                    parts: BTreeMap::new(),
                });
                log.head = change.head.clone();
                if let Some(cleared) = &change.cleared {
                    log.rows.retain(|key, _| !cleared.contains(key));
                    log.parts.retain(|key, _| !cleared.contains(key));
                }
                log.rows
                    .extend(change.rows.iter().map(|row| (row.piece.last, row.clone())));
                log.parts
                    .extend(change.parts.iter().map(|part| (part.base, *part)));
            }
            Ok(())
        })
    }

    fn fetch(&self, span: RowSpan) -> StoreFuture<'_, Vec<Row>> {
        self.with(span.shard, |shard| {
            let rows = shard
                .logs
                .get(&span.log)
                .map(|log| log.rows.range(span.keys));
            Ok(rows
                .into_iter()
                .flatten()
                .map(|(_, row)| row.clone())
                .collect())
        })
    }

    fn sweep(&self, shard: ShardId) -> StoreFuture<'_, bool> {
        self.with(shard, |shard| {
            shard.logs.retain(|_, log| !log.head.is_deleted);
            for Log { head, rows, parts } in shard.logs.values_mut() {
                rows.retain(|key, _| *key >= head.bounds.start);
                parts.retain(|_, part| part.last >= head.bounds.start);
            }
            Ok(false)
        })
    }
}

/// This harness can simulate neither a kill nor a power failure, so those tests end early.
impl Harness for InMemory {
    fn env(&self) -> Env {
        Env::real()
    }

    fn broker(&self) -> Arc<dyn LogStore> {
        Arc::new(RemoteStore::new(self.env(), self.clone()))
    }

    fn kill(&self, _: &Arc<dyn LogStore>) -> bool {
        false
    }

    fn power_cut(&self, _: u64) -> bool {
        false
    }

    fn syncs(&self) -> Option<u64> {
        None
    }
}

#[tokio::main]
async fn main() {
    for point in points() {
        (point.run)(&InMemory::default()).await;
        println!("passed {point:?}");
    }
}

#[test]
fn example_engine_passes_conformance_suite() {
    main();
}
