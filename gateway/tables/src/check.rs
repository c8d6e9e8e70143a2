//! `fencepost table check`: notes the topic's offsets, reads the table, and then reads the topic. A
//! key without a later record has not changed meanwhile, so its row must equal its last record.

use clap::Args;
use gateway_client::Client;
use gateway_client::remote::ClusterClient;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::output::{Columns, Failure, Format, Row, help, print_diagnostic, render};
use gateway_commands::schemas::DecodeArgs;
use serde::Serialize;

use crate::database::{DatabaseArgs, ParseUrl, Table};
use crate::ledger::{BUCKETS, Ledger, Line, Origin};
use crate::{apply, publish};

const LISTED_MAX: usize = 1_000;

#[derive(Debug, Clone, Args)]
pub(super) struct Check {
    #[command(flatten)]
    database: DatabaseArgs,
    /// A table that is published, or that `apply --upsert` writes
    #[arg(long, value_name = "NAME")]
    table: String,
    /// Its topic [default: the one that it is published to, or else applied from]
    #[arg(long, value_name = "NAME", value_parser = super::topic_name)]
    topic: Option<String>,
    #[command(flatten)]
    schemas: DecodeArgs,
    #[command(flatten)]
    values: apply::ValueArgs,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

#[derive(Debug, Default, Serialize)]
struct Difference {
    key: String,
    difference: &'static str,
}

impl Row for Difference {
    const COLUMNS: Columns<Self> = &[
        ("KEY", |it| it.key.clone()),
        ("DIFFERENCE", |it| it.difference.to_owned()),
    ];
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    Deleted,
    /// The version that the table had may have been compacted since.
    Changed,
    Differs(&'static str),
}

/// Compares one key. Its row, if any, is the first line. `state` is scratch space.
fn judge(lines: &[Line<'_>], state: &mut Vec<[u8; 8]>) -> Verdict {
    let (rows, records) = lines.split_at(
        lines
            .iter()
            .take_while(|it| it.origin == Origin::Row)
            .count(),
    );
    let row = rows.last().map_or(&[][..], |it| it.hashes.as_chunks().0);
    let equals = |state: &[[u8; 8]]| {
        state.len() == row.len() && state.iter().zip(row).all(|(a, b)| a == b || *a == [0; 8])
    };
    let (mut was_equal, mut has_changed) = (false, false);
    state.clear();
    for record in records {
        match record.origin {
            Origin::Misplaced => return Verdict::Differs("wrong-partition"),
            Origin::Later => (was_equal, has_changed) = (was_equal || equals(state), true),
            Origin::Earlier | Origin::Row => {}
        }
        let given = record.hashes.as_chunks().0;
        state.resize(given.len(), [0; 8]);
        for (old, new) in state.iter_mut().zip(given).filter(|it| *it.1 != [0; 8]) {
            *old = *new;
        }
    }
    match (was_equal || equals(state), row.is_empty()) {
        (true, true) => Verdict::Deleted,
        (true, false) => Verdict::Equal,
        _ if has_changed => Verdict::Changed,
        (_, true) => Verdict::Differs("only-in-topic"),
        _ if state.is_empty() => Verdict::Differs("only-in-table"),
        _ => Verdict::Differs("value"),
    }
}

impl Check {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        parse_url: ParseUrl,
    ) -> Result<String, Failure> {
        if self.format == Format::Help {
            return help::<Difference>();
        }
        let db = self.database.parse(parse_url)?.connect().await?;
        // This session holds no lock while it is idle.
        db.batch_execute("SET idle_session_timeout = 0; SET lock_timeout = '1min'")
            .await?;
        let table = Table::open(&db, &self.table, None).await?;
        let (mut remote, mut ledger) = (
            ClusterClient::open(&connect.options()).await?,
            Ledger::new()?,
        );
        let topic = self.topic.as_deref();
        if !Box::pin(publish::compare(
            &db,
            &mut remote,
            &table,
            topic,
            &mut ledger,
        ))
        .await?
        {
            let reading = apply::Reading {
                connect: &connect.options(),
                schemas: &self.schemas,
                values: &self.values,
            };
            Box::pin(apply::compare(
                &db,
                remote,
                &table,
                topic,
                reading,
                &mut ledger,
            ))
            .await?;
        }
        self.report(ledger)
    }

    fn report(&self, mut ledger: Ledger) -> Result<String, Failure> {
        let (mut listed, mut state) = (Vec::new(), Vec::new());
        let (mut equal, mut changed, mut different) = (0_u64, 0_u64, 0);
        for bucket in 0..BUCKETS {
            ledger.visit(bucket, |lines| match judge(lines, &mut state) {
                Verdict::Equal => equal += 1,
                Verdict::Deleted => {}
                Verdict::Changed => changed += 1,
                Verdict::Differs(difference) => {
                    different += 1;
                    if different <= LISTED_MAX {
                        listed.push(Difference {
                            key: String::from_utf8_lossy(lines[0].key).into_owned(),
                            difference,
                        });
                    }
                }
            })?;
        }
        listed.sort_by(|a, b| a.key.cmp(&b.key));
        let output = render(&listed, self.format)?;
        print_diagnostic(&format!(
            "equal rows: {equal}; changed meanwhile, and not compared: {changed}"
        ));
        if different == 0 {
            return Ok(output);
        }
        Err(Failure::Rejected(format!(
            "keys that differ: {different}; listed: {}",
            listed.len()
        ))
        .with_output(output))
    }
}

/// Waits until `backlog` is zero. Fails if `command` does not reduce it for `--timeout`.
pub(super) async fn await_backlog(
    client: &Client,
    command: &str,
    backlog: impl AsyncFn() -> Result<i64, Failure>,
) -> Result<(), Failure> {
    let (mut retry, mut least) = (client.retry(), i64::MAX);
    loop {
        match backlog().await? {
            0 => return Ok(()),
            left if left < least => {
                least = left;
                retry.restart();
            }
            _ => {}
        }
        if !retry.again().await {
            return Err(Failure::Inconclusive(format!(
                "`table {command}` is {least} behind, and makes no progress; see `table status`"
            )));
        }
    }
}
