//! `fencepost store`: inspects a stopped broker's records. Only `recover` changes anything.
//!
//! The store is divided into shards, each with the logs of many partitions. They are either in the
//! data directory (the volume) or on a PostgreSQL or S3 server.

mod archive;
mod check;
mod dump;
mod export;
mod holes;
mod json;
pub(crate) mod location;
mod loss;
mod partition_files;
mod producers;
pub(super) mod recover;
mod scratch;
pub(super) mod shard;
mod txn_outcomes;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use check::Check;
use clap::{Args, Subcommand};
use coordinator::volume::format::{Registration, decode};
use coordinator::volume::layout::brokers_dir;
use dump::Dump;
use export::Export;
use gateway_commands::output::{Failure, print_diagnostic, terminal};
use gateway_commands::signals::SignalsWithHangUp;
use location::Location;
use recover::Recover;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use scratch::Scratch;
use shard::Shard;
use store_adapter::ids::{LogId, ShardId};
use store_adapter::local::{Host, ProcHost};
use store_adapter::offline::{Layout, OfflineLog, StoredShard, layouts};
use store_adapter::runtime::Env;
use store_adapter::server::Server;
use store_adapter::store::archive::{Aborted, Damage};
use store_adapter::volume::{MemoryVolume, Volume, VolumeError, VolumeStatus, block_on};
use tokio::sync::oneshot;

use crate::sources::data_dir_or_default;

/// An unverifiable registration is watched for two of its heartbeat intervals, and at least this.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(2);
/// Maximum size of a broker registration, in bytes.
const REGISTRATION_MAX: u64 = 1 << 20;

/// Arguments of `fencepost store`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Store {
    /// Data directory [default: log.dirs from the environment, or data]
    #[arg(id = "store-dir", long = "data-dir", value_name = "DIR", global = true)]
    data_dir: Option<PathBuf>,
    /// URL of the state, if it is in PostgreSQL instead of a data directory: postgres://...
    #[arg(long, value_name = "URL", global = true, conflicts_with = "store-dir")]
    state: Option<String>,
    /// URL of the store, if it is on a server: postgres://... or s3://...
    #[arg(id = "store-url", long = "store", value_name = "URL", global = true)]
    url: Option<String>,
    /// URL of the archive, if the store has one: s3://... Without --store, only its bucket is read
    #[arg(
        id = "archive-url",
        long = "archive",
        value_name = "URL",
        global = true
    )]
    archive: Option<String>,
    /// Read the store even if its broker is running. Results may be inconsistent, and files may be
    /// deleted during the read. Not supported with layout=kv, or by recover
    #[arg(long, global = true)]
    live: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// Check the store and all other broker files for corruption (with --live, only the store).
    /// Exits with code 1 if any is found
    Check(Check),
    /// Print the store's files, logs, segments and snapshots, or a topic's batches and records, as
    /// JSON lines. If part of the topic is unreadable, reports it and exits with code 1
    Dump(Dump),
    /// Print the records of a topic, one JSON object per line. Reports unreadable records and exits
    /// with code 1 if there are any
    Export(Export),
    /// Make the data directory agree with a store on a server, after the directory was lost or
    /// either was restored or failed over. Stop all clients and brokers first. Reads every record
    /// that is not archived
    Recover(Recover),
}

/// Which part of a topic is meant.
#[derive(Debug, Clone, Args)]
struct LogRange {
    /// Read only this partition
    #[arg(long, value_name = "N", requires = "topic")]
    partition: Option<u32>,
    /// First offset to read [default: the log start offset]
    #[arg(long, value_name = "OFFSET", requires = "topic")]
    from: Option<i64>,
    /// Stop before this offset [default: the log end offset]
    #[arg(long, value_name = "OFFSET", requires = "topic")]
    upto: Option<i64>,
}

impl LogRange {
    /// The selected offset range, limited to the bounds of `log`.
    fn offsets(&self, log: &OfflineLog) -> std::ops::Range<i64> {
        let bounds = log.bounds;
        let from = self.from.unwrap_or(bounds.start).max(bounds.start);
        from..self.upto.unwrap_or(bounds.end).min(bounds.end)
    }
}

/// Runs a command that blocks on a thread of its own, until it completes or a signal arrives.
pub(super) async fn run_blocking(
    command: impl AsyncFnOnce(&Env) -> Result<String, Failure> + Send + 'static,
) -> Result<String, Failure> {
    let mut signals = SignalsWithHangUp::new()
        .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
    let (sender, outcome) = oneshot::channel();
    let env = Env::real();
    let runtime = Arc::clone(&env.runtime);
    // The receiver is gone if a signal interrupted the command.
    let work = async move { sender.send(block_on(command(&env))).unwrap_or_default() };
    drop(runtime.spawn_io("store", Box::pin(work)));
    tokio::select! {
        outcome = outcome => match outcome {
            Ok(outcome) => outcome,
            Err(_) => Err(Failure::Rejected("internal error: the command panicked".to_owned())),
        },
        name = signals.next() => Err(Failure::Rejected(format!("interrupted by {name}"))),
    }
}

impl Store {
    /// Runs the command until it completes or a signal arrives, then removes temporary copies.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        let help = match &self.verb {
            Verb::Check(check) => check.help(),
            Verb::Recover(recover) => recover.help(),
            Verb::Dump(_) | Verb::Export(_) => None,
        };
        if let Some(help) = help {
            return help;
        }
        let scratch = Arc::new(Scratch::default());
        let task_scratch = Arc::clone(&scratch);
        let outcome = run_blocking(async move |env| self.execute(env, &task_scratch).await).await;
        scratch.remove();
        outcome
    }

    /// Opens the store and runs the subcommand. Blocks its thread.
    async fn execute(self, env: &Env, scratch: &Scratch) -> Result<String, Failure> {
        let location = match &self.state {
            Some(url) => Location::server("--state", url)?,
            None => Location::Dir(data_dir_or_default(self.data_dir.clone())),
        };
        let store = self.open(env, &location, scratch);
        match (self.verb.clone(), &self.url) {
            (Verb::Check(check), _) => check.run(env, &store.await?).await,
            (Verb::Dump(dump), _) => dump.run(&store.await?).await,
            (Verb::Export(export), _) => export.run(&store.await?).await,
            (Verb::Recover(recover), Some(url)) if !self.live => {
                recover
                    .run(env, &location, url, self.archive.as_deref())
                    .await
            }
            (Verb::Recover(_), _) => Err(Failure::Usage(
                "recover needs --store URL, and does not take --live".to_owned(),
            )),
        }
    }

    async fn open(
        &self,
        env: &Env,
        location: &Location,
        scratch: &Scratch,
    ) -> Result<OpenedStore, Failure> {
        if let (None, Some(url)) = (&self.url, &self.archive) {
            return OpenedStore::of_bucket(env, url).await;
        }
        let (volume, status) = location.read(env).await?;
        let no_cluster = || to_failure(&format!("{location} holds no cluster"));
        if status == VolumeStatus::Missing {
            return Err(no_cluster());
        }
        let shard_layouts = layouts(&volume).await.map_err(|error| to_failure(&error))?;
        if shard_layouts.is_empty() && self.url.is_none() {
            return Err(Failure::Rejected(format!(
                "no store found in {location}; if its records are on a server, pass --store URL"
            )));
        }
        if !shard_layouts.is_empty() && self.url.is_some() {
            return Err(Failure::Rejected(format!(
                "{location} has a local store; omit --store"
            )));
        }
        // With `layout=kv`, a copy of the database is read. It cannot be copied while it is
        // written.
        if shard_layouts
            .iter()
            .any(|(_, layout)| *layout == Layout::Kv)
        {
            let advice = "stop it first: --live is not supported with layout=kv";
            ensure_stopped(&volume, (env, &ProcHost), advice).await?;
        } else if !self.live {
            let advice = "stop it, or pass --live to accept possibly inconsistent results";
            ensure_stopped(&volume, (env, &ProcHost), advice).await?;
        }
        let mut store = OpenedStore::read(volume, &shard_layouts, self.live, scratch).await?;
        store.status = status;
        if let Some(url) = &self.url {
            let cluster = shard::cluster_id(&*store.volume).await?;
            let cluster = cluster.ok_or_else(no_cluster)?;
            let volume = Some(&store.volume).filter(|_| !self.live);
            let server = store
                .server
                .insert(shard::parse_server(url, self.archive.as_deref())?);
            let remote = Shard::remote(env, &cluster, server, volume).await?;
            (store.shards, store.mismatched_shards) = remote;
        }
        Ok(store)
    }
}

/// A store opened for reading.
struct OpenedStore {
    volume: Arc<dyn Volume>,
    status: VolumeStatus,
    server: Option<Server>,
    shards: Vec<Shard>,
    /// Shards that can't be opened, by path, with the reason.
    failed_shards: Vec<(String, String)>,
    /// Shards on a server that are older or newer than the volume, with the reason.
    mismatched_shards: Vec<(ShardId, String)>,
    /// Whether a broker may be writing to the store.
    live: bool,
    /// Present if only an archive's bucket is read.
    bucket: Option<Bucket>,
}

struct Bucket {
    aborted: BTreeMap<LogId, Vec<Aborted>>,
    damage: Vec<Damage>,
}

impl OpenedStore {
    async fn of_bucket(env: &Env, url: &str) -> Result<Self, Failure> {
        let server = shard::parse_server(url, None);
        let server =
            server.map_err(|it| Failure::Usage(it.to_string().replace("--store", "--archive")))?;
        let task_env = env.clone();
        let catalog = archive::spawn(env, async move { server.catalog(task_env).await }).await?;
        let time = jiff::Timestamp::from_millisecond(catalog.written_ms).unwrap_or_default();
        print_diagnostic(&format!(
            "The bucket's catalog was last changed at {time:.0}."
        ));
        let store = Arc::new(catalog.store);
        let shards = store.inspect("").await.map_err(|it| to_failure(&it))?;
        Ok(Self {
            volume: Arc::new(MemoryVolume::new()),
            status: VolumeStatus::Usable,
            server: None,
            shards: Shard::of(env, &store, "archive", shards),
            failed_shards: Vec::new(),
            mismatched_shards: Vec::new(),
            live: false,
            bucket: Some(Bucket {
                aborted: catalog.aborted,
                damage: catalog.damage,
            }),
        })
    }

    async fn read(
        volume: Arc<dyn Volume>,
        shard_layouts: &[(ShardId, Layout)],
        live: bool,
        scratch: &Scratch,
    ) -> Result<Self, Failure> {
        let kv = shard_layouts
            .iter()
            .any(|(_, layout)| *layout == Layout::Kv);
        let copy_dir = if kv {
            scratch.create()?
        } else {
            PathBuf::new()
        };
        let (mut shards, mut failed_shards) = (Vec::new(), Vec::new());
        for (id, layout) in shard_layouts {
            match StoredShard::read(&volume, (*id, *layout), &copy_dir).await {
                Ok(shard) => shards.push(Shard::Local(Box::new(shard))),
                Err(error) => {
                    let path = format!("__store/shard-{}", id.0);
                    failed_shards.push((path, error.to_string()));
                }
            }
        }
        Ok(Self {
            volume,
            status: VolumeStatus::Usable,
            server: None,
            shards,
            failed_shards,
            mismatched_shards: Vec::new(),
            live,
            bucket: None,
        })
    }

    /// Fails if any shard could not be opened, so that partial output does not look complete.
    fn check_complete(&self) -> Result<(), Failure> {
        if self.failed_shards.is_empty() {
            return Ok(());
        }
        let failed_shards = self.failed_shards.iter();
        let failed_shards: Vec<String> = failed_shards
            .map(|(path, reason)| format!("\n{path}: {reason}"))
            .collect();
        Err(Failure::Report(format!(
            "failed to read these shards of the store:{}",
            failed_shards.concat()
        )))
    }

    /// The logs of a topic, in order of partitions.
    fn topic(&self, name: &str, range: &LogRange) -> Result<Vec<(&Shard, &OfflineLog)>, Failure> {
        let mut logs = shard::current_logs(&self.shards);
        logs.retain(|(_, log)| {
            log.name == name
                && range
                    .partition
                    .is_none_or(|n| n == log.id.logical().partition)
        });
        logs.sort_by_key(|(_, log)| log.id.logical());
        if logs.is_empty() {
            // The topic may be in a shard that failed to open.
            self.check_complete()?;
            let partition = range
                .partition
                .map(|n| format!(", partition {n},"))
                .unwrap_or_default();
            return Err(Failure::Rejected(format!(
                "topic {name:?}{partition} was not found in this store"
            )));
        }
        Ok(logs)
    }
}

fn process_exists(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
}

/// Fails if the brokers' registration files show that one may be running on the volume.
async fn ensure_stopped(
    volume: &Arc<dyn Volume>,
    (env, host): (&Env, &dyn Host),
    advice: &str,
) -> Result<(), Failure> {
    let names = match volume.list(&brokers_dir()).await {
        Err(error) if error.is_not_found() => return Ok(()),
        names => names.map_err(|error| to_failure(&error))?,
    };
    let mut watched = Vec::new();
    let mut wait = HEARTBEAT_WAIT;
    for entry in names {
        let path = brokers_dir().join(&entry.name);
        let bytes = match volume.read(&path, REGISTRATION_MAX).await {
            Err(VolumeError::NotFound { .. }) => continue,
            bytes => bytes.map_err(|error| to_failure(&error))?,
        };
        let Ok(broker) = decode::<Registration>(&bytes) else {
            watched.push((path, bytes));
            continue;
        };
        let heartbeat_ms = broker
            .extra
            .get("member")
            .and_then(|it| it["heartbeatMs"].as_u64());
        wait = wait.max(Duration::from_millis(heartbeat_ms.unwrap_or(0)) * 2);
        // A database may be a copy of the one that the registered process uses.
        if volume.database().is_some() && !broker.stopped {
            watched.push((path, bytes));
            continue;
        }
        let is_local = broker.host == host.name() && broker.boot_id == host.boot_id();
        let namespace = broker.extra.get("pidNamespace").and_then(|it| it.as_str());
        let is_running = if broker.stopped {
            false
        } else if !is_local {
            // A process on another host cannot be checked, so assume that it runs.
            true
        } else if namespace.is_some_and(|it| it != host.pid_namespace()) {
            // The process of another container is invisible.
            watched.push((path, bytes));
            false
        } else if broker.start_time == 0 {
            // Without /proc, only the process ID identifies the broker.
            watched.push((path, bytes));
            broker.pid != host.pid() && process_exists(broker.pid)
        } else {
            host.is_running(broker.pid, broker.start_time)
        };
        if is_running {
            let (id, pid) = (broker.id.0, broker.pid);
            let host = broker.host;
            return Err(Failure::Rejected(format!(
                "broker {id} is using this store (process {pid} on {host}); {advice}"
            )));
        }
    }
    if watched.is_empty() {
        return Ok(());
    }
    // A running broker keeps rewriting its registration.
    env.clock.sleep(wait).await;
    for (path, before) in watched {
        let now = volume.read(&path, REGISTRATION_MAX).await;
        if now.is_ok_and(|now| now != before) {
            return Err(Failure::Rejected(format!(
                "a running broker is writing to {path}; {advice}"
            )));
        }
    }
    Ok(())
}

fn to_failure(error: &dyn std::fmt::Display) -> Failure {
    Failure::Rejected(error.to_string())
}

/// Formats a log's name for messages.
fn log_name(log: &OfflineLog) -> String {
    let LogId { topic, partition } = log.id.logical();
    format!("{}-{partition} ({topic})", log.name)
}

/// Writes a line to standard output. Returns `false` if the reader has closed the pipe.
fn print(value: &serde_json::Value) -> Result<bool, Failure> {
    let mut out = terminal::stdout();
    match writeln!(out, "{value}") {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(to_failure(&error)),
    }
}
