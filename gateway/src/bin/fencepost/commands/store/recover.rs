//! `fencepost store recover` and `volume recover`: make the volume agree with a PostgreSQL or S3
//! store, after the volume was lost or either was restored. It scans every shard (the logs of a
//! set of partitions) for topics, producers and open transactions.

use std::sync::Arc;

use clap::Args;
use coordinator::service::cluster::{StoreContents, recover};
use coordinator::volume::format::{AssignmentFile, Format as _, decode};
use coordinator::volume::layout::StateFile;
use gateway_commands::checks::{Check, Policy, Verdict, require};
use gateway_commands::output::{Columns, Failure, Format, Row, help, render};
use serde::Serialize;
use store_adapter::ids::{LogId, OwnerEpoch, ProducerEpoch, ShardId};
use store_adapter::offline::{Finding, layouts};
use store_adapter::remote::forget_commit_counts;
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::archive::Depth;
use store_adapter::store::{LogStore, StoreError};
use store_adapter::volume::{MemoryVolume, Overlay, Volume, VolumeStatus};

use super::location::{Location, host_for};
use super::loss::{Holes, Repair, holes};
use super::producers::{Scan, scan};
use super::shard::{Shard, cluster_id, parse_server};
use super::{archive, ensure_stopped, to_failure};

const ORIGINAL_IS_GONE: &str = "original-is-gone";
const ACCEPT_MISSING: &str = "accept-missing-objects";

#[derive(Debug, Clone, Args)]
#[group(skip)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub(crate) struct Recover {
    /// ID of the store's cluster, if the data directory or state is empty
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Make the changes, and accept any loss. Without it, they are only listed
    #[arg(long)]
    execute: bool,
    /// Allow --archive to name a prefix that a cluster has used, instead of a copy of it. That
    /// cluster must never run again, unless it is the one being recovered
    #[arg(long)]
    original_is_gone: bool,
    /// Give up the records that a store with an archive has lost. Consumers then skip them
    #[arg(long)]
    accept_missing_objects: bool,
    /// Read every archived object, to find corrupt ones that no broker has reported
    #[arg(long)]
    deep: bool,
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
    const COLUMNS: Columns<Self> = &[
        ("KIND", |it| it.kind.to_owned()),
        ("NAME", |it| it.name.clone()),
        ("WHAT", |it| it.what.clone()),
    ];
}

impl Recover {
    pub(crate) fn help(&self) -> Option<Result<String, Failure>> {
        (self.format == Format::Help).then(help::<Change>)
    }

    pub(crate) async fn run(
        &self,
        env: &Env,
        location: &Location,
        url: &str,
        archive_url: Option<&str>,
    ) -> Result<String, Failure> {
        let existing = match location {
            Location::Dir(dir) if !dir.exists() => None,
            _ => Some(location.read(env).await?).filter(|it| it.1 != VolumeStatus::Missing),
        };
        let existing = existing.map_or(Arc::new(MemoryVolume::new()) as Arc<dyn Volume>, |it| it.0);
        let local_shards = layouts(&existing)
            .await
            .map_err(|error| to_failure(&error))?;
        if !local_shards.is_empty() {
            return Err(to_failure(&"this data directory has a local store"));
        }
        let cluster = self.cluster(cluster_id(&*existing).await?)?;
        let run = async |volume, contents: &StoreContents| {
            let changes = recover(env, (&volume, host_for(&*existing)), &cluster, contents);
            changes.await.map_err(|error| to_failure(&error))
        };
        let server = &parse_server(url, archive_url)?;
        let (mut rows, holes) = self.check_archive(env, server).await?;
        // An overlay keeps all writes in memory, which gives a dry run.
        let overlay = || -> Arc<dyn Volume> { Arc::new(Overlay::new(Arc::clone(&existing))) };
        // Fail on a running broker or a corrupt file now, before the long scan or any change.
        run(overlay(), &StoreContents::default()).await?;
        ensure_store_unused(env, url, location).await?;
        let (shards, mismatches) = Shard::remote(env, &cluster, server, Some(&existing)).await?;
        let (mut contents, mut open_txns) = (StoreContents::default(), Vec::new());
        contents.is_rollback = matches!(location, Location::Server(_));
        // If the store matches a state that was rolled back, the coordinators know every outcome.
        let may_lack_markers = !contents.is_rollback || !mismatches.is_empty();
        let repair = Repair::plan(&shards, &*existing, &holes).await?;
        // After a rollback, a mirror still ends the transactions that it has copied.
        for log in scan(&shards, &*existing, &repair.fillings, contents.is_rollback).await? {
            open_txns.extend(add_log(&log, may_lack_markers, &mut contents));
        }
        for log in shards.iter().flat_map(Shard::logs) {
            contents.add_generation(log.id, log.epoch.map_or(0, |it| it.unsealed().0));
        }
        for log in &repair.outdated {
            contents.discard_snapshots(*log);
        }
        open_txns.extend(repair.doubts.iter().map(|it| Change {
            kind: "transaction",
            name: it.partition.clone(),
            what: it.what.clone(),
        }));
        let changes = if self.execute {
            let (volume, locked) = location.write(env, true).await?;
            archive::call(env, server, |it| it.adopt()).await?;
            fence_owners(env, (server, &*volume), &shards, &mut contents).await?;
            // A broker may have started or resumed during the scan.
            if log_ends(&Shard::remote(env, &cluster, server, None).await?.0) != log_ends(&shards) {
                return Err(to_failure(
                    &"the store has changed; stop all brokers, and repeat this",
                ));
            }
            let changes = run(volume.clone(), &contents).await?;
            if !repair.fillings.is_empty() {
                // After an interruption, the earliest loss must still lead to the later markers.
                let fillings = repair.fillings.into_values().flatten().rev().collect();
                archive::call_custody(env, server, |it| it.fill(fillings)).await?;
            }
            // Brokers leave a shard offline if the volume's count of its commits differs from the
            // store's (INV-S7). Removing the counts accepts the store as it is.
            let forgotten = forget_commit_counts(&*volume).await;
            forgotten.map_err(|error| to_failure(&error))?;
            if let Some(locked) = locked {
                (locked.end_recovery().await).map_err(|error| location.failure(error))?;
            }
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
        rows.extend(mismatches.chain(changes).chain(open_txns));
        self.report(&rows, contents.is_rollback)
    }

    /// Fails before any change, unless the operator has accepted what it finds.
    async fn check_archive(
        &self,
        env: &Env,
        server: &Server,
    ) -> Result<(Vec<Change>, Holes), Failure> {
        let Some(name) = server.archive() else {
            return Ok(Default::default());
        };
        let is_original = archive::call(env, server, |it| it.is_original()).await?;
        let depth = if self.deep {
            Depth::Everything
        } else {
            Depth::Database
        };
        let damage = archive::call_custody(env, server, move |it| it.examine(depth)).await?;
        let mut missing: Vec<_> = damage.iter().map(archive::finding).collect();
        if archive::call_custody(env, server, |it| it.lacks_marker()).await? {
            missing.push(Finding {
                path: "format.json".to_owned(),
                what: "the object is missing or corrupt; it is written again".to_owned(),
            });
        }
        let first_missing = missing.first().filter(|_| self.execute);
        let checks = archive_checks(
            is_original.then_some(&name),
            first_missing.map(|it| (it, missing.len())),
        );
        let policy = Policy::default()
            .with(ORIGINAL_IS_GONE, self.original_is_gone)
            .with(ACCEPT_MISSING, self.accept_missing_objects);
        require(&checks, &policy, "nothing was changed")?;
        let missing = missing.into_iter().map(|it| Change {
            kind: "object",
            name: it.path,
            what: it.what,
        });
        let what = "given to this database; objects that it does not know will be deleted".into();
        let adoption = Change {
            kind: "archive",
            name,
            what,
        };
        Ok((missing.chain([adoption]).collect(), holes(&damage)))
    }

    fn report(&self, rows: &[Change], is_rollback: bool) -> Result<String, Failure> {
        let mut text = render(rows, self.format)?;
        if matches!(self.format, Format::Table | Format::Wide) {
            text.push_str(if self.execute && is_rollback {
                "Fenced every producer and raised every epoch. Start the brokers, and restart \
                 the clients.\n"
            } else if self.execute {
                "Raised every leader epoch. Start the brokers. End any transaction whose outcome \
                 is unknown with `fencepost txn abort`.\n"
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
                let reason = "the state or data directory holds no cluster; pass the store's \
                              --cluster-id (with a wrong one, the error shows it)";
                Failure::Usage(reason.to_owned())
            }),
        }
    }
}

/// `used` is the archive's name if a cluster has used it. `missing` has the first of the objects
/// that it lacks, and their number.
fn archive_checks(used: Option<&String>, missing: Option<(&Finding, usize)>) -> Vec<Check> {
    let used = used.map(|name| {
        let detail = format!(
            "a cluster has used {name}, and this recovery would take it away from that cluster; \
             name a copy under another bucket or prefix"
        );
        Check::new("archive-unused", Verdict::Fails, detail).overridden_by(ORIGINAL_IS_GONE)
    });
    let missing = missing.map(|(first, count)| {
        let detail = format!(
            "the archive has damaged ranges, {count} in all, such as {}: {}; restore them, and \
             copy a prefix only after its dump. `store export --archive` without --store may still \
             have the records of lost rows",
            first.path, first.what
        );
        Check::new("archive-whole", Verdict::Fails, detail).overridden_by(ACCEPT_MISSING)
    });
    used.into_iter().chain(missing).collect()
}

/// Fails if brokers run on another state in the store's own schema. Recovering a copy of that state
/// would fence them.
async fn ensure_store_unused(env: &Env, url: &str, state: &Location) -> Result<(), Failure> {
    let beside_store = Location::Server(parse_server(url, None)?);
    if beside_store != *state
        && let Ok((volume, VolumeStatus::Usable)) = beside_store.read(env).await
    {
        let advice = "it uses the state beside the store, so check both URLs";
        ensure_stopped(&volume, (env, &*host_for(&*volume)), advice).await?;
    }
    Ok(())
}

fn log_ends(shards: &[Shard]) -> Vec<(LogId, i64)> {
    let logs = shards.iter().flat_map(Shard::logs);
    logs.map(|log| (log.id, log.bounds.end)).collect()
}

async fn fence_owners(
    env: &Env,
    (server, volume): (&Server, &dyn Volume),
    shards: &[Shard],
    contents: &mut StoreContents,
) -> Result<(), Failure> {
    // `true`: the store must already exist on the server.
    let store = server.store(env.clone(), true);
    let store = store.map_err(|error| to_failure(&error))?;
    let known = highest_shard_epoch(volume).await.unwrap_or(0);
    for shard in shards.iter().map(Shard::id) {
        let epoch = fence_owner(&store, shard, known).await;
        contents.add_shard(shard, epoch.map_err(|error| to_failure(&error))?);
    }
    Ok(())
}

async fn highest_shard_epoch(volume: &dyn Volume) -> Option<u32> {
    let path = StateFile::Assignment.path();
    let bytes = volume.read(&path, AssignmentFile::LEN_MAX).await.ok()?;
    let shards = decode::<AssignmentFile>(&bytes).ok()?.shards;
    shards.iter().map(|shard| shard.epoch).max()
}

/// Fences the broker that last owned the shard, by opening it with a higher owner epoch, which is
/// returned. The last epoch may be above the `known` one, so the step doubles until it suffices.
async fn fence_owner(store: &dyn LogStore, shard: ShardId, known: u32) -> Result<u32, StoreError> {
    let mut owner = OwnerEpoch::default();
    for doublings in 1..u32::BITS {
        owner.assignment = known.saturating_add(1 << doublings);
        match store.open_shard(shard, owner).await {
            Err(StoreError::Fenced) => {}
            Err(error) => return Err(error),
            Ok(_) => return store.close_shard(shard).await.map(|()| owner.assignment),
        }
    }
    Err(StoreError::Fenced)
}

/// Adds a log to `contents`, and returns the open transactions that the operator must end.
fn add_log(scan: &Scan<'_>, may_lack_markers: bool, contents: &mut StoreContents) -> Vec<Change> {
    let (log, mut unknown) = (scan.log, Vec::new());
    contents.add_log(
        (log.id, scan.shard.id()),
        &log.name,
        log.epoch.map_or(0, |it| it.0),
        log.bounds.end,
    );
    for (&id, producer) in &scan.producers {
        contents.add_batch(id, ProducerEpoch(producer.epoch), producer.txn_seq);
        if let Some((txn_seq, epoch)) = producer.commit {
            contents.add_commit(id, epoch, txn_seq);
        }
        let Some(txn) = producer.open_txn else {
            continue;
        };
        contents.add_unmarked(id, txn.epoch, log.id.logical(), producer.last_marker_seq);
        if may_lack_markers {
            contents.add_open_transaction(id);
        }
        unknown.extend((!contents.is_rollback).then(|| Change {
            kind: "transaction",
            name: format!("{}-{}", log.name, log.id.logical().partition),
            what: format!(
                "outcome unknown: producer {}, start offset {}",
                id.0, txn.first_offset
            ),
        }));
    }
    unknown
}
