//! Writes records and their offsets in one SQL transaction. If the table rejects one, it halves the
//! records until that one is alone.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::SinkExt as _;
use futures_util::future::{join_all, try_join3};
use gateway_commands::output::{Failure, joined, print_diagnostic};
use gateway_schemas::Decoder;
use serde_json::value::RawValue;
use store_adapter::postgres::Session;
use tokio_postgres::types::Type;
use tokio_postgres::{Error, Row};

use super::columns::{Column, columns};
use super::positions::Positions;
use super::upsert::{self, Invalid, Rules, Run, Runs};
use super::{Applier, log, sql};
use crate::chunk::{Chunk, Offsets, Record};
use crate::database::has_state;

/// SQLSTATE prefixes that blame a value: invalid data, constraints, size limits, an exception of a
/// trigger, and the codes with which `tsvector` and the types of extensions reject input.
const BAD_VALUE: [&str; 6] = ["22", "23", "54", "P0", "42601", "XX000"];

pub(super) enum WriteError {
    /// A unique or exclusion constraint failed, which later records may resolve.
    Conflict(String),
    /// A record was rejected for this reason.
    Record(String),
    Invalid(Invalid),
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
            return log::types(&columns(db, table).await?).map(drop);
        }
        self.check_forms(&self.columns().await?).await?;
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

    /// Without a form that earlier records had, the same value could silently mean another.
    async fn check_forms(&self, columns: &[Column]) -> Result<(), Failure> {
        let args = self.applier.args;
        let saved = self.positions.forms().await?;
        let omitted = saved
            .iter()
            .filter_map(|it| args.values.omitted(it, columns));
        let omitted = joined(omitted, " ");
        if !omitted.is_empty() && !args.forget_forms {
            return Err(Failure::Rejected(format!(
                "{} was applied with {omitted}; pass that again, or --forget-forms if the values \
                 have changed",
                self.positions.table.name
            )));
        }
        let forms = args.values.forms();
        if !forms.is_empty() || !saved.is_empty() {
            self.positions.remember_forms(&forms).await?;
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
                Err(WriteError::Invalid(invalid)) => {
                    self.positions.db.batch_execute("ROLLBACK").await?;
                    match records {
                        [record] => self.set_aside(record, &invalid.reason, &ends).await?,
                        _ => parts.extend(invalid.isolate(records)),
                    }
                }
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
        if args.upsert {
            let (columns, runs) = self.convert(decoder, records).await?;
            if let Some(stray) = runs.new_stray {
                self.positions.remember_stray(stray).await?;
            }
            self.check_partial(records, &runs).await?;
            for run in &runs.all {
                self.apply_run(&columns, run, staging).await?;
            }
        } else {
            let rows = log::encode(decoder, &columns(db, table).await?, records)?;
            let mut sink = pin!(db.copy_in(&log::copy_sql(&table.name)).await?);
            sink.send(rows).await?;
            sink.finish().await?;
        }
        if self.keeps_history {
            self.positions.remember(records).await?;
        }
        Ok(())
    }

    /// A value that Debezium has omitted as unchanged may have been changed by a dead letter.
    async fn check_partial(&self, records: &[Record<'_>], runs: &Runs) -> Result<(), WriteError> {
        let partial = runs.all.iter().filter(|it| it.is_partial);
        let numbers = partial.flat_map(|it| &it.upserts.numbers);
        let keys: Vec<_> = numbers
            .filter_map(|it| records[it.unsigned_abs() as usize].key)
            .collect();
        let Some(table) = (self.applier.dead_letters.as_ref()).filter(|_| !keys.is_empty()) else {
            return Ok(());
        };
        let Positions { db, topic, .. } = self.positions;
        let name = &table.name;
        let sql = format!("SELECT FROM {name} WHERE topic = $1 AND key = ANY ($2) LIMIT 1");
        if db.execute(&sql, &[&topic, &keys]).await? == 0 {
            return Ok(());
        }
        Err(WriteError::Record(format!(
            "Debezium omitted an unchanged large value, but its key has a dead letter, which may \
             have changed it; repair the row, and delete that key from {name}"
        )))
    }

    /// The columns, with what the flags say about them.
    async fn columns(&self) -> Result<Vec<Column>, Failure> {
        let Positions { db, table, .. } = self.positions;
        let mut columns = columns(db, table).await?;
        if !columns.iter().any(|it| it.is_key) {
            return Err(Failure::Rejected(format!(
                "{} has no primary key",
                table.name
            )));
        }
        self.applier.args.values.annotate(&mut columns)?;
        Ok(columns)
    }

    async fn convert(
        &self,
        decoder: &Decoder,
        records: &[Record<'_>],
    ) -> Result<(Vec<Column>, Runs), WriteError> {
        let Positions { db, table, .. } = self.positions;
        let args = self.applier.args;
        // A cascade or a trigger can tell a delete before an upsert from one after it.
        let has_triggers = async {
            let sql = "SELECT FROM pg_trigger WHERE tgrelid = $1 AND tgname NOT LIKE 'fencepost%'";
            Ok(db
                .execute(&db.prepare_cached(sql).await?, &[&table.oid])
                .await?
                > 0)
        };
        let (columns, keeps_order, stray) =
            try_join3(self.columns(), has_triggers, self.positions.stray()).await?;
        let rules = Rules {
            columns: &columns,
            args: &args.values,
            ignores_unknown: args.ignore_unknown_fields,
            keeps_order,
            stray,
        };
        let runs = upsert::runs(decoder, rules, records).map_err(WriteError::Invalid)?;
        Ok((columns, runs))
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
                &[
                    (&run.deletes.json(), Type::TEXT),
                    (&run.deletes.numbers, Type::INT4_ARRAY),
                ],
            )
            .await?;
        }
        if let Some(sql) = sql::unsafe_change_sql(target, columns, run)
            && let Some(row) = query_run(db, &sql, run).await?.first()
            && let Some(column) = columns.iter().find(|it| it.alias == row.get::<_, &str>(0))
        {
            let problem = if column.is_identity {
                "it is GENERATED ALWAYS, so its value cannot change; make it GENERATED BY DEFAULT"
            } else {
                "a null would replace a large value, but Debezium also sends that for an unchanged \
                 one; send whole events with REPLICA IDENTITY FULL"
            };
            let name = &column.name;
            let flag = column.flag("--allow-loss", "");
            return Err(WriteError::Record(format!(
                "column {name:?}: {problem}, or pass {flag}"
            )));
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
        if !self.applier.args.upsert {
            return Ok(cause.to_owned());
        }
        let (columns, runs) = match self.convert(decoder, &[*record]).await {
            Ok(converted) => converted,
            Err(WriteError::Other(failure)) => return Err(failure),
            Err(_) => return Ok(cause.to_owned()),
        };
        let json = runs
            .all
            .first()
            .map(|it| it.upserts.json())
            .unwrap_or_default();
        let [fields]: [BTreeMap<&str, &RawValue>; 1] =
            serde_json::from_str(&json).unwrap_or_default();
        let tests = columns.iter().map(async |column| {
            let row = format!("[{{{:?}:{}}}]", column.alias, fields.get(&*column.alias)?);
            let parameters = [(&row as _, Type::TEXT), (&&[0][..] as _, Type::INT4_ARRAY)];
            let sql = sql::conversion_sql(column);
            let error = self
                .positions
                .db
                .execute_typed(&sql, &parameters)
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
                WriteError::Record(cause)
                | WriteError::Conflict(cause)
                | WriteError::Invalid(Invalid { reason: cause, .. }) => {
                    Failure::Report(format!("{problem}; {}: {cause}", table.name))
                }
                WriteError::Other(failure) => failure,
            })?;
        print_diagnostic(&format!("warning: {problem}; it is in {}", table.name));
        Ok(())
    }
}
