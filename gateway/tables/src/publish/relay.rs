//! The relay's loop, which sends the batches of the outbox one after the other.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use gateway_client::batch_builder::Header;
use gateway_client::remote::ClusterClient;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Failure, print_diagnostic};
use store_adapter::postgres::Session;

use super::producer::{Defect, DeliveryError, Producer, needs_new_epoch};
use super::{Publish, install, position};
use crate::database::Table;
use crate::job::{Job, take_over};

/// The least time between two batches, and the most between two polls of an empty outbox.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(50);
/// How often topics are checked and progress is shown.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The default of a broker's `transaction.max.timeout.ms`.
const TXN_TIMEOUT_MAX_MS: i32 = 900_000;
/// A larger value is not read into memory.
const VALUE_LEN_MAX: i32 = 32 << 20;
/// The ID of a row of a first copy, which is not in the outbox.
const COPY_ID: i64 = 0;
/// The changes of the sealed batch, and then its chunk of a first copy.
const READ_BATCH: &str = "(
        SELECT id, topic, key, CASE WHEN length(value) <= $1 THEN value END, length(value) > $1,
            fencepost_tables.header_bytes(headers)
        FROM fencepost_tables.sealed_records ORDER BY id
    ) UNION ALL
    SELECT 0, topic, key, CASE WHEN length(value) <= $1 THEN value END, length(value) > $1, NULL
    FROM fencepost_tables.chunk()";

#[derive(Debug)]
pub(super) struct Relay<'a> {
    args: &'a Publish,
    remote: ClusterClient,
    position_topic: String,
    dead_letters: Option<Table>,
    /// The highest outbox ID at startup.
    last_id: i64,
    /// Whether `--reset` has yet to be applied to the position.
    resets: Cell<bool>,
    shown_problems: Vec<String>,
    txn_timeout_ms: i32,
    producer: Option<Producer>,
    records: u64,
}

impl<'a> Relay<'a> {
    /// Checks the arguments against the database and the broker, and installs what is missing.
    pub(super) async fn start(
        args: &'a Publish,
        connect: &ConnectArgs,
        db: &Session,
    ) -> Result<Self, Failure> {
        let mut table = None;
        if let Some(name) = &args.table {
            let table = table.insert(Table::open(db, name, None).await?);
            table.check(db, &["SELECT", "TRIGGER"], true).await?;
        }
        let mut remote = ClusterClient::open(&connect.options()).await?;
        let client = &mut remote.client;
        let dead_letters = args.job.dead_letters(db).await?;
        let mut shown_problems = Vec::new();
        let position_topic = install::install_schema(db, &args.grant, &mut shown_problems).await?;
        let sql = "SELECT published, greatest((SELECT max(id) FROM fencepost_tables.outbox), 0) \
                   FROM fencepost_tables.relay";
        let row = db.query_one(sql, &[]).await?;
        if args.reset {
            let sql = "SELECT fencepost_tables.begin_copy(id) FROM fencepost_tables.publications";
            db.batch_execute(sql).await?;
        } else if install::find_topic(client, &position_topic)
            .await?
            .is_none()
        {
            // Creates no topics in the wrong cluster.
            position::check(None, row.get(0), None)?;
        }
        install::ensure_topic(client, &position_topic, Some(1)).await?;
        install::update_triggers(db).await?;
        if let Some(publication) = table.as_ref().zip(args.topic.as_deref()) {
            install::add_table(db, client, publication, args.partitions).await?;
        }
        Ok(Self {
            args,
            remote,
            position_topic,
            dead_letters,
            last_id: row.get(1),
            resets: Cell::new(args.reset),
            shown_problems,
            txn_timeout_ms: args.txn_timeout,
            producer: None,
            records: 0,
        })
    }

    /// Whether `--once` has caught up. The first copy leaves changed rows to their changes, so
    /// those must be sent too.
    async fn is_done(&self, db: &Session) -> Result<bool, Failure> {
        let sql = "SELECT NOT EXISTS (SELECT FROM fencepost_tables.copies) AND NOT EXISTS (
            SELECT FROM fencepost_tables.outbox
            WHERE id <= (SELECT greatest(max(copy_until), $1) FROM fencepost_tables.publications))";
        Ok(self.args.job.once && db.query_one_scalar(sql, &[&self.last_id]).await?)
    }

    /// Starts a producer, and returns the broker's position.
    async fn begin(&mut self, db: &Session) -> Result<Option<String>, Failure> {
        let topic = &self.position_topic;
        let id = install::ensure_topic(&mut self.remote.client, topic, Some(1)).await?;
        if self.remote.cluster.topics.get(topic).map(|it| it.id) != Some(id) {
            self.remote.refresh().await?;
        }
        let client = self.remote.client.fork();
        self.producer = Some(Producer::begin(client, topic, self.txn_timeout_ms).await?);
        let committed = position::read(&mut self.remote, topic).await?;
        if self.resets.get() {
            let sql = "UPDATE fencepost_tables.relay SET published = $1, sealed = NULL \
                       WHERE $1::text IS NULL OR sealed IS DISTINCT FROM $1";
            db.execute(sql, &[&committed]).await?;
            self.resets.set(false);
        }
        let row = db
            .query_one("SELECT published, sealed FROM fencepost_tables.relay", &[])
            .await?;
        position::check(committed.as_deref(), row.get(0), row.get(1))?;
        Ok(committed)
    }

    async fn relay(&mut self, db: &Session) -> Result<(), DeliveryError> {
        let mut committed = self.begin(db).await?;
        let advance = db
            .prepare_cached("SELECT fencepost_tables.advance($1)")
            .await?;
        let (mut interval, mut next_refresh, mut is_copying) = (POLL_MIN, Duration::ZERO, false);
        loop {
            let began = self.remote.client.monotonic();
            if began >= next_refresh {
                install::check_topics(db, &mut self.remote.client).await?;
                install::show_problems(db, &mut self.shown_problems).await?;
                self.producer.iter_mut().for_each(Producer::forget_topics);
                is_copying = show_progress(db, is_copying).await?;
                next_refresh = self.remote.client.monotonic() + REFRESH_INTERVAL;
            }
            let sealed: Option<String> = db.query_one_scalar(&advance, &[&committed]).await?;
            if self.is_done(db).await? {
                return Ok(());
            }
            interval = (interval * 2).min(POLL_MAX);
            if let Some(position) = sealed {
                match self.send(db, &position).await {
                    Err(DeliveryError::Other(failure)) if needs_new_epoch(&failure) => {
                        return Err(self.handle_lost_transaction(&failure, began).into());
                    }
                    sent => sent?,
                }
                (committed, interval) = (Some(position), POLL_MIN);
            }
            let client = &self.remote.client;
            if let Some(rest) = (began + interval).checked_sub(client.monotonic()) {
                client.sleep(rest).await;
            }
        }
    }

    /// Streams the sealed batch into one Kafka transaction.
    async fn send(&mut self, db: &Session, position: &str) -> Result<(), DeliveryError> {
        let missing = || Failure::Inconclusive("the producer is closed".to_owned());
        let producer = self.producer.as_mut().ok_or_else(missing)?;
        let statement = db.prepare_cached(READ_BATCH).await?;
        let mut rows = pin!(db.query_raw(&statement, [VALUE_LEN_MAX]).await?);
        let copy_headers = [(b"fencepost.copy".to_vec(), Some(b"true".to_vec()))];
        let (mut headers, mut count) = (Vec::<Header>::new(), 0);
        while let Some(row) = rows.try_next().await? {
            let id = row.get(0);
            if row.get::<_, Option<bool>>(4) == Some(true) {
                let reason = Failure::Rejected("its value exceeds 32 MiB".to_owned());
                return Err(DeliveryError::Record(id, Defect::Size, reason));
            }
            let mut fields = row
                .get::<_, Option<Vec<Option<Vec<u8>>>>>(5)
                .into_iter()
                .flatten();
            headers.clear();
            headers.extend(std::iter::from_fn(|| {
                Some((fields.next()??, fields.next()?))
            }));
            let headers: &[Header] = if id == COPY_ID {
                &copy_headers
            } else {
                &headers
            };
            producer
                .push((id, row.get(1)), (row.get(2), row.get(3)), headers)
                .await?;
            count += 1;
        }
        producer.commit(&self.position_topic, position).await?;
        self.records += count;
        Ok(())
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

    /// Takes an undeliverable record out of the sealed batch, with those that share its defect.
    async fn set_aside(
        &self,
        db: &Session,
        id: i64,
        defect: Defect,
        cause: &str,
    ) -> Result<(), Failure> {
        if id == COPY_ID {
            return Ok(db
                .batch_execute("SELECT fencepost_tables.move_chunk_to_outbox()")
                .await?);
        }
        let record = format!("failed to deliver id {id} of fencepost_tables.outbox: {cause}");
        let Some(table) = &self.dead_letters else {
            let advice = "Remove the cause, or pass --dead-letter TABLE";
            return Err(Failure::Report(format!("{record}. {advice}")));
        };
        let is_alike = match defect {
            Defect::Topic => "true",
            Defect::Size => {
                "length(s.value) >= length(o.value) AND s.headers IS NOT DISTINCT FROM o.headers \
                 AND coalesce(length(s.key), 0) >= coalesce(length(o.key), 0)"
            }
            // A compacted topic needs keys.
            Defect::Content => "s.key IS NULL AND o.key IS NULL",
        };
        let insert = table.insert_dead_letters(
            "SELECT topic, NULL, NULL, created_at, key, value, headers, $2 FROM moved ORDER BY id",
        );
        let sql = format!(
            "WITH moved AS (
                DELETE FROM fencepost_tables.sealed_records s USING fencepost_tables.outbox o
                WHERE o.id = $1 AND s.topic = o.topic AND (s.id = o.id OR {is_alike}) RETURNING s.*
            ) {insert}"
        );
        let count = db.execute(&sql, &[&id, &cause]).await?;
        print_diagnostic(&format!(
            "warning: {record}; records moved to {}: {count}",
            table.name
        ));
        Ok(())
    }
}

/// Returns whether a first copy is unfinished.
async fn show_progress(db: &Session, was_copying: bool) -> Result<bool, Failure> {
    let sql = "SELECT format('copying %s: %s%s rows', relation, copied,
                   ' of about ' || CASE WHEN estimated_rows > copied THEN estimated_rows END)
               FROM fencepost_tables.copies ORDER BY id LIMIT 1";
    let progress: Option<String> = db.query_opt_scalar(sql, &[]).await?;
    match &progress {
        Some(line) => print_diagnostic(line),
        None if was_copying => print_diagnostic(&"the first copy is complete"),
        None => {}
    }
    Ok(progress.is_some())
}

impl Job for Relay<'_> {
    async fn attempt(&mut self, db: &Session) -> Result<(), Failure> {
        db.batch_execute(install::SETTINGS).await?;
        let is_done = async || self.is_done(db).await;
        if !take_over(db, "fencepost publish", &self.resets, is_done).await? {
            return Ok(());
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
                Ok(()) => return Ok(()),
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
