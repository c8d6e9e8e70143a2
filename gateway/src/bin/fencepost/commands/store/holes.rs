//! Lets `store dump` and `store export` skip the unreadable offset ranges (holes) of a log, and
//! report them at the end.

use gateway_commands::output::Failure;
use store_adapter::offline::OfflineLog;
use store_adapter::store::StoredBatch;

use super::shard::Shard;
use super::{OpenedStore, log_name};

/// Maximum number of holes to list. Further holes are only counted.
const LISTED_MAX: usize = 100;

/// The ranges that could not be read.
#[derive(Debug, Default)]
pub(super) struct UnreadableRanges {
    messages: Vec<String>,
    count: usize,
}

impl UnreadableRanges {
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
        offsets: (i64, i64),
        reason: &dyn std::fmt::Display,
    ) {
        let (first, last) = offsets;
        let log = log_name(log);
        self.add(format!("{log}, offsets {first} to {last}: {reason}"));
    }

    /// Records a hole if `log` is corrupt and the read reached its end: later records may be lost.
    pub(super) fn check_tail(&mut self, log: &OfflineLog, end: i64) {
        if let Some(reason) = log.damaged.as_ref().filter(|_| end >= log.bounds.end) {
            self.add(format!("{} is corrupt: {reason}", log_name(log)));
        }
    }

    fn add(&mut self, hole: String) {
        self.count += 1;
        if self.messages.len() < LISTED_MAX {
            self.messages.push(hole);
        }
    }

    /// Fails if any range or shard was unreadable, so that partial output does not look complete.
    pub(super) fn fail_if_any(self, store: &OpenedStore) -> Result<(), Failure> {
        if self.count == 0 {
            return store.check_complete();
        }
        let more = match self.count - self.messages.len() {
            0 => String::new(),
            more => format!("\nand {more} more"),
        };
        let failed_shards = match store.check_complete() {
            Ok(()) => String::new(),
            Err(Failure::Report(reason)) => format!("\n{reason}"),
            Err(other) => return Err(other),
        };
        let listed = self.messages.join("\n");
        Err(Failure::Report(format!(
            "skipped data that could not be read:\n{listed}{more}{failed_shards}"
        )))
    }
}
