//! Log compaction for a store on a server, which keeps one batch per row. Each step reads the rows
//! of a few *parts* (indexed ranges of consecutive rows), filters them, and replaces them in one
//! commit. The last row of a step always stays, as an empty batch if necessary, so every offset is
//! covered.

use tokio::sync::oneshot;

use super::log::Log;
use super::plan::{Command, PART_BYTES, Replace, row};
use super::{Core, Row};
use crate::record::batch::BatchHeader;
use crate::record::rebuild::filler;
use crate::runtime::Pace;
use crate::store::{Retained, Rewrite, RewriteReport, StoreError};

/// Applies the compaction filter, `sieve.sift`, to a non-empty run of consecutive rows. Each
/// remaining row's offset range, `piece`, is extended over the removed rows before it.
fn filter_rows(
    rewrite: &Rewrite,
    log_number: i64,
    from: i64,
    rows: &[Row],
) -> Result<Replace, StoreError> {
    let last = rows.last().map_or(from, |it| it.piece.last);
    let mut base = rows.first().map_or(from, |it| it.piece.base);
    let mut replace = Replace {
        id: rewrite.log,
        log_number,
        epoch: rewrite.epoch,
        offsets: (from, last),
        rows: Vec::new(),
        bytes_before: rows.iter().map(|it| it.piece.bytes).sum(),
        bytes_after: 0,
    };
    for old in rows {
        // `true` verifies the CRC.
        let header = old.header(rewrite.log, true)?;
        let bytes = match rewrite.sieve.sift(&old.clone().into_batch(&header)) {
            Retained::Whole => old.bytes.clone(),
            Retained::Batch(bytes) => bytes,
            Retained::Nothing if old.piece.last == last => filler(&header),
            Retained::Nothing => continue,
        };
        let new = row(
            base,
            &BatchHeader::read(&bytes).unwrap_or(header),
            old.append_ms,
            bytes,
        );
        base = new.piece.last + 1;
        replace.bytes_after += new.piece.bytes;
        replace.rows.push(new);
    }
    Ok(replace)
}

impl Core {
    /// Compacts a log below `rewrite.upto`, at a throttled rate. Stops at a corrupt batch.
    pub(super) async fn rewrite(&self, rewrite: &Rewrite) -> Result<RewriteReport, StoreError> {
        let log = self.log(rewrite.log)?;
        if log.metadata().epoch != Some(rewrite.epoch) {
            return Err(StoreError::Fenced);
        }
        let mut report = RewriteReport::default();
        let mut pace = Pace::new(&self.env.clock, rewrite.bytes_per_second);
        loop {
            report.upto = report.upto.max(log.bounds().start);
            match self.compact_step(&log, rewrite, &mut report).await {
                Ok(Some(bytes)) => pace.throttle(bytes).await,
                // The log was trimmed concurrently; retry.
                Err(StoreError::OutOfRange { .. }) => {}
                Err(error) if report.bytes_before == 0 => return Err(error),
                // After partial progress, report that instead of the error.
                Ok(None) | Err(_) => return Ok(report),
            }
        }
    }

    /// Compacts the next few parts. Returns the bytes read and written, or `None` when done.
    async fn compact_step(
        &self,
        log: &Log,
        rewrite: &Rewrite,
        report: &mut RewriteReport,
    ) -> Result<Option<u64>, StoreError> {
        let (from, end) = (report.upto, log.bounds().end);
        // The log's last batch is never changed.
        let limit = rewrite.upto.min(end - 1) - 1;
        let parts = log.parts(from, |bytes, next| bytes + next.bytes <= PART_BYTES);
        let last = parts.last().map_or(limit, |it| it.last.min(limit));
        let rows = if from <= last {
            self.rows(log, log.span(from..=last, u64::MAX)).await?
        } else {
            Vec::new()
        };
        if rows.is_empty() {
            // Fails if the log was trimmed past `from`, or deleted.
            log.bounds_for(from)?;
            if last < limit {
                return Err(StoreError::Unavailable(format!(
                    "batches are missing at {from}"
                )));
            }
            report.upto = from.max(rewrite.upto.min(end));
            return Ok(None);
        }
        // The filter decompresses batches, so it must not run on an async worker.
        let ((reply, filtered), request, log_number) =
            (oneshot::channel(), rewrite.clone(), log.number);
        let work = async move {
            let filtered = filter_rows(&request, log_number, from, &rows);
            drop(reply.send(filtered.map(|it| (it.rows != rows, it))));
        };
        drop(self.env.runtime.spawn_io("store-compact", Box::pin(work)));
        let failed = |_| StoreError::Unavailable("failed to run the compaction".to_owned());
        let (is_changed, replace) = filtered.await.map_err(failed)??;
        // `stands` returns whether the compaction should continue.
        if !rewrite.sieve.stands() {
            return Ok(None);
        }
        let (before, after, offsets) = (replace.bytes_before, replace.bytes_after, replace.offsets);
        if is_changed {
            log.shard.send(Command::Replace(Box::new(replace))).await?;
        }
        report.upto = offsets.1 + 1;
        report.bytes_before += before;
        report.bytes_after += after;
        Ok(Some(before + after))
    }
}
