//! `fencepost store recover`: makes the data directory (the volume) agree with a PostgreSQL or S3
//! store, after the directory was lost or either was restored. It scans every shard (the logs of a
//! set of partitions) for topics, producers and open transactions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use coordinator::service::cluster::{StoreContents, recover};
use serde::Serialize;
use store_adapter::batch::BatchHeader;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{OwnerEpoch, ProducerId, ShardId};
use store_adapter::local::ProcHost;
use store_adapter::offline::{OfflineLog, layouts};
use store_adapter::remote::forget_commit_counts;
use store_adapter::runtime::Env;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::{MemoryVolume, Overlay, PosixVolume, Volume};

use super::shard::{Shard, cluster_id, parse_server};
use super::{log_name, to_failure};
use crate::output::{Failure, Format, Row, help, render};

#[derive(Debug, Clone, Args)]
pub(super) struct Recover {
    /// ID of the store's cluster, if the data directory is empty
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Make the changes, and accept any loss. Without it, they are only listed
    #[arg(long)]
    execute: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

#[derive(Debug, Default, Serialize)]
struct Change {
    kind: &'static str,
    name: String,
    what: String,
}

impl Row for Change {
    const HEADINGS: &'static [&'static str] = &["KIND", "NAME", "WHAT"];

    fn cells(&self) -> Vec<String> {
        vec![self.kind.to_owned(), self.name.clone(), self.what.clone()]
    }
}

impl Recover {
    pub(super) fn help(&self) -> Option<Result<String, Failure>> {
        (self.format == Format::Help).then(help::<Change>)
    }

    pub(super) async fn run(&self, env: &Env, dir: &Path, url: &str) -> Result<String, Failure> {
        let existing: Arc<dyn Volume> = if dir.exists() {
            Arc::new(PosixVolume::existing(dir).map_err(|error| to_failure(&error))?)
        } else {
            Arc::new(MemoryVolume::new())
        };
        let local_shards = layouts(&existing)
            .await
            .map_err(|error| to_failure(&error))?;
        if !local_shards.is_empty() {
            return Err(to_failure(&"this data directory has a local store"));
        }
        let cluster = self.cluster(cluster_id(&*existing).await?)?;
        let run = async |volume, contents: &StoreContents| {
            let changes = recover(env, (&volume, Arc::new(ProcHost)), &cluster, contents);
            changes.await.map_err(|error| to_failure(&error))
        };
        // An overlay keeps all writes in memory, which gives a dry run.
        let overlay = || -> Arc<dyn Volume> { Arc::new(Overlay::new(Arc::clone(&existing))) };
        // Fail on a running broker or a corrupt file now, before the long scan or any change.
        run(overlay(), &StoreContents::default()).await?;
        let (shards, mismatches) = Shard::remote(env, &cluster, url, Some(&existing)).await?;
        let (mut contents, mut open_txns) = (StoreContents::default(), Vec::new());
        for shard in &shards {
            for log in shard.logs() {
                open_txns.extend(scan(shard, log, &mut contents).await?);
            }
        }
        let changes = if self.execute {
            // `true`: the store must already exist on the server.
            let store = parse_server(url)?.store(env.clone(), true);
            let store = store.map_err(|error| to_failure(&error))?;
            for shard in shards.iter().map(Shard::id) {
                let epoch = fence_owner(&store, shard)
                    .await
                    .map_err(|error| to_failure(&error))?;
                contents.add_shard(shard, epoch);
            }
            let volume = PosixVolume::open(dir)
                .map_err(|error| to_failure(&error))?
                .into_volume();
            let changes = run(volume.clone(), &contents).await?;
            // Brokers leave a shard offline if the volume's count of its commits differs from the
            // store's (INV-S7). Removing the counts accepts the store as it is.
            let forgotten = forget_commit_counts(&*volume).await;
            forgotten.map_err(|error| to_failure(&error))?;
            changes
        } else {
            run(overlay(), &contents).await?
        };
        let changes = changes.into_iter().map(|it| Change {
            kind: it.kind,
            name: it.name,
            what: it.what,
        });
        let mismatches = mismatches.into_iter().map(|(shard, what)| Change {
            kind: "shard",
            name: shard.0.to_string(),
            what,
        });
        let rows: Vec<_> = mismatches.chain(changes).chain(open_txns).collect();
        let mut text = render(&rows, self.format)?;
        if matches!(self.format, Format::Table | Format::Wide) {
            text.push_str(if self.execute {
                "Raised every leader epoch. Start the brokers.\n"
            } else {
                "Nothing was changed. Pass --execute to accept the store as it is.\n"
            });
        }
        Ok(text)
    }

    fn cluster(&self, stored_id: Option<String>) -> Result<String, Failure> {
        match (stored_id, &self.cluster_id) {
            (Some(stored_id), Some(flag_id)) if stored_id != *flag_id => {
                Err(Failure::Usage(format!(
                    "the data directory belongs to cluster {stored_id}, not to {flag_id}; if a \
                 rejected startup created it, empty it and retry"
                )))
            }
            (stored_id, flag_id) => stored_id.or(flag_id.clone()).ok_or_else(|| {
                let reason = "the data directory holds no cluster; pass the store's --cluster-id";
                Failure::Usage(reason.to_owned())
            }),
        }
    }
}

/// Fences the broker that last owned the shard, by opening it with a higher owner epoch, which is
/// returned. The last epoch is unknown, so the guess doubles until the store accepts it.
async fn fence_owner(store: &dyn LogStore, shard: ShardId) -> Result<u32, StoreError> {
    let mut owner = OwnerEpoch::default();
    loop {
        let higher = owner.assignment.checked_mul(2).ok_or(StoreError::Fenced)?;
        owner.assignment = higher.max(2);
        match store.open_shard(shard, owner).await {
            Err(StoreError::Fenced) => {}
            Err(error) => return Err(error),
            Ok(_) => return store.close_shard(shard).await.map(|()| owner.assignment),
        }
    }
}

/// Reads a whole log into `contents`, and returns its open transactions.
async fn scan(
    shard: &Shard,
    log: &OfflineLog,
    contents: &mut StoreContents,
) -> Result<Vec<Change>, Failure> {
    let (epoch, end) = (log.epoch.map_or(0, |it| it.0), log.bounds.end);
    contents.add_log((log.id, shard.id()), &log.name, epoch, end);
    let (mut open_txns, mut next) = (BTreeMap::new(), log.bounds.start);
    while next < end {
        let read_failed = |reason: &dyn std::fmt::Display| {
            Failure::Rejected(format!(
                "failed to read {} at offset {next}: {reason}",
                log_name(log)
            ))
        };
        let batches = shard.batches(log.id, next).await;
        let batches = batches.map_err(|error| read_failed(&error))?;
        for batch in &batches {
            let header = BatchHeader::read(&batch.bytes).map_err(|error| read_failed(&error))?;
            let (id, marker) = (header.producer_id, EndTxnMarker::read(&batch.bytes));
            // Unlike Kafka's, a marker carries the coordinator's number for the transaction.
            let txn_seq = marker.and_then(|it| it.txn_seq).unwrap_or(0);
            let txn_seq = header.is_transactional().then_some(txn_seq);
            contents.add_batch(id, header.producer_epoch, txn_seq);
            if marker.is_some() {
                open_txns.remove(&id);
            } else if header.is_transactional() && header.records_count > 0 {
                open_txns.entry(id).or_insert(header.base_offset);
            }
        }
        let last = batches
            .last()
            .ok_or_else(|| read_failed(&"no batch found"))?;
        next = last.last_offset + 1;
    }
    for id in open_txns.keys() {
        contents.add_open_transaction(*id);
    }
    let unknown = |(id, offset): (ProducerId, i64)| Change {
        kind: "transaction",
        name: format!("{}-{}", log.name, log.id.partition),
        what: format!("outcome unknown: producer {}, start offset {offset}", id.0),
    };
    Ok(open_txns.into_iter().map(unknown).collect())
}
