//! The relay's loop, which sends the batches of the outbox one after the other.

use std::cell::Cell;
use std::time::Duration;

use gateway_client::remote::ClusterClient;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::monitor::Monitor;
use gateway_commands::output::{Failure, MESSAGE_SEPARATOR, print_diagnostic};
use store_adapter::postgres::Session;

use super::producer::{DeliveryError, Producer, needs_new_epoch};
use super::resync::Sweep;
use super::upkeep::{Upkeep, visit_at_start};
use super::{Publish, install, position, topics};
use crate::database::Table;
use crate::job::{Job, take_over};

/// The least time between two batches, and the most between two polls of an empty outbox.
const POLL_MIN: Duration = Duration::from_millis(30);
const POLL_MAX: Duration = Duration::from_millis(50);
/// How often it looks for deleted topics and for resyncs.
const TOPICS_INTERVAL: Duration = Duration::from_millis(500);
/// The default of a broker's `transaction.max.timeout.ms`.
const TXN_TIMEOUT_MAX_MS: i32 = 900_000;

#[derive(Debug)]
pub(super) struct Relay<'a> {
    args: &'a Publish,
    pub(super) remote: ClusterClient,
    pub(super) position_topic: String,
    pub(super) dead_letters: Option<Table>,
    /// The highest outbox ID at startup.
    last_id: i64,
    /// Whether `--reset` has yet to be applied to the position.
    resets: Cell<bool>,
    /// The topic of `--resync`.
    resynced: Option<String>,
    pub(super) sweep: Option<Sweep>,
    pub(super) upkeep: Upkeep,
    monitor: &'a Monitor,
    /// Whether the sealed batch gets the present time, because a topic has rejected its own.
    pub(super) restamps: bool,
    txn_timeout_ms: i32,
    producer: Option<Producer>,
    pub(super) records: u64,
}

impl<'a> Relay<'a> {
    /// Checks the arguments against the database and the broker, and installs what is missing.
    pub(super) async fn start(
        args: &'a Publish,
        connect: &ConnectArgs,
        db: &Session,
        monitor: &'a Monitor,
    ) -> Result<Self, Failure> {
        if let (Some(name), None) = (&args.table, install::format(db).await?) {
            Publish::open_table(db, name).await?;
        }
        let mut remote = ClusterClient::open(&connect.options()).await?;
        let client = &mut remote.client;
        let dead_letters = args.job.dead_letters(db).await?;
        let resets = Cell::new(args.reset);
        let position_topic = install::install_schema(db, args, &resets).await?;
        let sql = "SELECT published, greatest((SELECT max(id) FROM fencepost_tables.outbox), 0) \
                   FROM fencepost_tables.relay";
        let row = db.query_one(sql, &[]).await?;
        if args.reset {
            let sql = "SELECT fencepost_tables.begin_copy(id) FROM fencepost_tables.publications";
            db.batch_execute(sql).await?;
        } else if topics::find_topic(client, &position_topic).await?.is_none() {
            // Creates no topics in the wrong cluster.
            position::check(None, row.get(0), None)?;
        }
        topics::ensure_topic(client, &position_topic, Some(1)).await?;
        // A command for one table leaves the others alone. Their triggers may be off on purpose.
        let is_for_one = args.job.once && (args.table.is_some() || args.resync.is_some());
        visit_at_start(db, !is_for_one).await?;
        args.add_table(db, &mut remote).await?;
        let resynced = args.request_resync(db, &mut remote).await?;
        Ok(Self {
            args,
            remote,
            position_topic,
            dead_letters,
            last_id: row.get(1),
            resets,
            resynced,
            sweep: None,
            upkeep: Upkeep::default(),
            monitor,
            restamps: false,
            txn_timeout_ms: args.txn_timeout,
            producer: None,
            records: 0,
        })
    }

    /// Whether `--once` has caught up. Fails if it has sent all that it can, but not everything.
    async fn is_done(&self, db: &Session) -> Result<bool, Failure> {
        if !self.args.job.once {
            return Ok(false);
        }
        let sql = "SELECT * FROM fencepost_tables.unfinished($1) UNION ALL \
            SELECT format('topic %s is not repaired: its table %s', topic, reason) \
            FROM fencepost_tables.gaps WHERE topic = $2 AND reason IS NOT NULL";
        let left: Vec<Option<String>> = db
            .query_scalar(sql, &[&self.last_id, &self.resynced])
            .await?;
        match left.into_iter().collect::<Option<Vec<_>>>() {
            Some(obstacles) if !obstacles.is_empty() => {
                Err(Failure::Report(obstacles.join(MESSAGE_SEPARATOR)))
            }
            obstacles => Ok(obstacles.is_some()),
        }
    }

    pub(super) fn producer(&mut self) -> Result<&mut Producer, Failure> {
        self.producer
            .as_mut()
            .ok_or_else(|| Failure::Inconclusive("the producer is closed".to_owned()))
    }

    async fn find_destinations(&mut self, db: &Session) -> Result<(), Failure> {
        let found = topics::destinations(db, &mut self.remote.client).await?;
        let producer = self.producer()?;
        // A new topic has none of this producer's sequence numbers.
        let replaced = producer.destinations.iter().find(|(topic, old)| {
            found
                .get(*topic)
                .is_some_and(|new| old.is_ok() && new != *old)
        });
        if let Some((topic, _)) = replaced {
            return Err(Failure::Inconclusive(format!("topic {topic} has changed")));
        }
        producer.destinations = found;
        Ok(())
    }

    /// Starts a producer, and returns the broker's position.
    pub(super) async fn begin(&mut self, db: &Session) -> Result<Option<String>, Failure> {
        let topic = &self.position_topic;
        let id = topics::ensure_topic(&mut self.remote.client, topic, Some(1)).await?;
        if self.remote.cluster.topics.get(topic).map(|it| it.id) != Some(id) {
            self.remote.refresh().await?;
        }
        let client = self.remote.client.fork();
        self.producer = Some(Producer::begin(client, topic, self.txn_timeout_ms).await?);
        let committed = position::read(&mut self.remote, topic).await?;
        if self.resets.get() {
            db.execute("SELECT fencepost_tables.reset_position($1)", &[&committed])
                .await?;
            self.resets.set(false);
        }
        let row = db
            .query_one("SELECT published, sealed FROM fencepost_tables.relay", &[])
            .await?;
        position::check(committed.as_deref(), row.get(0), row.get(1))?;
        self.find_destinations(db).await?;
        Ok(committed)
    }

    async fn relay(&mut self, db: &Session) -> Result<(), DeliveryError> {
        let mut committed = self.begin(db).await?;
        let advance = db
            .prepare_cached(
                "SELECT sealed, copy_since IS NOT NULL FROM fencepost_tables.next_batch($1)",
            )
            .await?;
        let (mut interval, mut next_look) = (POLL_MIN, Duration::ZERO);
        loop {
            Box::pin(self.keep_up(db)).await?;
            if self.remote.client.monotonic() >= next_look {
                self.find_destinations(db).await?;
                if !self.resync(db).await? {
                    next_look = self.remote.client.monotonic() + TOPICS_INTERVAL;
                }
            }
            let began = self.remote.client.monotonic();
            let batch = db.query_one(&advance, &[&committed]).await?;
            let sealed: Option<String> = batch.get(0);
            if self.is_done(db).await? {
                return Ok(());
            }
            interval = (interval * 2).min(POLL_MAX);
            if let Some(position) = sealed {
                match self.send(db, &position, batch.get(1)).await {
                    Err(DeliveryError::Other(failure)) if needs_new_epoch(&failure) => {
                        return Err(self.handle_lost_transaction(&failure, began).into());
                    }
                    sent => sent?,
                }
                (committed, interval) = (Some(position), POLL_MIN);
            }
            self.monitor.set_failing(false);
            let client = &self.remote.client;
            if let Some(rest) = (began + interval).checked_sub(client.monotonic()) {
                client.sleep(rest).await;
            }
        }
    }

    /// Gives the next attempt more time if the transaction that `began` then has timed out.
    fn handle_lost_transaction(&mut self, failure: &Failure, began: Duration) -> Failure {
        let timeout = Duration::from_millis(self.txn_timeout_ms.unsigned_abs().into());
        if self.remote.client.monotonic() >= began + timeout {
            if self.txn_timeout_ms >= TXN_TIMEOUT_MAX_MS {
                return Failure::Rejected(format!(
                    "a batch took longer than {timeout:?}; raise --txn-timeout and the broker's \
                     transaction.max.timeout.ms"
                ));
            }
            self.txn_timeout_ms = (self.txn_timeout_ms * 4).min(TXN_TIMEOUT_MAX_MS);
        }
        Failure::Inconclusive(failure.to_string())
    }
}

impl Job for Relay<'_> {
    async fn attempt(&mut self, db: &Session) -> Result<(), Failure> {
        db.batch_execute(install::SETTINGS).await?;
        let is_done = async || {
            self.monitor.set_failing(false);
            self.is_done(db).await
        };
        if !take_over(db, install::RELAY_LOCK, &self.resets, is_done).await? {
            return self.upkeep.show_problems(db).await;
        }
        let sql = "SELECT format('relaying; records in the outbox: %s, age: %s s', records,
                       extract(epoch FROM age)::bigint) FROM fencepost_tables.status";
        // A cancelled attempt may have left a request in flight.
        self.remote = self.remote.fork();
        // Fails if the cluster was replaced, before any topic is created there.
        self.remote.refresh().await?;
        print_diagnostic(&db.query_one_scalar::<String, _>(sql, &[]).await?);
        loop {
            match Box::pin(self.relay(db)).await {
                Ok(()) => return self.upkeep.show_problems(db).await,
                Err(DeliveryError::Other(failure)) => return Err(failure),
                Err(DeliveryError::Record(id, defect, cause)) => {
                    self.set_aside(db, id, defect, &cause.to_string()).await?;
                }
            }
        }
    }

    async fn clean_up(&mut self) {
        if let Some(producer) = self.producer.take() {
            producer.abort().await;
        }
    }

    fn records(&self) -> u64 {
        self.records
    }
}
