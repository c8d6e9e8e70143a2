//! Writes and reads one shard, a set of logs with one owner, in S3. A group commit creates the
//! object with the next sequence number, and is fenced if a new owner has taken that name. A read
//! fetches *runs*: byte ranges of objects that hold consecutive batches (rows) of one log.

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::dir::{CONCURRENCY, LOG, ShardDir};
use super::format::{Index, Log, ObjectId, Position, buffer_for, write_runs};
use super::state::State;
use super::sweep::Progress;
use crate::remote::{GroupCommit, Row, RowSpan};
use crate::store::StoreError;

#[derive(Debug)]
pub(super) struct Shard {
    pub(super) dir: ShardDir,
    pub(super) state: Mutex<State>,
    /// The last error of the commit in flight.
    pub(super) failure: Mutex<Option<StoreError>>,
    /// Locked during garbage collection (a *sweep*), so that no sweep mistakes another's new object
    /// for garbage.
    pub(super) sweep_progress: tokio::sync::Mutex<Progress>,
}

/// Returns the index and the batch data of a commit's object. `head` is a log's metadata, `cleared`
/// the offsets that a compaction replaces, and `parts` are summaries of its rows.
fn encode(group_commit: &GroupCommit, id: ObjectId, position: Position) -> (Index, Vec<u8>) {
    let mut data = buffer_for(group_commit.changes.iter().flat_map(|it| &it.rows));
    let logs = group_commit.changes.iter().map(|change| {
        let mut log = Log::new(&change.head);
        log.cleared = change
            .cleared
            .clone()
            .map(std::ops::RangeInclusive::into_inner);
        log.parts = change.parts.iter().map(Into::into).collect();
        log.runs = write_runs(id, &mut data, &change.rows);
        log
    });
    (
        Index {
            position,
            logs: logs.collect(),
            ..Index::default()
        },
        data,
    )
}

impl Shard {
    pub(super) fn new(dir: ShardDir, state: State) -> Self {
        Self {
            dir,
            state: Mutex::new(state),
            failure: Mutex::default(),
            sweep_progress: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn commit(&self, group_commit: &GroupCommit) -> Result<(), StoreError> {
        // `last` is the claim and commit number last written. A commit's object ID ends in 0.
        let (last, id) = {
            let state = self.state.lock();
            (state.position, ObjectId(state.sequence + 1, 0))
        };
        // Each takeover of the shard has its own token.
        if last.token != group_commit.claim.token {
            return Err(StoreError::Fenced);
        }
        // `round` is the last commit's number, so this is a retry of a commit that succeeded.
        if last.round >= group_commit.number {
            return Ok(());
        }
        let position = Position {
            round: group_commit.number,
            ..last
        };
        let (index, data) = encode(group_commit, id, position);
        let object = index.write(data, self.dir.index_len_max)?;
        let stored = match self.dir.create(LOG, id, object).await {
            Ok(true) => Ok(Some(position)),
            // The name may be taken by an earlier attempt.
            Ok(false) => self.dir.index(LOG, id).await.map(|it| Some(it?.position)),
            Err(error) => Err(error),
        };
        *self.failure.lock() = stored.clone().err();
        match stored {
            Ok(Some(stored)) if stored == position => {
                self.state.lock().apply(index);
                Ok(())
            }
            Ok(Some(_)) => Err(StoreError::Fenced),
            Ok(None) | Err(_) => Err(StoreError::Uncertain { fenced: false }),
        }
    }

    pub(super) async fn fetch(&self, span: RowSpan) -> Result<Vec<Row>, StoreError> {
        'located: loop {
            let (runs, mut rows) = (self.state.lock().select(&span), Vec::new());
            let reads = stream::iter(runs.clone()).map(|run| self.dir.rows(run));
            let mut reads = reads.buffered(CONCURRENCY);
            while let Some(read) = reads.next().await {
                match read {
                    // A run may extend past the requested offsets. `piece` is a row's offset range.
                    Ok(more) => rows.extend(
                        more.into_iter()
                            .filter(|it| span.keys.contains(&it.piece.last)),
                    ),
                    // A sweep has moved the run, and deleted its object.
                    Err(_) if !self.state.lock().select(&span).starts_with(&runs) => {
                        continue 'located;
                    }
                    // A consumer gets the batches before a corrupt run. Compaction, which sets no
                    // byte limit, needs all of them.
                    Err(_) if !rows.is_empty() && span.max_bytes != u64::MAX => break,
                    Err(error) => return Err(error),
                }
            }
            return Ok(rows);
        }
    }
}
