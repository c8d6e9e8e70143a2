//! Enters an applied table and its topic in a ledger. The records are converted as for
//! `--upsert`.

use std::pin::pin;

use futures_util::TryStreamExt as _;
use gateway_client::ConnectOptions;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_commands::schemas::DecodeArgs;
use gateway_schemas::Decoder;
use store_adapter::postgres::Session;
use tokio_postgres::Row;

use super::columns::{Column, columns};
use super::positions::{Positions, applied, lag};
use super::schemas::Schemas;
use super::sql::{key_and_hashes, run_hashes_sql};
use super::upsert::{Invalid, Rules, Stray, runs};
use super::values::ValueArgs;
use super::writer::{WriteError, query_run};
use super::{Applier, log};
use crate::check::await_backlog;
use crate::chunk::{Offsets, Record};
use crate::database::Table;
use crate::ledger::{BUCKETS, Ledger, Origin};
use crate::reader::{Tail, bounds};

/// How the records are to be read.
pub(crate) struct Reading<'a> {
    pub(crate) connect: &'a ConnectOptions,
    pub(crate) schemas: &'a DecodeArgs,
    pub(crate) values: &'a ValueArgs,
}

pub(crate) async fn compare(
    db: &Session,
    mut remote: ClusterClient,
    table: &Table,
    topic: Option<&str>,
    reading: Reading<'_>,
    ledger: &mut Ledger,
) -> Result<(), Failure> {
    let (mut sources, name) = (applied(db).await?, &table.name);
    sources.retain(|it| it.0.oid == table.oid);
    let topic = match &sources[..] {
        [(_, only)] if topic.is_none_or(|it| it == only) => only,
        [] | [_] => {
            return Err(Failure::Rejected(format!(
                "this role neither publishes {name} to that topic, nor applies that topic to it"
            )));
        }
        _ => {
            return Err(Failure::Rejected(format!(
                "{name} is applied from several topics, so it equals none"
            )));
        }
    };
    table.check(db, &["SELECT"], true).await?;
    let schemas = Schemas::new(reading.schemas.decoder(reading.connect, topic)?);
    let mut columns = columns(db, table).await?;
    reading.values.annotate(&mut columns)?;
    if log::types(&columns).is_ok() {
        return Err(Failure::Rejected(format!(
            "{name} is a log; only a table of --upsert can be checked"
        )));
    }
    db.batch_execute("RESET enable_seqscan; SET datestyle = YMD")
        .await?;
    let (positions, ends) = (
        Positions { db, table, topic },
        bounds(&mut remote, topic).await?,
    );
    if positions.load().await?.1 != Some(remote.cluster.topic_id(topic)) {
        return Err(Failure::Rejected(format!(
            "{name} was applied from another topic of the name {topic}"
        )));
    }
    await_backlog(&remote.client, "apply", async || {
        Ok(lag(&positions.load().await?.0, &ends))
    })
    .await?;
    enter(
        positions,
        &mut remote,
        &schemas,
        columns,
        reading.values,
        ledger,
    )
    .await
}

/// The number of rows whose key has no record in the topic.
pub(super) async fn count_orphans(
    applier: &Applier<'_>,
    positions: Positions<'_>,
) -> Result<u64, Failure> {
    let args = &applier.args.values;
    let schemas = &applier.schemas;
    let mut columns = columns(positions.db, positions.table).await?;
    args.annotate(&mut columns)?;
    let mut remote = applier.remote.fork();
    let mut ledger = Ledger::new()?;
    enter(positions, &mut remote, schemas, columns, args, &mut ledger).await?;
    let mut count = 0;
    for bucket in 0..BUCKETS {
        ledger.visit(bucket, |lines| {
            count += u64::from(lines.iter().all(|it| it.origin == Origin::Row));
        })?;
        // The session's pings share this task.
        tokio::task::yield_now().await;
    }
    Ok(count)
}

/// Enters the rows, and then the records.
async fn enter(
    positions: Positions<'_>,
    remote: &mut ClusterClient,
    schemas: &Schemas,
    columns: Vec<Column>,
    args: &ValueArgs,
    ledger: &mut Ledger,
) -> Result<(), Failure> {
    let Positions { db, table, topic } = positions;
    let began = positions.load().await?.0;
    let sql = format!(
        "SELECT {} FROM {}",
        key_and_hashes(&columns, &vec![true; columns.len()]),
        table.name
    );
    let mut rows = pin!(db.query_raw(&sql, [0; 0]).await?);
    while let Some(row) = rows.try_next().await? {
        ledger.add(Origin::Row, row.get::<_, &str>(0).as_bytes(), row.get(1))?;
    }
    let mut converter = Converter {
        db,
        columns,
        args,
        stray: None,
        has_rejected: false,
        began,
        ledger,
    };
    Tail::read_all(remote, topic, async |chunk| {
        let records = chunk.records();
        converter
            .enter(&schemas.look_up(&records).await?, &records)
            .await
    })
    .await
}

struct Converter<'a> {
    db: &'a Session,
    columns: Vec<Column>,
    args: &'a ValueArgs,
    stray: Option<Stray>,
    has_rejected: bool,
    began: Offsets,
    ledger: &'a mut Ledger,
}

impl Converter<'_> {
    /// The key and the hashes of each record.
    async fn convert(
        &mut self,
        decoder: &Decoder,
        records: &[Record<'_>],
        stray: Option<Stray>,
    ) -> Result<Vec<Row>, WriteError> {
        let rules = Rules {
            columns: &self.columns,
            args: self.args,
            ignores_unknown: true,
            keeps_order: false,
            stray,
        };
        let runs = runs(decoder, rules, records).map_err(WriteError::Invalid)?;
        let mut rows = Vec::new();
        for mut run in runs.all {
            run.fields.resize(self.columns.len(), false);
            let sql = run_hashes_sql(&self.columns, &run.fields);
            rows.extend(query_run(self.db, &sql, &run).await?);
        }
        self.stray = self.stray.or(runs.new_stray);
        Ok(rows)
    }

    async fn enter(&mut self, decoder: &Decoder, all: &[Record<'_>]) -> Result<(), Failure> {
        let mut parts = vec![all];
        while let Some(records) = parts.pop() {
            match (self.convert(decoder, records, self.stray).await, records) {
                (Ok(rows), _) => {
                    for (row, record) in rows.iter().zip(records) {
                        let key = row.get::<_, &str>(1).as_bytes();
                        self.ledger
                            .add(Origin::of(record, &self.began), key, row.get(2))?;
                    }
                }
                (Err(WriteError::Other(failure)), _) => return Err(failure),
                (Err(WriteError::Invalid(invalid)), [_, _, ..]) => {
                    parts.extend(invalid.isolate(records));
                }
                (
                    Err(
                        WriteError::Record(reason)
                        | WriteError::Conflict(reason)
                        | WriteError::Invalid(Invalid { reason, .. }),
                    ),
                    [record],
                ) => self.enter_invalid(decoder, record, &reason).await?,
                _ => parts.extend(records.chunks(records.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }

    /// It equals no row, until a later record of its key replaces it.
    async fn enter_invalid(
        &mut self,
        decoder: &Decoder,
        record: &Record<'_>,
        reason: &str,
    ) -> Result<(), Failure> {
        let Record {
            partition, offset, ..
        } = record;
        if !std::mem::replace(&mut self.has_rejected, true) {
            print_diagnostic(&format!(
                "offset {offset} of partition {partition} is the first that apply rejects: {reason}"
            ));
        }
        let only_key = [Record {
            value: None,
            ..*record
        }];
        let rows = match self.convert(decoder, &only_key, None).await {
            Err(WriteError::Other(failure)) => return Err(failure),
            rows => rows.unwrap_or_default(),
        };
        let key = rows.first().map(|it| it.get::<_, &str>(1).as_bytes());
        self.ledger.add(
            Origin::of(record, &self.began),
            key.or(record.key).unwrap_or_default(),
            &vec![0; 8 * (self.columns.len() + 1)],
        )
    }
}
