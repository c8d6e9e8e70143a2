//! How far applied tables are behind their topics.

use std::collections::BTreeSet;

use gateway_client::remote::ClusterClient;
use gateway_commands::connect::ConnectArgs;
use gateway_commands::monitor::Status;
use gateway_commands::output::Failure;
use store_adapter::postgres::Session;

use super::Apply;
use super::positions::{Positions, applied, lag, obstacle};
use crate::chunk::Offsets;
use crate::database::Table;
use crate::reader::{bounds, read};

/// The status of every applied table, or only that of one command.
pub(crate) async fn statuses(
    db: &Session,
    connect: &ConnectArgs,
    only: Option<&Apply>,
) -> Result<Vec<Status>, Failure> {
    let all = match only {
        Some(it) => vec![(Table::open(db, &it.table, None).await?, it.topic.clone())],
        None => applied(db).await?,
    };
    let mut statuses = Vec::new();
    if all.is_empty() {
        return Ok(statuses);
    }
    let mut remote = ClusterClient::open(&connect.options()).await?;
    for (table, topic) in &all {
        let mut status = Status {
            command: "apply",
            topic: topic.clone(),
            table: Some(table.name.clone()),
            ..Status::default()
        };
        let positions = Positions { db, table, topic };
        // A running command has checked the history, so a scrape need not.
        match measure(positions, only.is_none(), &mut remote, &mut status).await {
            Err(failure) if !failure.is_connection_error() => {
                status.problems.push(failure.to_string());
            }
            outcome => outcome?,
        }
        statuses.push(status);
    }
    Ok(statuses)
}

async fn measure(
    positions: Positions<'_>,
    checks_history: bool,
    remote: &mut ClusterClient,
    status: &mut Status,
) -> Result<(), Failure> {
    let (topic, (saved, id)) = (positions.topic, positions.load().await?);
    let bounds = bounds(remote, topic).await?;
    let is_same_topic = id.is_none_or(|it| it == remote.cluster.topic_id(topic));
    let rewritten = if checks_history {
        Box::pin(positions.rewritten(remote, &bounds)).await?
    } else {
        BTreeSet::new()
    };
    status.lag = lag(&saved, &bounds);
    let (mut from, mut to) = (Offsets::new(), Offsets::new());
    for (partition, it) in bounds {
        let offset = saved.get(&partition).copied().unwrap_or(it.start);
        let problem = obstacle(is_same_topic, rewritten.contains(&partition), offset, it);
        status.problems.extend(problem);
        from.insert(partition, offset);
        // The next few offsets may be markers.
        to.insert(partition, it.stable.min(offset + 100));
    }
    status.problems.dedup();
    if !status.problems.is_empty() {
        return Ok(());
    }
    let is_running = "SELECT FROM pg_locks WHERE locktype = 'advisory' \
        AND (classid::bigint << 32 | objid::bigint) = hashtextextended($1, 0)";
    if status.lag > 0
        && positions
            .db
            .execute(is_running, &[&positions.table.apply_lock(topic)])
            .await?
            == 0
    {
        status
            .problems
            .push("is behind, and no instance is applying it".to_owned());
    }
    let now_ms = remote.client.now_ms();
    read(remote, topic, from, Some(&to), async |chunk| {
        let ages = chunk
            .records()
            .into_iter()
            .filter_map(|it| Some((now_ms - it.timestamp?) / 1000));
        status.oldest_pending_seconds = ages.fold(status.oldest_pending_seconds, i64::max);
        Ok(())
    })
    .await
}
