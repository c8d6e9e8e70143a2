//! Installs and removes the schema `fencepost_tables`, and the triggers and topics of tables.

use gateway_client::Client;
use gateway_client::producer::sender::await_topic;
use gateway_client::topics::Cluster;
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_commands::topic::create::create_compacted;
use store_adapter::postgres::Session;
use tokio_postgres::Error;
use uuid::Uuid;

use crate::database::{Table, quote, transact};

/// The version of the schema.
const FORMAT: i32 = 1;
const SCHEMA: &str = concat!(
    include_str!("outbox.sql"),
    include_str!("capture.sql"),
    include_str!("relay.sql"),
    include_str!("rights.sql")
);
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

/// `None` if the schema is not installed.
pub(super) async fn position_topic(db: &Session) -> Result<Option<String>, Failure> {
    if db.execute(IS_INSTALLED, &[]).await? == 0 {
        return Ok(None);
    }
    let row = db.query_one("TABLE fencepost_tables.settings", &[]).await?;
    match row.try_get("version")? {
        FORMAT => Ok(row.try_get("position_topic")?),
        version => Err(Failure::Rejected(format!(
            "the schema fencepost_tables has format {version}, but this version reads only \
             {FORMAT}; upgrade Fencepost"
        ))),
    }
}

/// Creates the schema if it is missing, and lets `roles` produce. Returns the position topic.
pub(super) async fn install_schema(
    db: &Session,
    roles: &[String],
    shown_problems: &mut Vec<String>,
) -> Result<String, Failure> {
    db.batch_execute(SETTINGS).await?;
    // Its owner could replace the functions that this role runs.
    let is_foreign = "SELECT FROM pg_namespace WHERE nspname = 'fencepost_tables' \
                      AND NOT pg_has_role(nspowner, 'USAGE')";
    if db.execute(is_foreign, &[]).await? > 0 {
        let reason = "permission denied for schema fencepost_tables; connect as its owner";
        return Err(Failure::Rejected(reason.to_owned()));
    }
    if position_topic(db).await?.is_some() {
        // Startup repairs some problems, so they are shown first.
        show_problems(db, shown_problems).await?;
    }
    transact(db, async || {
        // An administrator may have created the schema for a role that may not.
        let has_schema = "SELECT FROM pg_namespace WHERE nspname = 'fencepost_tables'";
        if db.execute(has_schema, &[]).await? == 0 {
            db.batch_execute("CREATE SCHEMA fencepost_tables").await?;
        }
        if db.execute(IS_INSTALLED, &[]).await? == 0 {
            db.batch_execute(SCHEMA).await?;
        }
        db.batch_execute(RESTRICT).await?;
        for role in roles {
            let sql = "SELECT fencepost_tables.grant_produce($1::text::regrole)";
            db.execute(sql, &[&quote(role)]).await?;
        }
        db.batch_execute("SELECT fencepost_tables.unpublish(NULL)")
            .await?;
        db.query_one_scalar("SELECT position_topic FROM fencepost_tables.settings", &[])
            .await
    })
    .await
}

/// Returns the ID of a topic, or `None` if it does not exist.
pub(super) async fn find_topic(client: &mut Client, topic: &str) -> Result<Option<Uuid>, Failure> {
    const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    let cluster = Cluster::load(client, Some(&[topic.to_owned()]), false).await?;
    Ok(match cluster.topics.get(topic).map(|it| it.code) {
        Some(0) => Some(cluster.topic_id(topic)),
        Some(UNKNOWN_TOPIC_OR_PARTITION) => None,
        _ => Some(await_topic(client, topic, false).await?.topic_id(topic)),
    })
}

/// Creates a compacted topic if it is missing, and returns its ID.
pub(super) async fn ensure_topic(
    client: &mut Client,
    topic: &str,
    partitions: Option<i32>,
) -> Result<Uuid, Failure> {
    if let Some(id) = find_topic(client, topic).await? {
        return Ok(id);
    }
    create_compacted(client, topic, partitions).await?;
    Ok(await_topic(client, topic, false).await?.topic_id(topic))
}

pub(super) async fn add_table(
    db: &Session,
    client: &mut Client,
    (table, topic): (&Table, &str),
    partitions: Option<i32>,
) -> Result<(), Failure> {
    let is_applied = "SELECT NOT pg_try_advisory_xact_lock_shared(hashtextextended($1, 0))";
    if db
        .query_one_scalar(is_applied, &[&table.apply_lock(topic)])
        .await?
    {
        return Err(table.loop_error(topic));
    }
    // A table that is rejected gets no topic.
    let is_published = "fencepost_tables.is_published($1::oid, $2)";
    db.execute(&format!("SELECT {is_published}"), &[&table.oid, &topic])
        .await?;
    let topic_id = ensure_topic(client, topic, partitions).await?;
    let insert = format!(
        "INSERT INTO fencepost_tables.publications (relation, topic, topic_id) \
         SELECT $1::oid, $2::text, $3 WHERE NOT {is_published} RETURNING id"
    );
    transact(db, async || {
        let id: Option<i32> = db
            .query_opt_scalar(&insert, &[&table.oid, &topic, &topic_id])
            .await?;
        install_triggers(db, id).await
    })
    .await
}

async fn install_triggers(db: &Session, publication: Option<i32>) -> Result<(), Error> {
    let sql = "SELECT fencepost_tables.install_triggers($1)";
    db.execute(sql, &[&publication]).await.map(drop)
}

/// Adapts the triggers to renamed tables and new partitions.
pub(super) async fn update_triggers(db: &Session) -> Result<(), Failure> {
    for id in db
        .query_scalar("SELECT id FROM fencepost_tables.publications", &[])
        .await?
    {
        transact(db, async || install_triggers(db, id).await).await?;
    }
    Ok(())
}

/// Warns about the tables whose changes are missed, unless they are already `shown`.
pub(super) async fn show_problems(db: &Session, shown: &mut Vec<String>) -> Result<(), Failure> {
    let sql = "SELECT format('warning: the table of topic %s %s', topic, problem) \
               FROM fencepost_tables.problems";
    let all: Vec<String> = db.query_scalar(sql, &[]).await?;
    all.iter()
        .filter(|it| !shown.contains(it))
        .for_each(|it| print_diagnostic(it));
    *shown = all;
    Ok(())
}

/// Copies a table again if its topic was deleted.
pub(super) async fn check_topics(db: &Session, client: &mut Client) -> Result<(), Failure> {
    let all = "SELECT topic FROM fencepost_tables.publications JOIN pg_class ON oid = relation";
    for topic in db.query_scalar::<String, _>(all, &[]).await? {
        let topic_id = ensure_topic(client, &topic, None).await?;
        let sql = "UPDATE fencepost_tables.publications SET topic_id = $2 \
                   WHERE topic = $1 AND topic_id <> $2 RETURNING fencepost_tables.begin_copy(id)";
        if db.execute(sql, &[&topic, &topic_id]).await? > 0 {
            print_diagnostic(&format!(
                "warning: topic {topic} is new; copying its table again"
            ));
        }
    }
    Ok(())
}

pub(super) async fn remove_table(db: &Session, table: &Table) -> Result<(), Failure> {
    let sql = "SELECT fencepost_tables.unpublish($1::oid)";
    if transact(db, async || db.query_one_scalar(sql, &[&table.oid]).await).await? {
        return Ok(());
    }
    Err(Failure::Rejected(format!(
        "{} is not published",
        table.name
    )))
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
