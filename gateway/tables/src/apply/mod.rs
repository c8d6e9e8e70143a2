//! `fencepost table apply`: `reader` fetches chunks of committed records, while `writer` commits
//! the previous one together with its `positions`. `log` and `upsert` build the rows. For
//! the latter, `envelope` finds a record's row, and `values` converts its `fields`.

mod columns;
mod compare;
mod envelope;
mod fields;
mod history;
mod json;
mod log;
mod positions;
mod schemas;
mod shape;
mod sql;
mod status;
mod tangle;
mod tombstones;
mod upsert;
mod values;
mod writer;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use clap::Args;
use gateway_client::remote::ClusterClient;
use gateway_client::topics::PartitionId;
use gateway_client::{Client, groups};
use gateway_commands::connect::ConnectArgs;
use gateway_commands::monitor::Monitor;
use gateway_commands::output::{Failure, check, print_diagnostic};
use gateway_commands::schemas::DecodeArgs;
use store_adapter::postgres::Session;

use self::columns::columns;
pub(super) use self::compare::{Reading, compare};
use self::positions::Positions;
use self::schemas::Schemas;
pub(super) use self::status::statuses;
use self::tombstones::{Snapshot, Tombstones};
pub(super) use self::values::ValueArgs;
use self::writer::{WriteError, Writer};
use super::database::{ParseUrl, Table};
use super::job::{Job, JobArgs, keep_alive, take_over};
use crate::chunk::Offsets;
use crate::reader::{bounds, offsets, read};

const COLUMN_TYPES: [&str; 3] = ["bytea", "text", "jsonb"];

#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub(super) struct Apply {
    #[command(flatten)]
    job: JobArgs,
    /// The topic to read
    #[arg(long, value_name = "NAME", value_parser = super::topic_name)]
    topic: String,
    /// The table to write; without --upsert, a missing one is created
    #[arg(long, value_name = "NAME")]
    table: String,
    /// Map JSON fields to the table's columns, by primary key; a tombstone deletes its row
    #[arg(long, conflicts_with_all = ["key_type", "value_type"])]
    upsert: bool,
    /// Skip JSON fields that have no column
    #[arg(long, requires = "upsert")]
    ignore_unknown_fields: bool,
    /// Continue without a --source-form or --debezium that the last start had
    #[arg(long, requires = "upsert")]
    forget_forms: bool,
    /// Type of the key column of a new table
    #[arg(long, value_name = "TYPE", default_value = "bytea", value_parser = COLUMN_TYPES)]
    key_type: String,
    /// Type of the value column of a new table
    #[arg(long, value_name = "TYPE", default_value = "bytea", value_parser = COLUMN_TYPES)]
    value_type: String,
    /// The group that shows the lag [default: fencepost-apply-DATABASE.SCHEMA.TABLE]
    #[arg(long, value_name = "ID")]
    group: Option<String>,
    /// Continue from the earliest record of a partition whose saved offset no longer exists, or
    /// although tombstones may be lost
    #[arg(long)]
    reset: bool,
    /// If the table has no saved offsets, start at those of this group, such as a stopped sink's
    #[arg(long, value_name = "ID")]
    from_group: Option<String>,
    #[command(flatten)]
    schemas: DecodeArgs,
    #[command(flatten)]
    values: ValueArgs,
}

impl Apply {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        parse_url: ParseUrl,
    ) -> Result<String, Failure> {
        if self.values.is_given() && !self.upsert {
            let flags = "--source-form, --allow-loss, --debezium and --trust-tombstones";
            return Err(Failure::Usage(format!("{flags} need --upsert")));
        }
        let database = self.job.database.parse(parse_url)?;
        let monitor = Monitor::new("apply");
        let work = async {
            let db = database.connect().await?;
            let mut applier = keep_alive(&db, self.start(connect, &db, monitor.clone())).await?;
            self.job
                .supervise(&database, db, &mut applier, &monitor)
                .await?;
            Ok(format!("Records applied: {}\n", applier.records()))
        };
        self.job
            .monitored(
                &monitor,
                &database,
                async |db| statuses(db, connect, Some(&self)).await,
                Box::pin(work),
            )
            .await
    }

    async fn start(
        &self,
        connect: &ConnectArgs,
        db: &Session,
        monitor: Monitor,
    ) -> Result<Applier<'_>, Failure> {
        let mut remote = ClusterClient::open(&connect.options()).await?;
        let at_ms = remote.client.now_ms();
        let bounds = bounds(&mut remote, &self.topic).await?;
        let columns = (!self.upsert).then(|| log::definition(&self.key_type, &self.value_type));
        let table = Table::open(db, &self.table, columns.as_deref()).await?;
        let rights = ["INSERT", "SELECT", "UPDATE", "DELETE"];
        let rights = if self.upsert { &rights } else { &rights[..1] };
        table.check(db, rights, self.upsert).await?;
        let database: String = db
            .query_one_scalar("SELECT current_database()::text", &[])
            .await?;
        let group = format!("fencepost-apply-{database}.{}", table.name);
        positions::install(db).await?;
        if self.job.once && bounds.iter().any(|it| it.1.stable < it.1.end) {
            print_diagnostic(&"the topic has an open transaction, which --once waits for");
        }
        // A log of bytes must not depend on a registry that its properties file happens to name.
        let columns = self::columns(db, &table).await?;
        let is_text = |name: &str| {
            columns
                .iter()
                .any(|it| it.name == name && it.sql_type != "bytea")
        };
        let decodes = self.upsert || is_text("key") || is_text("value");
        if !self.upsert && !is_text("value") && self.schemas.names_registry() {
            print_diagnostic(&format!(
                "warning: values are not decoded, because the column value of {} is bytea; for \
                 a new table, pass --value-type jsonb",
                table.name
            ));
        }
        Ok(Applier {
            schemas: Schemas::new(if decodes {
                self.schemas.decoder(&connect.options(), &self.topic)?
            } else {
                None
            }),
            args: self,
            monitor,
            remote,
            table,
            dead_letters: self.job.dead_letters(db).await?,
            group: self.group.clone().unwrap_or(group),
            startup: Snapshot {
                at_ms,
                ends: offsets(&bounds, |it| it.end),
            },
            resets: Cell::new(self.reset),
            applied: RefCell::default(),
            records: Cell::new(0),
            first_offsets: None,
        })
    }
}

#[derive(Debug)]
struct Applier<'a> {
    args: &'a Apply,
    schemas: Schemas,
    monitor: Monitor,
    remote: ClusterClient,
    table: Table,
    dead_letters: Option<Table>,
    group: String,
    startup: Snapshot,
    /// Whether `--reset` has yet to be applied.
    resets: Cell<bool>,
    /// The offsets that are committed in the database.
    applied: RefCell<Offsets>,
    records: Cell<u64>,
    /// The offsets with which this process began, if the table had none.
    first_offsets: Option<Offsets>,
}

impl Applier<'_> {
    /// Where `--once` stops.
    fn ends(&self) -> Option<&Offsets> {
        self.args.job.once.then_some(&self.startup.ends)
    }

    /// The offsets of `--from-group`, unless the table has its own.
    async fn initial_offsets(&self, positions: Positions<'_>) -> Result<Offsets, Failure> {
        let (Some(group), topic) = (&self.args.from_group, positions.topic) else {
            return Ok(Offsets::new());
        };
        if positions.load().await?.1.is_some() {
            return Ok(Offsets::new());
        }
        let client = &mut self.remote.client.fork();
        let rejected = |reason: &str| Err(Failure::Rejected(format!("group {group} {reason}")));
        if !groups::describe(client, group).await?.members.is_empty() {
            return rejected("has members; stop them, so that its offsets are final");
        }
        let committed = groups::committed_offsets(client, group, true).await?;
        let own = committed
            .iter()
            .filter(|(tp, it)| tp.topic == topic && it.offset >= 0);
        let offsets: Offsets = own.map(|(tp, it)| (tp.partition, it.offset)).collect();
        if offsets.is_empty() {
            return rejected(&format!("has no offsets for topic {topic}"));
        }
        Ok(offsets)
    }

    async fn commit_to_group(&self, client: &mut Client, offsets: &Offsets) -> Result<(), Failure> {
        let tps: Vec<_> = offsets
            .keys()
            .map(|it| PartitionId::new(&self.args.topic, *it))
            .collect();
        let offsets = tps.iter().map(|tp| (tp, offsets[&tp.partition], ""));
        let rejected = groups::commit(client, &self.group, offsets).await?;
        (rejected.values()).try_for_each(|code| check(*code, || format!("group {}", self.group)))
    }

    /// Copies the offsets to the group each second. A failure does not affect the table.
    async fn show_lag(&self) {
        let (mut client, mut shown, mut is_failing) = (self.remote.client.fork(), None, false);
        for second in 0_u64.. {
            client.sleep(Duration::from_secs(1)).await;
            // Unchanged offsets are committed every ten minutes, so that they do not expire.
            let current = (self.applied.borrow().clone(), second / 600);
            if shown.as_ref() != Some(&current) {
                let outcome = self.commit_to_group(&mut client, &current.0).await;
                if let (Err(failure), false) = (&outcome, is_failing) {
                    print_diagnostic(&format!("warning: failed to show the lag: {failure}"));
                }
                (is_failing, shown) = (outcome.is_err(), outcome.ok().map(|()| current));
            }
        }
    }

    fn has_applied_nothing(&self) -> bool {
        self.first_offsets.as_ref() == Some(&self.applied.borrow())
    }

    /// Applies the records after the saved offsets.
    async fn apply(
        &self,
        positions: Positions<'_>,
        mut remote: ClusterClient,
        partitions: usize,
        resets: bool,
    ) -> Result<(), Failure> {
        let Positions { table, topic, .. } = positions;
        let ends = self.ends();
        let keeps_history = positions.have_history().await?;
        if keeps_history {
            positions.forget_pending().await?;
        } else {
            print_diagnostic(
                &"warning: failed to upgrade fencepost_apply.positions, so this command cannot \
                  detect a restore of the broker; start it once as that table's owner",
            );
        }
        let mut writer = Writer {
            applier: self,
            positions,
            keeps_history,
            partitions,
            conflicts_until: Offsets::new(),
        };
        writer.check_table().await?;
        print_diagnostic(&format!("applying topic {topic} to {}", table.name));
        self.monitor.set_failing(self.schemas.is_unavailable.get());
        let mut tombstones = Tombstones::load(self, positions, remote.fork(), resets).await?;
        let write = async {
            loop {
                tombstones.note_progress().await?;
                let from = self.applied.borrow().clone();
                match read(&remote, topic, from, ends, async |chunk| {
                    if !chunk.ends.is_empty() {
                        tombstones.check(chunk.partition_with_gap).await?;
                        writer.write(chunk).await?;
                    }
                    Ok(tombstones.note_progress().await?)
                })
                .await
                {
                    Ok(()) => return Ok(()),
                    Err(WriteError::Other(failure)) => return Err(failure),
                    Err(_) => Box::pin(writer.untangle(&mut remote, &mut tombstones)).await?,
                }
            }
        };
        tokio::select! {
            biased;
            outcome = Box::pin(write) => outcome,
            () = Box::pin(self.show_lag()) => Ok(()),
        }
    }
}

impl Job for Applier<'_> {
    async fn attempt(&mut self, db: &Session) -> Result<(), Failure> {
        // Writes wait for the application's locks, and its triggers get the usual plans. A date
        // such as 01/02/2024 is rejected rather than guessed.
        db.batch_execute("SET lock_timeout = 0; RESET enable_seqscan; SET datestyle = YMD")
            .await?;
        let table = &self.table;
        let topic = self.args.topic.as_str();
        let ends = self.ends();
        let positions = Positions { db, table, topic };
        let id_at_startup = self.remote.cluster.topic_id(topic);
        let is_done = async || {
            self.monitor.set_failing(false);
            positions.have_reached(id_at_startup, ends).await
        };
        if !take_over(db, &table.apply_lock(topic), &self.resets, is_done).await? {
            return Ok(());
        }
        let is_published = "SELECT FROM pg_trigger WHERE tgrelid = $1 \
            AND tgname = 'fencepost_publish' \
            AND tgargs = convert_to($2, 'UTF8') || decode('00', 'hex')";
        if db.execute(is_published, &[&table.oid, &topic]).await? > 0 {
            return Err(table.loop_error(topic));
        }
        let mut remote = self.remote.fork();
        let initial = Box::pin(self.initial_offsets(positions)).await?;
        let bounds = bounds(&mut remote, topic).await?;
        let is_new = positions.load().await?.1.is_none();
        let offsets = positions
            .resume(&remote, &bounds, &initial, self.resets.get())
            .await?;
        let resets = self.resets.take();
        if is_new {
            self.first_offsets = Some(offsets.clone());
        }
        self.applied.replace(offsets);
        let outcome = Box::pin(self.apply(positions, remote, bounds.len(), resets)).await;
        if outcome.as_ref().is_err_and(|it| !it.is_transient()) && self.has_applied_nothing() {
            // The topic may be the wrong one, and its position would count as a problem.
            db.batch_execute("ROLLBACK").await?;
            positions.remove().await?;
            self.applied.take();
        }
        outcome
    }

    async fn clean_up(&mut self) {
        let offsets = self.applied.take();
        if !offsets.is_empty() {
            self.commit_to_group(&mut self.remote.client.fork(), &offsets)
                .await
                .ok();
        }
    }

    fn records(&self) -> u64 {
        self.records.get()
    }
}
