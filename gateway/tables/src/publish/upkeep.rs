//! The relay's periodic work between batches: it visits each table, and reports problems.

use std::time::Duration;

use gateway_commands::monitor::Status;
use gateway_commands::output::{Failure, print_diagnostic};
use store_adapter::postgres::Session;

use super::delivery::LIFT_HOLDS;
use super::relay::Relay;
use super::topics::check_policies;
use crate::database::{is_readable, transact};
use crate::job::pause_after;

/// How long visits may delay the next batch.
const SLICE: Duration = Duration::from_millis(100);
const HOLD_RETRY_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The publications that this round has yet to visit.
    unvisited: Vec<i32>,
    spent: Duration,
    next_round: Duration,
    next_hold_retry: Option<Duration>,
    shown_problems: Vec<String>,
    is_copying: bool,
}

const PUBLICATIONS: &str = "SELECT id FROM fencepost_tables.publications";
const VISIT: &str = "SELECT fencepost_tables.maintain($1, $2)";

/// Also retries all that has failed. With `repairs`, it enables and upgrades the triggers.
pub(super) async fn visit_at_start(db: &Session, repairs: bool) -> Result<(), Failure> {
    db.batch_execute(&format!(
        "{LIFT_HOLDS}; DELETE FROM fencepost_tables.failures"
    ))
    .await?;
    for id in db.query_scalar::<i32, _>(PUBLICATIONS, &[]).await? {
        transact(db, async || db.execute(VISIT, &[&id, &repairs]).await).await?;
    }
    Ok(())
}

impl Relay<'_> {
    pub(super) async fn keep_up(&mut self, db: &Session) -> Result<(), Failure> {
        let (began, upkeep) = (self.remote.client.monotonic(), &mut self.upkeep);
        if began < upkeep.next_round {
            return Ok(());
        }
        if upkeep.unvisited.is_empty() {
            upkeep.unvisited = db.query_scalar(PUBLICATIONS, &[]).await?;
        }
        while let Some(id) = upkeep.unvisited.pop() {
            db.execute(VISIT, &[&id, &false]).await?;
            if self.remote.client.monotonic() > began + SLICE {
                break;
            }
        }
        upkeep.spent += self.remote.client.monotonic().saturating_sub(began);
        if !upkeep.unvisited.is_empty() {
            return Ok(());
        }
        upkeep.is_copying = show_progress(db, upkeep.is_copying).await?;
        let producer = self.producer()?;
        producer.forget_topics();
        let topics: Vec<_> = producer.destinations.keys().cloned().collect();
        check_policies(db, &mut self.remote.client, &topics).await?;
        self.upkeep.show_problems(db).await?;
        if began
            >= *self
                .upkeep
                .next_hold_retry
                .get_or_insert(began + HOLD_RETRY_INTERVAL)
        {
            self.retry_holds(db).await?;
            let spent = self.remote.client.monotonic().saturating_sub(began);
            self.upkeep.next_hold_retry = Some(began + HOLD_RETRY_INTERVAL.max(spent * 10));
        }
        self.upkeep.next_round =
            self.remote.client.monotonic() + pause_after(std::mem::take(&mut self.upkeep.spent));
        Ok(())
    }
}

impl Upkeep {
    /// Warns of each problem once.
    pub(super) async fn show_problems(&mut self, db: &Session) -> Result<(), Failure> {
        let sql = "SELECT concat('warning: ', CASE WHEN id > 0 THEN 'the table of ' END, \
                'topic ', topic, ' ', problem) \
            FROM fencepost_tables.problems LEFT JOIN fencepost_tables.publications USING (topic)";
        let all: Vec<String> = db.query_scalar(sql, &[]).await?;
        all.iter()
            .filter(|it| !self.shown_problems.contains(it))
            .for_each(|it| print_diagnostic(it));
        self.shown_problems = all;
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

/// The status of each topic that has a table, pending records or a problem.
pub(crate) async fn statuses(db: &Session) -> Result<Vec<Status>, Failure> {
    if !is_readable(db, "fencepost_tables.publications").await? {
        return Ok(Vec::new());
    }
    let sql = "SELECT topic, relation::text, coalesce(lag, 0),
            greatest(extract(epoch FROM now() - oldest)::bigint, 0), coalesce(problems, '{}')
        FROM fencepost_tables.publications FULL JOIN (
            SELECT topic, count(*), min(created_at) FROM fencepost_tables.outbox GROUP BY 1
        ) o (topic, lag, oldest) USING (topic) FULL JOIN (
            SELECT topic, array_agg(problem) FROM fencepost_tables.problems GROUP BY 1
        ) p (topic, problems) USING (topic) ORDER BY 1";
    let rows = db.query(sql, &[]).await?;
    Ok(rows
        .iter()
        .map(|row| Status {
            command: "publish",
            topic: row.get(0),
            table: row.get(1),
            lag: row.get(2),
            oldest_pending_seconds: row.get(3),
            dead_letters: None,
            problems: row.get(4),
        })
        .collect())
}
