//! Enters an applied table and its topic in a ledger. PostgreSQL converts the records, as it does
//! for `--upsert`.

use std::pin::pin;

use futures_util::TryStreamExt as _;
use gateway_client::remote::ClusterClient;
use gateway_commands::output::Failure;
use gateway_schemas::Decoder;
use store_adapter::postgres::Session;
use tokio_postgres::Row;

use super::decode::Converted;
use super::log;
use super::positions::{Positions, applied, lag};
use super::schemas::Schemas;
use super::sql::{key_and_hashes, run_hashes_sql};
use super::upsert::{Column, next_run};
use super::writer::{WriteError, columns, query_run};
use crate::check::await_backlog;
use crate::chunk::{Offsets, Record};
use crate::database::Table;
use crate::ledger::{Ledger, Origin};
use crate::reader::{Tail, bounds};

pub(crate) async fn compare(
    db: &Session,
    mut remote: ClusterClient,
    table: &Table,
    topic: Option<&str>,
    decoder: Option<Decoder>,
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
    let columns = columns(db, table).await?;
    if log::encode(&columns, &[]).is_ok() {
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
    let began = positions.load().await?.0;
    let sql = format!(
        "SELECT {} FROM {name}",
        key_and_hashes(&columns, &vec![true; columns.len()])
    );
    let mut rows = pin!(db.query_raw(&sql, [0; 0]).await?);
    while let Some(row) = rows.try_next().await? {
        ledger.add(Origin::Row, row.get::<_, &str>(0).as_bytes(), row.get(1))?;
    }
    let mut converter = Converter {
        db,
        columns,
        began,
        ledger,
    };
    let schemas = Schemas::new(decoder);
    Tail::read_all(&mut remote, topic, async |chunk| {
        let records = chunk.records();
        converter
            .decode(&schemas.look_up(&records).await?, &records)
            .await
    })
    .await
}

struct Converter<'a> {
    db: &'a Session,
    columns: Vec<Column>,
    began: Offsets,
    ledger: &'a mut Ledger,
}

impl Converter<'_> {
    /// Converts the first run of `records`. `None` if one of them is invalid.
    async fn convert(&self, mut records: &[Record<'_>]) -> Result<Option<Vec<Row>>, Failure> {
        let Ok(mut run) = next_run(&self.columns, &mut records, true, false) else {
            return Ok(None);
        };
        run.fields.resize(self.columns.len(), false);
        match query_run(self.db, &run_hashes_sql(&self.columns, &run.fields), &run)
            .await
            .map_err(WriteError::from)
        {
            Err(WriteError::Other(failure)) => Err(failure),
            rows => Ok(rows.ok()),
        }
    }

    /// Enters the records in their decoded form.
    async fn decode(&mut self, decoder: &Decoder, all: &[Record<'_>]) -> Result<(), Failure> {
        let mut parts = vec![all];
        while let Some(records) = parts.pop() {
            match (
                Converted::new(decoder, &self.columns, records, true),
                records,
            ) {
                (Ok(converted), _) => self.enter(&converted.records(records)).await?,
                (_, &[record]) => {
                    // Its key may be valid. An empty value is not.
                    let invalid = [Record {
                        value: Some(b""),
                        id_headers: [record.id_headers[0], None],
                        ..record
                    }];
                    let converted = Converted::new(decoder, &self.columns, &invalid, true);
                    self.enter(&converted.unwrap_or_default().records(&invalid))
                        .await?;
                }
                _ => parts.extend(records.chunks(records.len().div_ceil(2)).rev()),
            }
        }
        Ok(())
    }

    async fn enter(&mut self, all: &[Record<'_>]) -> Result<(), Failure> {
        let mut parts = vec![all];
        while let Some(records) = parts.pop() {
            if records.is_empty() {
                continue;
            }
            match (self.convert(records).await?, records) {
                (Some(rows), _) => {
                    for (row, record) in rows.iter().zip(records) {
                        self.ledger.add(
                            Origin::of(record, &self.began),
                            row.get::<_, &str>(1).as_bytes(),
                            row.get(2),
                        )?;
                    }
                    parts.push(&records[rows.len()..]);
                }
                (None, &[record]) => {
                    // It equals no row, until a later record of its key replaces it.
                    let rows = self
                        .convert(&[Record {
                            value: None,
                            ..record
                        }])
                        .await?
                        .unwrap_or_default();
                    let key = rows
                        .first()
                        .map(|it| it.get::<_, &str>(1).as_bytes())
                        .or(record.key);
                    self.ledger.add(
                        Origin::of(&record, &self.began),
                        key.unwrap_or_default(),
                        &vec![0; 8 * (self.columns.len() + 1)],
                    )?;
                }
                (None, _) => {
                    let (first, second) = records.split_at(records.len() / 2);
                    parts.extend([second, first]);
                }
            }
        }
        Ok(())
    }
}
