//! Keeps a job running: it reconnects after failures, and lets one instance work at a time.
//!
//! The working instance holds an advisory lock in the session that makes all its changes. One that
//! has lost the lock has therefore lost its session, and changes nothing more in the database.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use gateway_commands::monitor::{Monitor, MonitorArgs, Status};
use gateway_commands::output::{Failure, Running, print_diagnostic};
use gateway_commands::signals::Signals;
use store_adapter::postgres::Session;
use store_adapter::runtime::{Clock, Env};

use super::database::{Database, DatabaseArgs, Table};
use crate::status::count_dead_letters;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Well below the session's idle timeouts.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// How long `--once` retries without progress.
pub(super) const ONCE_RETRY_LIMIT: Duration = Duration::from_mins(1);
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(5);

pub(super) trait Job {
    /// Works until it has caught up, with `--once`, or else until it fails. It may be cancelled.
    async fn attempt(&mut self, db: &Session) -> Result<(), Failure>;
    /// Runs after each attempt.
    async fn clean_up(&mut self);
    /// The number of records that this process has moved.
    fn records(&self) -> u64;
}

#[derive(Debug, Clone, Args)]
pub(super) struct JobArgs {
    #[command(flatten)]
    pub(super) database: DatabaseArgs,
    /// Exit after everything that was committed before the start
    #[arg(long)]
    pub(super) once: bool,
    /// Write rejected records to this table instead of stopping; it is created if it is missing
    #[arg(long, value_name = "TABLE")]
    pub(super) dead_letter: Option<String>,
    #[command(flatten)]
    pub(super) monitor: MonitorArgs,
}

impl JobArgs {
    pub(super) async fn dead_letters(&self, db: &Session) -> Result<Option<Table>, Failure> {
        match &self.dead_letter {
            Some(name) => Table::open_dead_letters(db, name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Runs `work`. With `--admin-listen`, another session meanwhile reads the status, so that it
    /// stays current while the work waits.
    pub(super) async fn monitored(
        &self,
        monitor: &Monitor,
        database: &Database,
        read: impl AsyncFn(&Session) -> Result<Vec<Status>, Failure>,
        work: Running<'_>,
    ) -> Result<String, Failure> {
        let clock = Env::real().clock;
        let poll = async |db: &Session| -> Result<Infallible, Failure> {
            loop {
                let began = clock.monotonic();
                let mut statuses = read(db).await?;
                // The role may only insert there, or the table is yet to be created.
                count_dead_letters(db, self.dead_letter.as_deref(), &mut statuses)
                    .await
                    .ok();
                monitor.set_statuses(Some(statuses));
                clock
                    .sleep(pause_after(clock.monotonic().saturating_sub(began)))
                    .await;
            }
        };
        let watch = async {
            loop {
                // The job itself reports a failure to connect.
                if let Ok(db) = database.connect().await
                    && let Err(failure) = keep_alive(&db, poll(&db)).await
                {
                    print_diagnostic(&format!("warning: failed to read the status: {failure}"));
                }
                monitor.set_statuses(None);
                clock.sleep(PING_INTERVAL).await;
            }
        };
        tokio::select! {
            outcome = monitor.serve(&self.monitor, work) => outcome,
            never = Box::pin(watch), if self.monitor.admin_listen.is_some() => never,
        }
    }

    /// Runs `job` until it ends, fails permanently, or a signal arrives.
    pub(super) async fn supervise(
        &self,
        database: &Database,
        db: Session,
        job: &mut impl Job,
        monitor: &Monitor,
    ) -> Result<(), Failure> {
        let mut signals = Signals::new()
            .map_err(|error| Failure::Rejected(format!("failed to handle signals: {error}")))?;
        let (clock, mut first_session) = (Env::real().clock, Some(db));
        let (mut failing_since, mut last_failure) = (None, None);
        loop {
            let records = job.records();
            let attempt = async {
                let db = if let Some(db) = first_session.take() {
                    db
                } else {
                    clock.sleep(RETRY_PAUSE).await;
                    database.connect().await?
                };
                keep_alive(&db, job.attempt(&db)).await
            };
            let outcome = tokio::select! {
                biased;
                signal = signals.next() => if self.once {
                    Err(Failure::Rejected(format!("stopped by {signal} before it had caught up")))
                } else {
                    Ok(())
                },
                outcome = Box::pin(attempt) => outcome,
            };
            clean_up(&*clock, job).await;
            let failure = match outcome {
                Err(failure) if failure.is_transient() => failure,
                outcome => return outcome,
            };
            monitor.set_failing(true);
            if job.records() != records {
                (failing_since, last_failure) = (None, None);
            }
            let now = clock.monotonic();
            if self.once && now > *failing_since.get_or_insert(now) + ONCE_RETRY_LIMIT {
                return Err(failure);
            }
            if last_failure.replace(failure.clone()).as_ref() != Some(&failure) {
                print_diagnostic(&format!("warning: {failure}; retrying"));
            }
        }
    }
}

/// The pause between periodic checks, so that slow ones take a small share of the time.
pub(super) fn pause_after(check: Duration) -> Duration {
    (check * 20).clamp(Duration::from_secs(3), Duration::from_secs(30))
}

async fn clean_up(clock: &dyn Clock, job: &mut impl Job) {
    tokio::select! {
        biased;
        () = Box::pin(job.clean_up()) => {}
        () = clock.sleep(CLEAN_UP_LIMIT) => {}
    }
}

/// Keeps the session from timing out while `work` waits for the broker.
pub(super) fn keep_alive<T>(
    db: &Session,
    work: impl Future<Output = Result<T, Failure>>,
) -> impl Future<Output = Result<T, Failure>> {
    let (clock, work) = (Env::real().clock, Box::pin(work));
    let ping = async move {
        loop {
            clock.sleep(PING_INTERVAL).await;
            db.batch_execute("").await?;
        }
    };
    async move {
        tokio::select! {
            biased;
            outcome = work => outcome,
            failure = ping => failure,
        }
    }
}

/// Waits for the lock `name`. Returns `false` if its holder finishes this instance's work first.
/// Waiting clears `resets`, because `--reset` must not accept a loss that happens later.
pub(super) async fn take_over(
    db: &Session,
    name: &str,
    resets: &Cell<bool>,
    is_done: impl AsyncFn() -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    let lock = "SELECT pg_try_advisory_lock(hashtextextended($1, 0))";
    // No timeout of the server covers a client that pauses within a statement, such as COPY.
    let end_paused_holder = "SELECT pg_terminate_backend(pid)
        FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND granted AND objsubid = 1
            AND (classid::bigint << 32 | objid::bigint) = hashtextextended($1, 0)
            AND datname = current_database() AND usename = user
            AND wait_event = 'ClientRead' AND state_change < now() - interval '30 s'";
    let (clock, mut has_waited) = (Env::real().clock, false);
    while !db.query_one_scalar::<bool, _>(lock, &[&name]).await? {
        let had_reset = resets.take();
        if is_done().await? {
            return Ok(false);
        }
        if !std::mem::replace(&mut has_waited, true) {
            let note = if had_reset { " without --reset" } else { "" };
            print_diagnostic(&format!(
                "another instance is running; waiting to take over{note}"
            ));
        }
        db.execute(end_paused_holder, &[&name]).await?;
        clock.sleep(RETRY_PAUSE).await;
    }
    Ok(true)
}
