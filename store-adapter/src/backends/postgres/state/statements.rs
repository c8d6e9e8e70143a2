//! The two statements that read and change files, and their parameters and results.

use bytes::Bytes;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Row};
use uuid::Uuid;

use super::io_error;
use crate::backends::postgres::connection::Session;
use crate::volume::{DirEntry, VolumeError, VolumePath};

/// Ends the sessions that hold locks while they wait for a paused or unreachable client. No timeout
/// of the server covers the wait between a statement and its commit.
const UNBLOCK: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE pid IN (SELECT pid FROM pg_locks WHERE relation = 'state_sessions'::regclass \
        AND mode = 'RowExclusiveLock') \
    AND datname = current_database() AND usename = session_user \
    AND wait_event_type = 'Client' AND xact_start < now() - interval '0.5 s'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Replace,
    Write,
    Remove,
    Rename,
    Create,
    CreatePrivate,
    CreateDir,
    RemoveDir,
    /// Changes nothing, but makes its commit include the buffered writes.
    Sync,
}

impl Kind {
    /// Its name in `state_write`, and in errors.
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Replace => "replace",
            Self::Write => "write",
            Self::Remove => "remove",
            Self::Rename => "rename",
            Self::Create => "create",
            Self::CreatePrivate => "create private",
            Self::CreateDir => "create directory",
            Self::RemoveDir => "remove directory",
            Self::Sync => "sync",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) kind: Kind,
    pub(super) path: VolumePath,
    /// The ID of the file that is created or written.
    pub(super) id: i64,
    pub(super) content: Option<Bytes>,
    pub(super) offset: u64,
    /// The new name of a rename, or the guard of a replacement with its expected content.
    pub(super) other: Option<(VolumePath, Bytes)>,
}

impl Change {
    pub(super) fn new(kind: Kind, path: &VolumePath) -> Self {
        Self {
            kind,
            path: path.clone(),
            id: 0,
            content: None,
            offset: 0,
            other: None,
        }
    }

    pub(super) fn with_content(mut self, id: i64, content: Option<Bytes>) -> Self {
        (self.id, self.content) = (id, content);
        self
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.content.as_deref().unwrap_or_default()
    }

    /// The row for which this change most likely competes with another process.
    pub(super) fn contended_path(&self) -> &VolumePath {
        self.other.as_ref().map_or(&self.path, |it| &it.0)
    }

    /// Interprets an outcome of `state_write`. It is `false` if a guard did not match.
    pub(super) fn outcome(&self, failure: Option<&str>) -> Result<bool, VolumeError> {
        let path = || self.path.to_string();
        match failure {
            None => Ok(true),
            Some("fenced") => Ok(false),
            Some("not found") => Err(VolumeError::NotFound { path: path() }),
            Some("exists") => Err(VolumeError::AlreadyExists { path: path() }),
            Some(cause) => Err(io_error(&self.path, self.kind.verb(), cause)),
        }
    }
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) path: VolumePath,
    pub(super) offset: u64,
    pub(super) len: u64,
}

/// A range of a file, with the length of the whole.
#[derive(Debug, Default)]
pub(super) struct FileRead {
    pub(super) id: i64,
    pub(super) len: u64,
    pub(super) bytes: Bytes,
}

#[derive(Debug)]
pub(super) enum Found {
    File(FileRead),
    Dir(Vec<DirEntry>),
}

/// The columns `dir` and `name` of some paths.
fn split<'a>(paths: impl Iterator<Item = &'a VolumePath>) -> (Vec<&'a str>, Vec<&'a str>) {
    let paths = paths.map(VolumePath::as_str);
    (paths.map(|path| path.rsplit_once('/').unwrap_or(("", path)))).unzip()
}

/// Offsets or lengths, limited so that the sum of two is an SQL integer. No value is longer.
fn integers(values: impl Iterator<Item = u64>) -> Vec<i32> {
    let limit = |value| i32::try_from(value).unwrap_or(i32::MAX).min(i32::MAX / 2);
    values.map(limit).collect()
}

fn found(row: &Row) -> Option<Found> {
    let entry = |name: &str| DirEntry {
        name: name.trim_end_matches('/').to_owned(),
        is_dir: name.ends_with('/'),
    };
    if let Some(names) = row.get::<_, Option<Vec<&str>>>(3) {
        return Some(Found::Dir(names.into_iter().map(entry).collect()));
    }
    Some(Found::File(FileRead {
        id: row.get::<_, Option<i64>>(0)?,
        len: row.get::<_, Option<i32>>(1)?.unsigned_abs().into(),
        bytes: row.get::<_, Vec<u8>>(2).into(),
    }))
}

/// With a `token`, fails on a server that lacks that session's `acknowledged` commit.
pub(super) async fn read(
    client: &Session,
    (token, acknowledged): (Option<Uuid>, i64),
    reads: &[Read],
) -> Result<Vec<Option<Found>>, Error> {
    let statement = client.prepare_cached("SELECT * FROM state_read($1, $2, $3, $4, $5, $6)");
    let (dirs, names) = split(reads.iter().map(|it| &it.path));
    let offsets = integers(reads.iter().map(|it| it.offset));
    let lens = integers(reads.iter().map(|it| it.len));
    let params: [&(dyn ToSql + Sync); _] = [&token, &acknowledged, &dirs, &names, &offsets, &lens];
    let rows = client.query(&statement.await?, &params).await?;
    Ok(rows.iter().map(found).collect())
}

/// Applies commit `number` of a session, and returns why each change failed, if it did. Returns
/// `None` if the server lacks the `acknowledged` commit. Retries for as long as locks block it.
pub(super) async fn write(
    client: &Session,
    (token, acknowledged, number): (Uuid, i64, i64),
    changes: &[Change],
) -> Result<Option<Vec<Option<String>>>, Error> {
    let sql = "SELECT state_write($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)";
    let statement = client.prepare_cached(sql).await?;
    let kinds: Vec<_> = changes.iter().map(|it| it.kind.verb()).collect();
    let (dirs, names) = split(changes.iter().map(|it| &it.path));
    let ids: Vec<_> = changes.iter().map(|it| it.id).collect();
    let contents: Vec<_> = changes.iter().map(|it| it.content.as_deref()).collect();
    let offsets = integers(changes.iter().map(|it| it.offset));
    let (other_dirs, other_names) = split(changes.iter().map(Change::contended_path));
    let expected: Vec<_> = (changes.iter())
        .map(|it| Some(&it.other.as_ref()?.1[..]))
        .collect();
    let params: [&(dyn ToSql + Sync); _] = [
        &token,
        &acknowledged,
        &number,
        &kinds,
        &dirs,
        &names,
        &ids,
        &contents,
        &offsets,
        &other_dirs,
        &other_names,
        &expected,
    ];
    let blocked = [
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::T_R_DEADLOCK_DETECTED,
    ];
    loop {
        // `query_one` waits for the end of the response, which follows the commit.
        match client.query_one(&statement, &params).await {
            Err(error) if error.code().is_some_and(|it| blocked.contains(it)) => {}
            row => return row?.try_get(0),
        }
        if client.execute(UNBLOCK, &[]).await? > 0 {
            tracing::warn!("terminated a PostgreSQL session that blocked the state");
        }
    }
}
