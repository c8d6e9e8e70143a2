//! The SQL with which a broker takes ownership of (*claims*) a shard, a set of logs, and writes
//! group commits to it. Both lock the shard's row, so no former owner can commit after a claim. The
//! row holds the owner's epoch, a token that distinguishes claims with the same epoch, and in
//! `round` the number of the last commit.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Transaction};
use uuid::Uuid;

use super::batch_range;
use super::connection::{Session, commit_error, store_error};
use super::mend::mend;
use crate::ids::{LeaderEpoch, LogId};
use crate::record::batch::BatchHeader;
use crate::record::control::EndTxnMarker;
use crate::remote::{
    ArchivedRun, Change, Claim, GroupCommit, LogMetadata, Logs, RECOVERY_ADVICE, Row,
};
use crate::store::{BatchRange, Bounds, StoreError};

/// The shard and the two parts of the owner epoch, as SQL parameters.
fn claim_params(claim: Claim) -> [i64; 3] {
    let instance = i64::try_from(claim.owner.instance).unwrap_or(i64::MAX);
    [
        claim.shard.0.into(),
        claim.owner.assignment.into(),
        instance,
    ]
}

fn is_blocked<T>(outcome: &Result<T, Error>) -> bool {
    let code = outcome.as_ref().err().and_then(Error::code);
    code == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Terminates the session that locks the shard's row, unless the shard has a higher owner epoch. A
/// broker that is paused in the middle of a request keeps that lock despite all server timeouts.
async fn unblock(client: &Session, claim: Claim) -> Result<(), StoreError> {
    let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity, shards \
               WHERE shard = $1 AND (owner_assignment, owner_instance) <= ($2, $3) \
               AND backend_xid = shards.xmax AND pid <> pg_backend_pid()";
    let [shard, assignment, instance] = claim_params(claim);
    let terminated = client.execute(sql, &[&shard, &assignment, &instance]).await;
    if terminated.map_err(store_error)? > 0 {
        tracing::warn!(
            shard,
            "terminated a PostgreSQL session that blocked the shard"
        );
    }
    Ok(())
}

/// Returns the number of the shard's last commit, and its logs.
pub(super) async fn claim(client: &mut Session, claim: Claim) -> Result<(i64, Logs), StoreError> {
    let mut claimed = try_claim(client, claim).await;
    if is_blocked(&claimed) {
        unblock(client, claim).await?;
        claimed = try_claim(client, claim).await;
    }
    // The claim exposes the previous owner's last commit, so the standby must have both. Repeat it
    // if the wait for the synchronous standby was canceled.
    while claimed.is_ok() && client.take_unreplicated() {
        claimed = try_claim(client, claim).await;
    }
    claimed.map_err(store_error)?.ok_or(StoreError::Fenced)
}

/// `None` if the shard's owner has a higher epoch.
async fn try_claim(client: &mut Session, claim: Claim) -> Result<Option<(i64, Logs)>, Error> {
    let [shard, assignment, instance] = claim_params(claim);
    // Insert the row in a separate transaction: `unblock` cannot see an uncommitted row.
    let create = "INSERT INTO shards SELECT $1, 0, 0, $2, 0 \
                  WHERE NOT EXISTS (SELECT FROM shards WHERE shard = $1) ON CONFLICT DO NOTHING";
    client.execute(create, &[&shard, &Uuid::nil()]).await?;
    let txn = client.transaction().await?;
    let set_owner = "UPDATE shards SET owner_assignment = $2, owner_instance = $3, token = $4 \
                WHERE shard = $1 AND (owner_assignment, owner_instance) <= ($2, $3) \
                RETURNING round";
    let Some(shard_row) = txn
        .query_opt(set_owner, &[&shard, &assignment, &instance, &claim.token])
        .await?
    else {
        return Ok(None);
    };
    let claimed = (shard_row.get(0), logs(&txn, shard, true).await?);
    txn.commit().await.map(|()| Some(claimed))
}

/// Loads each log's metadata and its `parts`, which summarize consecutive batches.
pub(super) async fn logs(txn: &Transaction<'_>, shard: i64, is_owner: bool) -> Result<Logs, Error> {
    let mut parts: BTreeMap<i64, Vec<BatchRange>> = BTreeMap::new();
    let sql = "SELECT first_offset, last_offset, size, max_timestamp, log FROM parts \
               WHERE shard = $1 ORDER BY log, first_offset";
    for row in txn.query(sql, &[&shard]).await? {
        parts.entry(row.get(4)).or_default().push(batch_range(&row));
    }
    let sql = "SELECT log, topic_id, partition, topic, epoch, last_epoch, start_offset, end_offset \
               FROM logs WHERE shard = $1 AND NOT deleted";
    let logs = txn.query(sql, &[&shard]).await?.into_iter().map(|row| {
        let get_u32 = |column| {
            row.get::<_, Option<i64>>(column)
                .and_then(|it| it.try_into().ok())
        };
        let id = LogId {
            topic: row.get(1),
            partition: get_u32(2).unwrap_or(u32::MAX),
        };
        let metadata = LogMetadata {
            epoch: get_u32(4).map(LeaderEpoch),
            last_epoch: get_u32(5).map(LeaderEpoch),
            bounds: Bounds {
                start: row.get(6),
                end: row.get(7),
            },
            ..LogMetadata::new(row.get(0), id, row.get(3))
        };
        let parts = parts.remove(&metadata.number).unwrap_or_default();
        (metadata, parts)
    });
    let mut logs = logs.collect();
    mend(txn, shard, &mut logs, is_owner).await?;
    Ok(logs)
}

/// The producer ID of a batch, and its kind for the `outcomes` view.
pub(super) fn producer_and_kind(row: &Row) -> (i64, &'static str) {
    let Ok(header) = BatchHeader::read(&row.bytes) else {
        return (-1, "other");
    };
    let kind = match EndTxnMarker::read(&row.bytes) {
        Some(marker) if marker.commit => "commit",
        Some(_) => "abort",
        None if header.is_control() || header.records_count == 0 => "other",
        None if header.is_transactional() => "transactional",
        None => "plain",
    };
    (header.producer_id.0, kind)
}

type Parameter<'a> = Box<dyn ToSql + Send + Sync + 'a>;

fn column<'a, T, V>(all: &[T], value: impl Fn(&T) -> V) -> Parameter<'a>
where
    V: ToSql + Send + Sync + 'a,
{
    Box::new(all.iter().map(value).collect::<Vec<V>>())
}

/// The items of all changes, each with the number of its log.
fn items_by_log<'a, T>(
    group_commit: &'a GroupCommit,
    items: fn(&Change) -> &Vec<T>,
) -> Vec<(i64, &'a T)> {
    let with_log = |change: &'a Change| items(change).iter().map(|it| (change.head.number, it));
    group_commit.changes.iter().flat_map(with_log).collect()
}

/// The parameters of the commit statement, `round.sql`: one array per column. Each change has one
/// log's new metadata (`head`) and its batches (`rows`). A row's `piece` is its offset range.
fn parameters(group_commit: &GroupCommit) -> Vec<Parameter<'_>> {
    let metadata: Vec<&LogMetadata> = group_commit.changes.iter().map(|it| &it.head).collect();
    let (parts, rows) = (
        items_by_log(group_commit, |it| &it.parts),
        items_by_log(group_commit, |it| &it.rows),
    );
    let kinds: Vec<_> = rows.iter().map(|it| producer_and_kind(it.1)).collect();
    let epoch = |epoch: Option<LeaderEpoch>| epoch.map(|it| i64::from(it.0));
    let mut params: Vec<Parameter<'_>> = vec![
        Box::new(i64::from(group_commit.claim.shard.0)),
        Box::new(group_commit.claim.token),
        Box::new(group_commit.number),
        column(&metadata, |it| it.number),
        column(&metadata, |it| it.id.topic),
        column(&metadata, |it| i64::from(it.id.partition)),
        column(&metadata, |it| it.name.as_str()),
        column(&metadata, |it| epoch(it.epoch)),
        column(&metadata, |it| epoch(it.last_epoch)),
        column(&metadata, |it| it.bounds.start),
        column(&metadata, |it| it.bounds.end),
        column(&metadata, |it| it.is_deleted),
        column(&parts, |it| it.0),
        column(&parts, |it| it.1.base),
        column(&parts, |it| it.1.last),
        column(&parts, |it| it.1.bytes.cast_signed()),
        column(&parts, |it| it.1.max_timestamp),
        column(&rows, |it| it.0),
        column(&rows, |it| it.1.piece.base),
        column(&rows, |it| it.1.piece.last),
        column(&rows, |it| it.1.piece.max_timestamp),
        column(&rows, |it| it.1.append_ms),
        column(&kinds, |it| it.0),
        column(&kinds, |it| it.1),
        column(&rows, |it| &it.1.bytes[..]),
    ];
    // A compaction adds the offsets whose old rows `clear.sql` removes.
    if let Some(keys) = group_commit
        .changes
        .iter()
        .find_map(|it| it.cleared.as_ref())
    {
        params.extend([
            Box::new(*keys.start()) as Parameter<'_>,
            Box::new(*keys.end()),
        ]);
    }
    let runs = items_by_log(group_commit, |it| &it.archived);
    if !runs.is_empty() {
        params.extend(run_parameters(&runs));
    }
    params
}

/// The further parameters of `archive/round.sql`. A compaction never shares their commit.
fn run_parameters<'a>(runs: &[(i64, &ArchivedRun)]) -> [Parameter<'a>; 12] {
    [
        column(runs, |it| it.0),
        column(runs, |it| it.1.range.base),
        column(runs, |it| it.1.range.last),
        column(runs, |it| it.1.range.bytes.cast_signed()),
        column(runs, |it| it.1.range.max_timestamp),
        column(runs, |it| it.1.object.created_ms),
        column(runs, |it| it.1.object.nonce),
        column(runs, |it| it.1.at),
        column(runs, |it| it.1.len),
        column(runs, |it| it.1.crc.cast_signed()),
        column(runs, |it| it.1.last_epoch),
        column(runs, |it| i64::from(it.1.object.shard.0)),
    ]
}

pub(super) async fn commit(client: &Session, group_commit: &GroupCommit) -> Result<(), StoreError> {
    apply(client, group_commit).await?;
    // PostgreSQL reports success even if its wait for the synchronous standby was canceled.
    if client.take_unreplicated() {
        return Err(StoreError::Uncertain { fenced: false });
    }
    Ok(())
}

async fn apply(client: &Session, group_commit: &GroupCommit) -> Result<(), StoreError> {
    static STATEMENTS: LazyLock<[String; 3]> = LazyLock::new(|| {
        [
            "",
            include_str!("clear.sql"),
            include_str!("archive/round.sql"),
        ]
        .map(|more| [include_str!("round.sql"), more, "SELECT shard FROM fence"].concat())
    });
    let ([plain, clearing, archiving], changes) = (&*STATEMENTS, &group_commit.changes);
    let statement = client.prepare_cached(if changes.iter().any(|it| it.cleared.is_some()) {
        clearing
    } else if changes.iter().any(|it| !it.archived.is_empty()) {
        archiving
    } else {
        plain
    });
    let statement = statement.await.map_err(store_error)?;
    let params = parameters(group_commit);
    let values: Vec<_> = params
        .iter()
        .map(|it| &**it as &(dyn ToSql + Sync))
        .collect();
    // `execute` waits for the end of the response, which follows the commit.
    let mut applied = client.execute(&statement, &values).await;
    if is_blocked(&applied) {
        unblock(client, group_commit.claim).await?;
        applied = client.execute(&statement, &values).await;
    }
    if applied.map_err(commit_error)? == 1 {
        return Ok(());
    }
    // The statement changed nothing: an earlier attempt succeeded, the shard has a new owner, or
    // the database was rolled back. Find out with a no-op update, which waits for synchronous
    // replication. A select could see an unreplicated commit.
    let inspect = "UPDATE shards SET round = round WHERE shard = $1 \
                   RETURNING token, round, (owner_assignment, owner_instance) >= ($2, $3)";
    let [shard, assignment, instance] = claim_params(group_commit.claim);
    let stored = client
        .query(inspect, &[&shard, &assignment, &instance])
        .await;
    let stored = stored.map_err(store_error)?;
    let stored = stored
        .first()
        .map(|it| (it.get::<_, Uuid>(0), it.get::<_, i64>(1), it.get(2)));
    match stored {
        Some((token, number, _))
            if (token, number) == (group_commit.claim.token, group_commit.number) =>
        {
            Ok(())
        }
        Some((token, _, true)) if token != group_commit.claim.token => Err(StoreError::Fenced),
        _ => Err(StoreError::Corrupt {
            path: format!("shard {shard}"),
            why: format!(
                "PostgreSQL has lost acknowledged writes, for example in a failover or a restore; \
                 {RECOVERY_ADVICE}"
            ),
        }),
    }
}
