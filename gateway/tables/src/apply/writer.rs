//! Writes records and their offsets in one SQL transaction. If the table rejects one, it halves the
//! records until that one is alone.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::SinkExt as _;
use futures_util::future::join_all;
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_schemas::Decoder;
use serde_json::value::RawValue;
use store_adapter::postgres::Session;
use tokio_postgres::types::Type;
use tokio_postgres::{Error, Row};

use super::decode::Converted;
use super::positions::Positions;
use super::upsert::{self, Column, Run};
use super::{Applier, log, sql};
use crate::chunk::{Chunk, Offsets, Record};
use crate::database::{Table, has_state};

/// SQLSTATE prefixes that blame a value: invalid data, constraints, size limits, an exception of a
/// trigger, and the codes with which `tsvector` and the types of extensions reject input.
const BAD_VALUE: [&str; 6] = ["22", "23", "54", "P0", "42601", "XX000"];

pub(super) enum WriteError {
    /// A unique or exclusion constraint failed, which later records may resolve.
    Conflict(String),
    /// A record was rejected for this reason.
    Record(String),
    Other(Failure),
}

impl From<Error> for WriteError {
    fn from(error: Error) -> Self {
        if has_state(&error, &["23505", "23P01"]) {
            Self::Conflict(Failure::from(error).to_string())
        } else if has_state(&error, &BAD_VALUE) {
            Self::Record(Failure::from(error).to_string())
        } else {
            Self::Other(error.into())
        }
    }
}

impl From<Failure> for WriteError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

/// Reads the table's columns, which may change between transactions.
pub(super) async fn columns(db: &Session, table: &Table) -> Result<Vec<Column>, Error> {
    let sql = "SELECT attname::text, format_type(atttypid, atttypmod), attnotnull,
            coalesce(attnum = ANY (conkey), false), attgenerated <> '', attidentity = 'a'
        FROM pg_attribute LEFT JOIN pg_constraint ON conrelid = attrelid AND contype = 'p'
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
    let rows = db
        .query(&db.prepare_cached(sql).await?, &[&table.oid])
        .await?;
    let columns = rows.iter().map(|row| Column {
        name: row.get(0),
        sql_type: row.get(1),
        is_required: row.get(2),
        is_key: row.get(3),
        is_generated: row.get(4),
        is_identity: row.get(5),
    });
    Ok(columns.collect())
}

/// Runs a statement with the parameters of a run.
pub(super) async fn query_run(db: &Session, sql: &str, run: &Run) -> Result<Vec<Row>, Error> {
    db.query_typed(
        sql,
        &[
            (&run.deletes.json(), Type::TEXT),
            (&run.deletes.numbers, Type::INT4_ARRAY),
            (&run.upserts.json(), Type::TEXT),
            (&run.upserts.numbers, Type::INT4_ARRAY),
        ],
    )
    .await
}

#[derive(Debug)]
pub(super) struct Writer<'a> {
    pub(super) applier: &'a Applier<'a>,
    pub(super) positions: Positions<'a>,
    pub(super) keeps_history: bool,
    pub(super) partitions: usize,
    /// The records below these offsets are known not to resolve a conflict.
    pub(super) conflicts_until: Offsets,
}

impl Writer<'_> {
    /// Rejects a table that could lose rows because records of different topics or partitions have
    /// no order, or that lacks a column.
    pub(super) async fn check_table(&self) -> Result<(), Failure> {
        let Positions { db, table, .. } = self.positions;
        if !self.applier.args.upsert {
            return log::encode(&columns(db, table).await?, &[]).map(drop);
        }
        let temporal = "SELECT attname::text FROM pg_index JOIN pg_attribute
            ON attrelid = indrelid AND attnum = indkey[indnkeyatts - 1]
            WHERE indrelid = $1 AND indisprimary AND indisexclusion";
        if let Some(column) = db
            .query_opt_scalar::<String, _>(temporal, &[&table.oid])
            .await?
        {
            return Err(Failure::Rejected(format!(
                "the key column {column:?} is WITHOUT OVERLAPS; give {} an ordinary primary key",
                table.name
            )));
        }

        let sql =
            "SELECT format('its foreign key %I changes rows when another is deleted; drop it',
                conname)
            FROM pg_constraint WHERE conrelid = $1 AND confdeltype IN ('c', 'n', 'd')
                AND conparentid = 0 AND ($2 OR confrelid <> conrelid)
            UNION ALL
            SELECT format('its key %I ignores case; make it text, or use one partition', attname)
            FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
            JOIN pg_type t ON t.oid = atttypid JOIN pg_collation c ON c.oid = attcollation
            WHERE conrelid = $1 AND contype = 'p' AND $2
                AND (typoutput::text ~ 'citextout$' OR NOT collisdeterministic)
            LIMIT 1";
        let problem: Option<String> = db
            .query_opt_scalar(sql, &[&table.oid, &(self.partitions > 1)])
            .await?;
        if let Some(problem) = problem {
            return Err(Failure::Rejected(format!(
                "{} could lose rows, because only the records of one partition have an order, and \
                 {problem}",
                table.name
            )));
        }
        Ok(())
    }

    /// Stops before a record with a new conflict.
    pub(super) async fn write(&self, chunk: &Chunk) -> Result<(), WriteError> {
        let all = chunk.records();
        let decoder = &self.applier.schemas.look_up(&all).await?;
        self.applier.monitor.set_failing(false);
        let mut parts = vec![all.as_slice()];
        while let Some(records) = parts.pop() {
            let ends = if parts.is_empty() {
                chunk.ends.clone()
            } else {
                records
                    .iter()
                    .map(|it| (it.partition, it.offset + 1))
                    .collect()
            };
            let count = &self.applier.records;
            match self
                .transact(&ends, self.insert(decoder, records, None))
                .await
            {
                Ok(()) => count.set(count.get() + records.len() as u64),
                Err(error) => {
                    let (WriteError::Record(cause) | WriteError::Conflict(cause)) = &error else {
                        return Err(error);
                    };
                    self.positions.db.batch_execute("ROLLBACK").await?;
                    let is_conflict =
                        self.applier.args.upsert && matches!(error, WriteError::Conflict(_));
                    match records.split_at(records.len() / 2) {
                        ([], []) => return Err(Failure::Rejected(cause.clone()).into()),
                        ([], [it])
                            if is_conflict
                                && Some(&it.offset) >= self.conflicts_until.get(&it.partition) =>
                        {
                            return Err(error);
                        }
                        ([], [record]) => {
                            let cause = self.name_column(decoder, record, cause).await?;
                            self.set_aside(record, &cause, &ends).await?;
                        }
                        (first, second) => parts.extend([second, first]),
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) async fn transact(
        &self,
        ends: &Offsets,
        work: impl Future<Output = Result<(), WriteError>>,
    ) -> Result<(), WriteError> {
        let (Positions { db, table, .. }, applied) = (self.positions, &self.applier.applied);
        // The lock keeps the columns from changing.
        db.batch_execute(&format!(
            "BEGIN; LOCK ONLY {} IN ROW EXCLUSIVE MODE",
            table.name
        ))
        .await?;
        let old = applied.borrow().clone();
        self.positions.advance(&old, ends).await?;
        work.await?;
        db.batch_execute("COMMIT").await?;
        applied.borrow_mut().extend(ends);
        Ok(())
    }

    /// With `staging`, the rows move to that table, and are changed there.
    pub(super) async fn insert(
        &self,
        decoder: &Decoder,
        records: &[Record<'_>],
        staging: Option<&str>,
    ) -> Result<(), WriteError> {
        let (Positions { db, table, .. }, args) = (self.positions, self.applier.args);
        let columns = columns(db, table).await?;
        let converted =
            Converted::new(decoder, &columns, records, args.upsert).map_err(WriteError::Record)?;
        if let Some(warning) = &converted.warning
            && !self.applier.has_warned.replace(true)
        {
            print_diagnostic(warning);
        }
        if self.keeps_history {
            self.positions.remember(records).await?;
        }
        let mut records = &converted.records(records)[..];
        if !args.upsert {
            let rows = log::encode(&columns, records)?;
            let mut sink = pin!(db.copy_in(&log::copy_sql(&table.name)).await?);
            sink.send(rows).await?;
            return Ok(sink.finish().await.map(drop)?);
        }
        if !columns.iter().any(|it| it.is_key) {
            let reason = format!("{} has no primary key", table.name);
            return Err(WriteError::Other(Failure::Rejected(reason)));
        }
        // A cascade or a trigger can tell a delete before an upsert from one after it.
        let sql = "SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgname NOT LIKE 'fencepost%'";
        let keeps_order = db
            .execute(&db.prepare_cached(sql).await?, &[&table.oid])
            .await?
            > 0;
        while !records.is_empty() {
            let run = upsert::next_run(
                &columns,
                &mut records,
                args.ignore_unknown_fields,
                keeps_order,
            );
            let run = run.map_err(WriteError::Record)?;
            self.apply_run(&columns, &run, staging).await?;
        }
        Ok(())
    }

    async fn apply_run(
        &self,
        columns: &[Column],
        run: &Run,
        staging: Option<&str>,
    ) -> Result<(), WriteError> {
        let Positions { db, table, .. } = self.positions;
        let target = staging.unwrap_or(&table.name);
        if staging.is_some() {
            query_run(db, &sql::move_sql(&table.name, target, columns, true), run).await?;
        }
        if self.partitions > 1
            && let Some(sql) = sql::respelled_sql(target, columns)
            && let Some(row) = query_run(db, &sql, run).await?.first()
        {
            return Err(WriteError::Record(format!(
                "one key is spelled {}, so its records may be out of order; give the source's key \
                 a fixed form, such as a scale, or use one partition",
                row.get::<_, &str>(0)
            )));
        }
        if !run.deletes.numbers.is_empty() {
            db.execute_typed(
                &sql::delete_sql(target, columns),
                &[(&run.deletes.json(), Type::TEXT)],
            )
            .await?;
        }
        if run.is_partial {
            if !query_run(db, &sql::update_sql(target, columns, &run.fields), run)
                .await?
                .is_empty()
            {
                let reason = "Debezium omitted an unchanged large value, but the table has no row \
                              with this key; set REPLICA IDENTITY FULL on the source";
                return Err(WriteError::Record(reason.to_owned()));
            }
        } else if !run.upserts.numbers.is_empty() {
            query_run(db, &sql::upsert_sql(target, columns, &run.fields), run).await?;
        }
        Ok(())
    }

    /// PostgreSQL does not say which field it failed to convert, so this tries each alone.
    async fn name_column(
        &self,
        decoder: &Decoder,
        record: &Record<'_>,
        cause: &str,
    ) -> Result<String, Failure> {
        let Positions { db, table, .. } = self.positions;
        let (columns, records) = (columns(db, table).await?, [*record]);
        let converted = Converted::new(decoder, &columns, &records, true).unwrap_or_default();
        let value = converted.records(&records)[0]
            .value
            .filter(|_| self.applier.args.upsert)
            .unwrap_or_default();
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(value).unwrap_or_default();
        let tests = columns.iter().map(async |column| {
            let rows =
                serde_json::to_string(&[BTreeMap::from([fields.get_key_value(&column.name)?])])
                    .ok()?;
            let error = db
                .execute_typed(&sql::conversion_sql(column), &[(&rows, Type::TEXT)])
                .await
                .err()?;
            has_state(&error, &BAD_VALUE).then(|| format!("column {:?}: ", column.name))
        });
        Ok(join_all(tests)
            .await
            .into_iter()
            .flatten()
            .next()
            .unwrap_or_default()
            + cause)
    }

    async fn set_aside(
        &self,
        record: &Record<'_>,
        cause: &str,
        ends: &Offsets,
    ) -> Result<(), Failure> {
        let Positions { db, topic, .. } = self.positions;
        let Record {
            partition,
            offset,
            timestamp,
            key,
            value,
            headers,
            ..
        } = record;
        let problem = format!("failed to apply offset {offset} of {topic}-{partition}: {cause}");
        let Some(table) = &self.applier.dead_letters else {
            let advice = "Remove the cause, or pass --dead-letter TABLE";
            return Err(Failure::Report(format!("{problem}. {advice}")));
        };
        let sql = table.insert_dead_letters(
            "VALUES ($1, $2, $3, timestamptz 'epoch' + $4::bigint * interval '1 ms', $5, $6, \
             convert_from($7, 'UTF8')::jsonb, $8)",
        );
        let insert = async {
            db.execute(
                &sql,
                &[
                    &topic, partition, offset, timestamp, key, value, headers, &cause,
                ],
            )
            .await?;
            Ok(())
        };
        self.transact(ends, insert)
            .await
            .map_err(|error| match error {
                WriteError::Record(cause) | WriteError::Conflict(cause) => {
                    Failure::Report(format!("{problem}; {}: {cause}", table.name))
                }
                WriteError::Other(failure) => failure,
            })?;
        print_diagnostic(&format!("warning: {problem}; it is in {}", table.name));
        Ok(())
    }
}
