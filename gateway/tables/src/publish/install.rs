//! Installs, upgrades and removes the schema `fencepost_tables`.

use std::cell::Cell;

use gateway_client::retry::Retry;
use gateway_commands::output::{Failure, print_diagnostic, printable};
use store_adapter::postgres::Session;
use store_adapter::runtime::Env;
use tokio_postgres::Error;

use super::Publish;
use crate::database::{Table, quote, transact};
use crate::job::{ONCE_RETRY_LIMIT, take_over};

/// The version of the schema.
pub(super) const FORMAT: i32 = 2;
const UPGRADE: &str = concat!(
    include_str!("sql/format2.sql"),
    include_str!("sql/catalog.sql"),
    include_str!("sql/layout.sql"),
    include_str!("sql/capture.sql"),
    include_str!("sql/problems.sql"),
    include_str!("sql/triggers.sql"),
    include_str!("sql/publications.sql"),
    include_str!("sql/copy.sql"),
    include_str!("sql/relay.sql"),
    include_str!("sql/rights.sql")
);
const SEARCH_PATH: &str = "SET LOCAL search_path = fencepost_tables, pg_temp";
/// The working relay's advisory lock.
pub(super) const RELAY_LOCK: &str = "fencepost publish";
/// The relay's session settings. Triggers copy those that decide the JSON of a row. A bitmap scan
/// would visit the outbox's deleted rows again and again.
pub(super) const SETTINGS: &str = "SET timezone = 'UTC'; SET datestyle = ISO; \
    SET intervalstyle = iso_8601; SET bytea_output = hex; SET extra_float_digits = 1; \
    SET enable_bitmapscan = off; SET max_parallel_workers_per_gather = 0";
const IS_INSTALLED: &str =
    "SELECT FROM pg_tables WHERE (schemaname, tablename) = ('fencepost_tables', 'settings')";
/// It runs at every start, because a dump may be restored without its privileges.
const RESTRICT: &str =
    "REVOKE ALL ON FUNCTION fencepost_tables.produce(text, bytea, bytea, jsonb) FROM PUBLIC";

/// The schema's format; `None` if it is not installed. A schema-only restore has no version row.
pub(super) async fn format(db: &Session) -> Result<Option<i32>, Failure> {
    if db.execute(IS_INSTALLED, &[]).await? == 0 {
        return Ok(None);
    }
    let sql = "SELECT coalesce(max(version), 2 - num_nulls(to_regclass('fencepost_tables.gaps'))) \
        FROM fencepost_tables.settings";
    match db.query_one_scalar(sql, &[]).await? {
        version @ 1..=FORMAT => Ok(Some(version)),
        version => Err(Failure::Rejected(format!(
            "the schema fencepost_tables has format {version}, but this version reads only up to \
             {FORMAT}; upgrade Fencepost"
        ))),
    }
}

/// Completes an installed schema in the open transaction, and returns the position topic.
pub(super) async fn seed(db: &Session) -> Result<String, Error> {
    db.batch_execute(SEARCH_PATH).await?;
    let orphans = "SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgparentid = 0 \
        AND tgname = 'fencepost_publish' AND NOT EXISTS (SELECT FROM settings)";
    for table in db.query_scalar::<String, _>(orphans, &[]).await? {
        print_diagnostic(&format!(
            "warning: only the schema was restored, so {table} is no longer published"
        ));
    }
    db.batch_execute(include_str!("sql/seed.sql")).await?;
    db.query_one_scalar("SELECT position_topic FROM settings", &[])
        .await
}

/// A relay of format 1 cannot work after the upgrade, so it must have ended.
async fn await_older_relay(db: &Session, once: bool, resets: &Cell<bool>) -> Result<(), Failure> {
    let limit = Retry::new(&Env::real().clock, ONCE_RETRY_LIMIT);
    let is_upgraded = async || {
        if once && limit.is_expired() {
            return Err(Failure::TimedOut(
                "a relay of an older release is running; stop it first".to_owned(),
            ));
        }
        Ok(format(db).await? != Some(1))
    };
    if !is_upgraded().await? {
        take_over(db, RELAY_LOCK, resets, is_upgraded).await?;
    }
    Ok(())
}

/// Creates or upgrades the schema, and applies `--grant`. Returns the position topic.
pub(super) async fn install_schema(
    db: &Session,
    args: &Publish,
    resets: &Cell<bool>,
) -> Result<String, Failure> {
    db.batch_execute(SETTINGS).await?;
    // Its owner could replace the functions that this role runs.
    let is_foreign = "SELECT FROM pg_namespace WHERE nspname = 'fencepost_tables' \
        AND NOT pg_has_role(nspowner, 'USAGE')";
    if db.execute(is_foreign, &[]).await? > 0 {
        let reason = "permission denied for schema fencepost_tables; connect as its owner";
        return Err(Failure::Rejected(reason.to_owned()));
    }
    await_older_relay(db, args.job.once, resets).await?;
    transact(db, async || {
        // An administrator may have created the schema for a role that may not.
        let has_schema = "SELECT FROM pg_namespace WHERE nspname = 'fencepost_tables'";
        if db.execute(has_schema, &[]).await? == 0 {
            db.batch_execute("CREATE SCHEMA fencepost_tables").await?;
        }
        if db.execute(IS_INSTALLED, &[]).await? == 0 {
            db.batch_execute(SEARCH_PATH).await?;
            db.batch_execute(include_str!("sql/outbox.sql")).await?;
        }
        let position_topic = seed(db).await?;
        // The triggers can use the new objects only if those have the outbox's owner.
        let is_old = "SELECT version = 1, set_config('role', pg_get_userbyid(relowner), true) \
            FROM pg_class, settings WHERE oid = 'outbox'::regclass";
        let is_old: bool = db.query_one(is_old, &[]).await?.get(0);
        db.batch_execute(if is_old {
            UPGRADE
        } else {
            include_str!("sql/layout.sql")
        })
        .await?;
        db.batch_execute(RESTRICT).await?;
        for role in &args.grant {
            db.execute("SELECT grant_produce($1::text::regrole)", &[&quote(role)])
                .await?;
        }
        Ok(position_topic)
    })
    .await
}

/// A name that no table has stands for all dropped tables.
pub(super) async fn remove_table(db: &Session, name: &str) -> Result<String, Failure> {
    let table = match Table::open(db, name, None).await {
        Err(failure) if failure.is_transient() => return Err(failure),
        table => table,
    };
    let (sql, oid) = (
        "SELECT fencepost_tables.unpublish($1::oid)",
        table.as_ref().ok().map(|it| it.oid),
    );
    let remove = async || {
        // After a schema-only restore, it has triggers but no publication.
        let trigger = "SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgname = 'fencepost_publish' \
            AND tgparentid = 0";
        let had_trigger = db.execute(trigger, &[&oid]).await? > 0;
        seed(db).await?;
        Ok(db.query_one_scalar(sql, &[&oid]).await? || had_trigger)
    };
    if !transact(db, remove).await? {
        return Err(Failure::Rejected(format!(
            "{} is not published",
            table?.name
        )));
    }
    Ok(match table {
        Ok(table) => format!("Removed the triggers of {}.\n", printable(&table.name)),
        Err(_) => "Unpublished the dropped tables.\n".to_owned(),
    })
}

pub(super) async fn remove_all(db: &Session, discard: bool) -> Result<(), Failure> {
    transact(db, async || {
        db.execute("SELECT fencepost_tables.prepare_removal($1)", &[&discard])
            .await?;
        db.batch_execute("DROP SCHEMA fencepost_tables CASCADE")
            .await
    })
    .await
}
