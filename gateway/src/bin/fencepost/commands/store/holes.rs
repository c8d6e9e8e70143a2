//! Lets `store dump` and `store export` skip the unreadable offset ranges (holes) of a log, and
//! report them at the end.

use store_adapter::offline::OfflineLog;
use store_adapter::store::StoredBatch;

use super::shard::Shard;
use super::{OpenedStore, log_name};
use crate::output::Failure;

/// Maximum number of holes to list. Further holes are only counted.
const LISTED_MAX: usize = 100;

/// The ranges that could not be read.
#[derive(Debug, Default)]
pub(super) struct Holes {
    listed: Vec<String>,
    count: usize,
}

impl Holes {
    /// Reads the next batches of `log` in `next..end`, recording and skipping unreadable ranges.
    /// The result is empty at the end.
    pub(super) async fn batches(
        &mut self,
        (shard, log): (&Shard, &OfflineLog),
        next: i64,
        end: i64,
    ) -> Vec<StoredBatch> {
        let mut next = next;
        while next < end {
            let error = match shard.batches(log.id, next).await {
                Ok(batches) => return batches,
                Err(error) => error,
            };
            let resume_at = shard
                .resume_offset(log.id, next)
                .await
                .unwrap_or(end)
                .min(end);
            self.record(log, (next, resume_at - 1), &error);
            next = resume_at;
        }
        Vec::new()
    }

    /// Records a hole. `offsets` are its first and last offset.
    pub(super) fn record(
        &mut self,
        log: &OfflineLog,
        part: (i64, i64),
        why: &dyn std::fmt::Display,
    ) {
        let (first, last) = part;
        let log = log_name(log);
        self.add(format!("{log}, offsets {first} to {last}: {why}"));
    }

    /// Records a hole if `log` is corrupt and the read reached its end: later records may be lost.
    pub(super) fn check_tail(&mut self, log: &OfflineLog, end: i64) {
        if let Some(why) = log.damaged.as_ref().filter(|_| end >= log.bounds.end) {
            self.add(format!("{} is corrupt: {why}", log_name(log)));
        }
    }

    fn add(&mut self, hole: String) {
        self.count += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(hole);
        }
    }

    /// Fails if any range or shard was unreadable, so that partial output does not look complete.
    pub(super) fn fail_if_any(self, opened: &OpenedStore) -> Result<(), Failure> {
        if self.count == 0 {
            return opened.check_complete();
        }
        let more = match self.count - self.listed.len() {
            0 => String::new(),
            more => format!("\nand {more} more"),
        };
        let failed_shards = match opened.check_complete() {
            Ok(()) => String::new(),
            Err(Failure::Report(why)) => format!("\n{why}"),
            Err(other) => return Err(other),
        };
        let listed = self.listed.join("\n");
        Err(Failure::Report(format!(
            "skipped data that could not be read:\n{listed}{more}{failed_shards}"
        )))
    }
}
