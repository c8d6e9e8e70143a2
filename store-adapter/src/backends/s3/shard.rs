//! Writes and reads one shard, a set of logs with one owner, in S3. A group commit creates the
//! object with the next sequence number, and is fenced if a new owner has taken that name. A read
//! fetches *runs*: byte ranges of objects that hold consecutive batches (rows) of one log.

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;

use super::dir::{LOG, ShardDir, corrupt};
use super::format::{Index, Log, ObjectId, Position, buffer_for, write_runs};
use super::state::State;
use super::sweep::Progress;
use crate::record::batch::BatchHeader;
use crate::remote::{GroupCommit, Row, RowSpan};
use crate::store::distance::EpochBoundary;
use crate::store::{BatchRange, StoreError};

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
        let (mut index, data) = encode(group_commit, id, position);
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

    /// Downloads only the first run, and lists its rows. Each later run is one range.
    pub(super) async fn summarize(&self, span: RowSpan) -> Result<Vec<BatchRange>, StoreError> {
        let rows = self
            .fetch(RowSpan {
                max_bytes: 1,
                ..span.clone()
            })
            .await?;
        let mut ranges: Vec<_> = rows.iter().map(|it| it.piece).collect();
        if let Some(last) = ranges.last().filter(|_| span.max_bytes > 1) {
            let rest = RowSpan {
                keys: last.last + 1..=*span.keys.end(),
                ..span
            };
            let known = self.state.lock().ranges(&rest);
            match known {
                Some(known) => ranges.extend(known),
                None => ranges.extend(self.fetch(rest).await?.iter().map(|it| it.piece)),
            }
        }
        Ok(ranges)
    }

    /// The batch headers from an offset to the end of its run. There is at least one.
    async fn headers(&self, span: &RowSpan, from: i64) -> Result<Vec<BatchHeader>, StoreError> {
        let rows = self
            .fetch(RowSpan {
                keys: from..=i64::MAX,
                max_bytes: 1,
                ..*span
            })
            .await?;
        let headers: Option<Vec<_>> = rows
            .iter()
            .map(|it| BatchHeader::read(&it.bytes).ok())
            .collect();
        headers.filter(|it| !it.is_empty()).ok_or_else(|| {
            corrupt(
                format!("offset {from}"),
                "no valid batch found at this offset",
            )
        })
    }

    /// Searches the index for the first run with a higher epoch, and then that run.
    pub(super) async fn find_epoch(
        &self,
        span: RowSpan,
        epoch: i32,
    ) -> Result<EpochBoundary, StoreError> {
        let (mut low, mut high) = (*span.keys.start(), span.keys.end() + 1);
        let mut boundary = EpochBoundary::default();
        while low < high {
            let middle = low + (high - low) / 2;
            let run = self
                .state
                .lock()
                .runs_from(span.log, middle)
                .first()
                .copied();
            let mut known = run.and_then(|it| Some((it.last, it.summary.last_epoch?)));
            if known.is_none() {
                known = self
                    .headers(&span, middle)
                    .await?
                    .pop()
                    .map(|it| (it.last_offset(), it.leader_epoch));
            }
            match known {
                Some((last, found)) if found <= epoch => {
                    (low, boundary.last_epoch) = (last + 1, Some(found));
                }
                _ => high = run.map_or(middle, |it| middle.min(it.first)),
            }
        }
        while span.keys.contains(&low) {
            for header in self.headers(&span, low).await? {
                if header.leader_epoch > epoch {
                    boundary.next_offset = Some(header.base_offset);
                    return Ok(boundary);
                }
                (low, boundary.last_epoch) =
                    (header.last_offset().max(low) + 1, Some(header.leader_epoch));
            }
        }
        Ok(boundary)
    }

    pub(super) async fn fetch(&self, span: RowSpan) -> Result<Vec<Row>, StoreError> {
        'located: loop {
            let (runs, mut rows) = (self.state.lock().select(&span), Vec::new());
            let reads = stream::iter(runs.clone()).map(|run| self.dir.rows(run));
            let mut reads = reads.buffered(runs.len().max(1));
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
