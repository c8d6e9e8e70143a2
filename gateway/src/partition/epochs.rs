//! Leader epoch lookups for OffsetForLeaderEpoch and ListOffsets.
//!
//! There is no epoch checkpoint file. Every batch carries the leader epoch of its append, and
//! epochs never decrease along a log, so a binary search of the log finds where one ends.

use store_adapter::batch::{BatchHeader, IMPORTED_EPOCH};
use store_adapter::store::distance::EpochBoundary;
use store_adapter::store::{Bounds, StoreError};

use super::{ListedOffset, Partition, ReadError, VisibleOffsets, lagging_read};

/// The log's largest leader epoch at or below the requested one, and its exclusive end offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    /// Leader epoch, or -1 if the requested epoch is negative or above the current one.
    pub epoch: i32,
    /// End offset, or -1 in the same cases.
    pub end_offset: i64,
}

impl EpochEnd {
    /// The result for an unknown epoch.
    pub const UNKNOWN: Self = Self {
        epoch: -1,
        end_offset: -1,
    };
}

impl Partition {
    /// Finds the end offset of `epoch`, considering only durable batches.
    ///
    /// # Errors
    /// If the log can't be read.
    pub async fn end_of_epoch(&self, epoch: i32) -> Result<EpochEnd, ReadError> {
        loop {
            let visible = self.visible();
            match self.search_epoch_end(epoch, visible).await {
                Err(StoreError::OutOfRange { .. }) => self.check_log_start_moved(visible)?,
                found => return Ok(found?),
            }
        }
    }

    /// Returns the log start offset and the leader epoch of the batch there. The epoch is the
    /// current one if the log is empty, and -1 if the batch can't be read.
    ///
    /// # Errors
    /// If the store reports the log start offset as out of range although it has not moved.
    pub async fn earliest(&self) -> Result<ListedOffset, ReadError> {
        loop {
            let visible = self.visible();
            let (start, end) = (visible.log_start, visible.high_watermark);
            let leader_epoch = if start < end {
                let first = async { Ok(self.epoch_at(start, end).await?.2) };
                match self.lookups.first_epoch.get_or(start, first).await {
                    Err(StoreError::OutOfRange { .. }) => {
                        self.check_log_start_moved(visible)?;
                        continue;
                    }
                    found => found.unwrap_or(-1),
                }
            } else {
                self.epoch_for_clients()
            };
            return Ok(ListedOffset {
                offset: start,
                timestamp: -1,
                leader_epoch,
            });
        }
    }

    /// An offset with the leader epoch of its batch, or with -1 if that can't be read.
    pub(crate) async fn with_epoch(&self, offset: i64) -> ListedOffset {
        let end = self.visible().high_watermark;
        let leader_epoch = if offset < end {
            self.epoch_at(offset, end).await.map_or(-1, |it| it.2)
        } else {
            self.epoch_for_clients()
        };
        ListedOffset {
            offset,
            timestamp: -1,
            leader_epoch,
        }
    }

    /// The offset after the last archived record, if there is one.
    pub(crate) fn archived_end(&self) -> Option<i64> {
        let store = &self.deps.store;
        let end = store.archive()?.local_start(self.log)?;
        (end > store.bounds(self.log)?.start).then_some(end)
    }

    /// Handles an out-of-range read. Returns `Ok` if a concurrent deletion moved the log start
    /// offset since `before`, in which case the caller retries.
    fn check_log_start_moved(&self, before: VisibleOffsets) -> Result<(), ReadError> {
        self.refresh_log_start();
        if self.visible().log_start == before.log_start {
            return Err(ReadError::OffsetOutOfRange);
        }
        Ok(())
    }

    async fn search_epoch_end(
        &self,
        epoch: i32,
        visible: VisibleOffsets,
    ) -> Result<EpochEnd, StoreError> {
        let current = i32::try_from(self.epoch().0).unwrap_or(i32::MAX);
        if epoch < 0 || epoch > current {
            return Ok(EpochEnd::UNKNOWN);
        }
        let (start, end) = (visible.log_start, visible.high_watermark);
        if epoch == current {
            return Ok(EpochEnd {
                epoch,
                end_offset: end,
            });
        }
        let search = async {
            let boundary = self.find_boundary(epoch, Bounds { start, end }).await?;
            Ok(EpochEnd {
                // Batches imported from another cluster have epoch -1, which clients would treat as
                // a truncation.
                epoch: boundary
                    .last_epoch
                    .filter(|it| *it != IMPORTED_EPOCH)
                    .unwrap_or(epoch),
                // An upper bound. The exact end is unknown once compaction has removed the epoch's
                // last batches, and a lower offset would make clients detect a truncation.
                end_offset: boundary.next_offset.unwrap_or(end).max(start),
            })
        };
        self.lookups
            .epoch_end
            .get_or((start, end, epoch), search)
            .await
    }

    async fn find_boundary(&self, epoch: i32, bounds: Bounds) -> Result<EpochBoundary, StoreError> {
        // The first batch with a higher epoch begins in `low..=high`; there is none below `low`.
        let (mut low, mut high) = (bounds.start, bounds.end);
        if low < high
            && let Some(found) = self.deps.store.find_epoch(self.log, bounds, epoch).await?
        {
            return Ok(found);
        }
        let mut boundary = EpochBoundary::default();
        while low < high {
            let middle = low + (high - low) / 2;
            let (base, last, batch_epoch) = self.epoch_at(middle, bounds.end).await?;
            if batch_epoch > epoch {
                (high, boundary.next_offset) = (base.min(middle), Some(base));
            } else {
                (low, boundary.last_epoch) = (last + 1, Some(batch_epoch));
            }
        }
        Ok(boundary)
    }

    /// First offset, last offset and leader epoch of the batch that holds `offset`.
    async fn epoch_at(&self, offset: i64, end: i64) -> Result<(i64, i64, i32), StoreError> {
        let store = &*self.deps.store;
        // Retries an empty result once, because the store may read from a lagging replica.
        let batches = lagging_read::read(store, self.log, offset, 1, end).await?;
        let corrupt = |reason: String| StoreError::Corrupt {
            path: format!("offset {offset}"),
            why: reason,
        };
        let batch = batches
            .first()
            .ok_or_else(|| corrupt("no batch found at this offset".to_owned()))?;
        let header = BatchHeader::read(&batch.bytes).map_err(|error| corrupt(error.to_string()))?;
        Ok((batch.base_offset, batch.last_offset, header.leader_epoch))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use store_adapter::batch::Batch;

    use super::super::testing::{NO_PRODUCER, header, lead, store_with_log};
    use super::*;
    use crate::protocol::admitted::RequestMemory;

    async fn append(partition: &Arc<Partition>, batches: usize) {
        let header = BatchHeader {
            last_offset_delta: 1,
            records_count: 2,
            ..header(0, NO_PRODUCER)
        };
        let batch = Batch::assemble(header, &[12, 0, 0, 0, 1, 0, 0, 12, 0, 0, 2, 1, 0, 0]);
        for _ in 0..batches {
            let ticket = partition.append(&batch, RequestMemory::default());
            ticket.outcome().await.unwrap();
        }
    }

    async fn ends(partition: &Partition, epochs: &[i32]) -> Vec<(i32, i64)> {
        let mut ends = Vec::new();
        for epoch in epochs {
            let end = partition.end_of_epoch(*epoch).await.unwrap();
            ends.push((end.epoch, end.end_offset));
        }
        ends
    }

    #[tokio::test]
    async fn leader_epoch_ends_where_the_next_one_begins() {
        let store = store_with_log().await;
        append(&lead(&store, 1).await, 10).await;
        let partition = lead(&store, 3).await;
        assert_eq!(
            ends(&partition, &[3, 2, 1]).await,
            [(3, 20), (1, 20), (1, 20)]
        );
        append(&partition, 5).await;
        let requested = [3, 2, 1, 0, 9, -1];
        let expected = [(3, 30), (1, 20), (1, 20), (0, 0), (-1, -1), (-1, -1)];
        assert_eq!(ends(&partition, &requested).await, expected);
        // Trimming does not change the result while the epoch still has records.
        partition.delete_records(15).await.unwrap();
        assert_eq!(ends(&partition, &[2, 0]).await, [(1, 20), (0, 15)]);
        append(&lead(&store, 7).await, 1).await;
        let partition = lead(&store, 8).await;
        let expected = [(8, 32), (7, 32), (3, 30), (3, 30), (1, 20)];
        assert_eq!(ends(&partition, &[8, 7, 6, 3, 2]).await, expected);
    }

    #[tokio::test]
    async fn earliest_offset_has_the_leader_epoch_of_its_batch() {
        let store = store_with_log().await;
        let earliest = async |partition: &Partition| {
            let listed = partition.earliest().await.unwrap();
            assert_eq!(listed.timestamp, -1);
            (listed.offset, listed.leader_epoch)
        };
        lead(&store, 1).await;
        let partition = lead(&store, 2).await;
        assert_eq!(
            earliest(&partition).await,
            (0, 2),
            "of the leader, without records"
        );
        append(&partition, 2).await;
        let partition = lead(&store, 5).await;
        assert_eq!(earliest(&partition).await, (0, 2));
        append(&partition, 2).await;
        for (trimmed, epoch) in [(3, 2), (4, 5), (8, 5)] {
            partition.delete_records(trimmed).await.unwrap();
            assert_eq!(earliest(&partition).await, (trimmed, epoch));
        }
        let partition = lead(&store, 6).await;
        assert_eq!(
            earliest(&partition).await,
            (8, 6),
            "of the leader, without records"
        );
    }
}
