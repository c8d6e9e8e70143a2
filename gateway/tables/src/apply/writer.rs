//! Writes records and their offsets in one SQL transaction. If the table rejects one, it halves the
//! records until that one is alone.

use std::pin::pin;

use futures_util::SinkExt as _;
use gateway_commands::output::{Failure, print_diagnostic};
use tokio_postgres::Error;
use tokio_postgres::types::Type;

use super::chunk::{Chunk, Offsets, Record};
use super::positions::Positions;
use super::upsert::{self, Column};
use super::{Applier, log};
use crate::database::has_state;

/// SQLSTATE prefixes that blame a value: invalid data, constraints, size limits, an exception of a
/// trigger, and the codes with which `tsvector` and the types of extensions reject input.
const BAD_VALUE: [&str; 6] = ["22", "23", "54", "P0", "42601", "XX000"];

enum WriteError {
    /// A record was rejected for this reason.
    Record(String),
    Other(Failure),
}

impl From<Error> for WriteError {
    fn from(error: Error) -> Self {
        if has_state(&error, &BAD_VALUE) {
            Self::Record(Failure::from(error).to_string())
        } else {
            Self::Other(error.into())
        }
    }
}

#[derive(Debug)]
pub(super) struct Writer<'a> {
    pub(super) applier: &'a Applier<'a>,
    pub(super) positions: Positions<'a>,
}

impl Writer<'_> {
    /// Reads the table's columns, which may change between transactions.
    async fn columns(&self) -> Result<Vec<Column>, Error> {
        let Positions { db, table, .. } = self.positions;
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

    /// Rejects a table that could lose rows because records of different topics or partitions have
    /// no order, or that lacks a column.
    pub(super) async fn check_table(&self, partitions: usize) -> Result<(), Failure> {
        if !self.applier.args.upsert {
            return log::encode(&self.columns().await?, &[]).map(drop);
        }
        let Positions { db, table, .. } = self.positions;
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
            .query_opt_scalar(sql, &[&table.oid, &(partitions > 1)])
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

    pub(super) async fn write(&self, chunk: &Chunk) -> Result<(), Failure> {
        let all = chunk.records();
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
            match self.transact(&ends, self.insert(records)).await {
                Ok(()) => count.set(count.get() + records.len() as u64),
                Err(WriteError::Other(failure)) => return Err(failure),
                Err(WriteError::Record(cause)) => {
                    self.positions.db.batch_execute("ROLLBACK").await?;
                    match records.split_at(records.len() / 2) {
                        ([], []) => return Err(Failure::Rejected(cause)),
                        ([], [record]) => self.set_aside(record, &cause, &ends).await?,
                        (first, second) => parts.extend([second, first]),
                    }
                }
            }
        }
        Ok(())
    }

    async fn transact(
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
        self.positions
            .advance(&old, ends)
            .await
            .map_err(WriteError::Other)?;
        work.await?;
        db.batch_execute("COMMIT").await?;
        applied.borrow_mut().extend(ends);
        Ok(())
    }

    async fn insert(&self, mut records: &[Record<'_>]) -> Result<(), WriteError> {
        let (Positions { db, table, .. }, args) = (self.positions, self.applier.args);
        let columns = self.columns().await?;
        if !args.upsert {
            let rows = log::encode(&columns, records).map_err(WriteError::Other)?;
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
            let (keys, rows) = (run.deletes.json(), run.upserts.json());
            if !run.deletes.numbers.is_empty() {
                let sql = upsert::delete_sql(&table.name, &columns);
                db.execute_typed(&sql, &[(&keys, Type::TEXT)]).await?;
            }
            if !run.upserts.numbers.is_empty() {
                let sql = upsert::upsert_sql(&table.name, &columns, &run.fields);
                db.execute_typed(
                    &sql,
                    &[
                        (&keys, Type::TEXT),
                        (&run.deletes.numbers, Type::INT4_ARRAY),
                        (&rows, Type::TEXT),
                        (&run.upserts.numbers, Type::INT4_ARRAY),
                    ],
                )
                .await?;
            }
        }
        Ok(())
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
                WriteError::Record(cause) => {
                    Failure::Report(format!("{problem}; {}: {cause}", table.name))
                }
                WriteError::Other(failure) => failure,
            })?;
        print_diagnostic(&format!("warning: {problem}; it is in {}", table.name));
        Ok(())
    }
}
