//! Reads for Fetch and ListOffsets, limited to the high watermark or the last stable offset.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::producer::AbortedTxn;
use store_adapter::batch::BatchHeader;
use store_adapter::records::{first_at_or_after, max_timestamp_offset};
use store_adapter::store::distance::Residence;
use store_adapter::store::{FetchedBatch, ReadParams, StoreError, StoredBatch};
use tokio::sync::oneshot;

use super::{Partition, ReadError, State, VisibleOffsets, lagging_read};

/// The largest uncompressed batch that is searched on the async worker.
const SEARCHED_ON_WORKER_MAX: usize = 64 * 1024;

/// Which records a reader sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Everything below the high watermark.
    ReadUncommitted,
    /// Everything below the last stable offset. The response lists aborted transactions.
    ReadCommitted,
}

impl Isolation {
    /// Converts the wire value. An invalid level, which Kafka would reject and no client sends, is
    /// treated as `read_uncommitted`.
    pub fn from_wire(level: i8) -> Self {
        if level == 1 {
            Self::ReadCommitted
        } else {
            Self::ReadUncommitted
        }
    }
}

/// The result of a read.
#[derive(Debug, Clone)]
pub struct ReadOutcome {
    /// The partition's offsets at the time of the read.
    pub visible: VisibleOffsets,
    /// Whole batches. The first may begin below the requested offset.
    pub batches: Vec<FetchedBatch>,
    /// Producer ID and first offset of each aborted transaction that overlaps the batches. `None`
    /// for `read_uncommitted`.
    pub aborted: Option<Vec<(i64, i64)>>,
}

/// What a read asks of the store, and the partition's state before it.
#[derive(Debug)]
pub(crate) struct BegunRead {
    pub(crate) params: ReadParams,
    visible: VisibleOffsets,
    /// That of the aborted transactions. `None` for `read_uncommitted`.
    index_version: Option<u64>,
}

impl BegunRead {
    pub(crate) fn is_empty(&self) -> bool {
        self.params.from >= self.params.upto
    }
}

/// The result of a ListOffsets lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// Offset, -1 when there is none.
    pub offset: i64,
    /// The record's timestamp in ms, or -1 if the lookup was not by timestamp.
    pub timestamp: i64,
    /// Leader epoch, -1 when there is none.
    pub leader_epoch: i32,
}

impl ListedOffset {
    /// No such offset.
    pub const NONE: Self = Self {
        offset: -1,
        timestamp: -1,
        leader_epoch: -1,
    };
}

impl Partition {
    /// Compares the client's leader epoch with the partition's. An epoch of -1 skips the check.
    pub fn check_leader_epoch(&self, current: i32) -> Result<(), ReadError> {
        match i64::from(current) {
            -1 => Ok(()),
            epoch if epoch < i64::from(self.epoch().0) => Err(ReadError::FencedLeaderEpoch),
            epoch if epoch > i64::from(self.epoch().0) => Err(ReadError::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    /// The high watermark or the last stable offset, depending on `isolation`.
    pub fn readable_end(&self, isolation: Isolation) -> i64 {
        let visible = self.visible();
        match isolation {
            Isolation::ReadUncommitted => visible.high_watermark,
            Isolation::ReadCommitted => visible.last_stable,
        }
    }

    /// Whether a read from this offset needs the store's server.
    pub(crate) fn residence(&self, from: i64, isolation: Isolation) -> Residence {
        let residence = self.deps.store.residence(self.log, from);
        if residence == Residence::Local || from < self.readable_end(isolation) {
            residence
        } else {
            Residence::Local
        }
    }

    /// The partition's offsets, or an error if `from` is out of range.
    pub fn visible_from(&self, from: i64) -> Result<VisibleOffsets, ReadError> {
        let visible = self.visible();
        if from < visible.log_start || from > self.state.lock().next_offset {
            return Err(ReadError::OffsetOutOfRange);
        }
        Ok(visible)
    }

    /// Reads whole batches from the one that contains `from`, up to `max_bytes` but at least one.
    pub async fn read(
        &self,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<ReadOutcome, ReadError> {
        self.read_limited(from, max_bytes, isolation, false).await
    }

    /// Like [`Partition::read`], but returns no batch if the first exceeds `max_bytes`.
    pub async fn read_within(
        &self,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<ReadOutcome, ReadError> {
        self.read_limited(from, max_bytes, isolation, true).await
    }

    async fn read_limited(
        &self,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
        strict_limit: bool,
    ) -> Result<ReadOutcome, ReadError> {
        loop {
            let mut read = self.begin_read(from, max_bytes, isolation)?;
            read.params.within = strict_limit;
            let batches = if read.is_empty() {
                Ok(Vec::new())
            } else {
                // Retries an empty result once, because the store may read from a lagging replica.
                lagging_read::read_for_fetch(&*self.deps.store, self.log, read.params).await
            };
            if let Some(outcome) = self.end_read(&read, batches)? {
                return Ok(outcome);
            }
        }
    }

    /// Prepares a read of the stored log. Pass its result to [`Partition::end_read`].
    pub(crate) fn begin_read(
        &self,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<BegunRead, ReadError> {
        let visible = self.visible_from(from)?;
        let is_committed = isolation == Isolation::ReadCommitted;
        Ok(BegunRead {
            params: ReadParams {
                from,
                max_bytes,
                upto: if is_committed {
                    visible.last_stable
                } else {
                    visible.high_watermark
                },
                within: false,
            },
            visible,
            index_version: is_committed.then(|| self.state.lock().aborted_index_version),
        })
    }

    /// Returns `None` if the read must be repeated, because compaction may have dropped the aborted
    /// transaction that its batches belong to.
    pub(crate) fn end_read(
        &self,
        read: &BegunRead,
        batches: Result<Vec<FetchedBatch>, StoreError>,
    ) -> Result<Option<ReadOutcome>, ReadError> {
        let batches = batches.inspect_err(|error| self.on_read_error(error))?;
        let sizes = batches.iter().map(|it| it.size() as u64);
        self.traffic.count(sizes.sum());
        let mut aborted = None;
        if let Some(index_version) = read.index_version {
            let from = read.params.from;
            let end = batches.last().map_or(from, |batch| batch.last_offset() + 1);
            let state = self.state.lock();
            if state.aborted_index_version != index_version {
                return Ok(None);
            }
            let txns = self.aborted_txns(&state, from, end)?.into_iter();
            aborted = Some(txns.map(|it| (it.producer_id.0, it.first_offset)).collect());
        }
        Ok(Some(ReadOutcome {
            visible: read.visible,
            batches,
            aborted,
        }))
    }

    /// Reads like [`Partition::read`], but omits markers, empty batches and the aborted batches
    /// that `isolation` hides. Also returns the offset at which the read ended.
    pub(crate) async fn read_deliverable(
        &self,
        from: i64,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<(Vec<StoredBatch>, i64), ReadError> {
        let (store, upto) = (&*self.deps.store, self.readable_end(isolation));
        loop {
            let index_version = self.state.lock().aborted_index_version;
            let read = lagging_read::read(store, self.log, from, max_bytes, upto).await;
            let mut batches = read.inspect_err(|error| self.on_read_error(error))?;
            self.traffic
                .count(batches.iter().map(|it| it.bytes.len() as u64).sum());
            let end = batches.last().map_or(from, |it| it.last_offset + 1);
            let state = self.state.lock();
            if state.aborted_index_version != index_version {
                continue;
            }
            let aborted = match isolation {
                Isolation::ReadCommitted => self.aborted_txns(&state, from, end)?,
                Isolation::ReadUncommitted => Vec::new(),
            };
            drop(state);
            let aborted: BTreeMap<_, _> = aborted
                .iter()
                .map(|it| ((it.producer_id, it.first_offset), it.last_offset))
                .collect();
            let is_hidden = |it: BatchHeader| {
                let mut earlier =
                    aborted.range((it.producer_id, i64::MIN)..=(it.producer_id, it.last_offset()));
                let is_aborted = earlier
                    .next_back()
                    .is_some_and(|txn| it.base_offset < *txn.1);
                it.is_control() || it.records_count == 0 || (it.is_transactional() && is_aborted)
            };
            batches.retain(|it| !BatchHeader::read(&it.bytes).is_ok_and(is_hidden));
            return Ok((batches, end));
        }
    }

    fn on_read_error(&self, error: &StoreError) {
        // `refusals` is the metric for store errors.
        self.deps.refusals.count(error);
        if matches!(error, StoreError::OutOfRange { .. }) {
            // The client will request the log start offset next, so refresh it.
            self.refresh_log_start();
        }
    }

    /// The aborted transactions that overlap `from..end`.
    ///
    /// Fails if the log start offset passed `from` during the read, because aborted transactions
    /// below that offset are no longer tracked.
    fn aborted_txns(
        &self,
        state: &State,
        from: i64,
        end: i64,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        // Changes only under the partition lock, together with the index of aborted transactions.
        let log_start = self.visible.borrow().log_start;
        if from < log_start {
            return Err(ReadError::OffsetOutOfRange);
        }
        Ok(state.producers.aborted(from, end))
    }

    /// The latest offset for ListOffsets: the high watermark or the last stable offset.
    pub fn latest(&self, isolation: Isolation) -> ListedOffset {
        ListedOffset {
            offset: self.readable_end(isolation),
            timestamp: -1,
            leader_epoch: self.epoch_for_clients(),
        }
    }

    /// The first record with a timestamp of at least `timestamp_ms`, if `isolation` allows it to be
    /// read.
    pub async fn offset_for_timestamp(
        &self,
        timestamp_ms: i64,
        isolation: Isolation,
    ) -> Result<ListedOffset, ReadError> {
        loop {
            let before = self.visible().log_start;
            let listed = self
                .search_timestamp(before, timestamp_ms, isolation)
                .await?;
            if self.is_still_valid(listed, before) {
                return Ok(listed);
            }
        }
    }

    /// The first record from `log_start` on that is not older than `timestamp_ms`.
    async fn search_timestamp(
        &self,
        log_start: i64,
        timestamp_ms: i64,
        isolation: Isolation,
    ) -> Result<ListedOffset, ReadError> {
        let search = move |batch: &Bytes| first_at_or_after(batch, timestamp_ms, log_start);
        let mut from = log_start;
        let (store, id) = (&self.deps.store, self.log);
        while let Some(batch) = store.find_time(id, from, timestamp_ms).await? {
            if batch.base_offset >= self.readable_end(isolation) {
                break;
            }
            if let Some(found) = self.search_batch(&batch, search).await {
                return Ok(self.readable(found, isolation));
            }
            // The match is below the log start offset, or the header overstates its timestamp.
            from = batch.last_offset.saturating_add(1);
        }
        Ok(ListedOffset::NONE)
    }

    /// The first record that has the largest timestamp of the log.
    pub async fn max_timestamp(&self, isolation: Isolation) -> Result<ListedOffset, ReadError> {
        loop {
            let before = self.visible().log_start;
            let listed = self.max_timestamp_from(before, isolation).await?;
            if self.is_still_valid(listed, before) {
                return Ok(listed);
            }
        }
    }

    /// The first record from `log_start` on that has the largest timestamp.
    async fn max_timestamp_from(
        &self,
        log_start: i64,
        isolation: Isolation,
    ) -> Result<ListedOffset, ReadError> {
        let search = move |batch: &Bytes| max_timestamp_offset(batch, log_start);
        let mut from = log_start;
        let mut best = ListedOffset::NONE;
        while let Some((batch, largest)) = self.max_timestamp_batch(from).await? {
            from = batch.last_offset.saturating_add(1);
            let found = self.search_batch(&batch, search).await;
            let Some(found) = found.filter(|found| found.timestamp > best.timestamp) else {
                continue;
            };
            best = found;
            if best.timestamp >= largest {
                break;
            }
        }
        Ok(self.readable(best, isolation))
    }

    /// The largest timestamp at or after offset `from`, and the first batch that has it.
    async fn max_timestamp_batch(
        &self,
        from: i64,
    ) -> Result<Option<(StoredBatch, i64)>, ReadError> {
        // Binary search over timestamps, because the store's time index can only find the first
        // batch that reaches a given one.
        let (store, id) = (&self.deps.store, self.log);
        // The index usually has the answer, unless that record was deleted.
        let likely = store
            .parts(id, from)
            .and_then(|all| all.iter().map(|it| it.max_timestamp).max());
        if let Some(likely) = likely.filter(|it| (0..i64::MAX).contains(it))
            && let Some(found) = store.find_time(id, from, likely).await?
            && store.find_time(id, from, likely + 1).await?.is_none()
        {
            return Ok(Some((found, likely)));
        }
        let (mut low, mut high) = (0_i64, i64::MAX);
        let Some(mut found) = store.find_time(id, from, low).await? else {
            return Ok(None);
        };
        while low < high {
            let middle = low + (high - low) / 2 + (high - low) % 2;
            match store.find_time(id, from, middle).await? {
                Some(batch) => {
                    low = middle;
                    found = batch;
                }
                None => high = middle - 1,
            }
        }
        Ok(Some((found, low)))
    }

    /// Whether a lookup that began at log start offset `before` is still valid. If its record was
    /// deleted in the meantime, the lookup must be repeated.
    fn is_still_valid(&self, listed: ListedOffset, before: i64) -> bool {
        let log_start = self.visible().log_start;
        log_start == before || (listed != ListedOffset::NONE && listed.offset >= log_start)
    }

    /// Runs `search`, which returns an offset and timestamp, on a batch. Uses a blocking thread if
    /// the batch is compressed or large.
    async fn search_batch(
        &self,
        batch: &StoredBatch,
        search: impl Fn(&Bytes) -> Option<(i64, i64)> + Send + 'static,
    ) -> Option<ListedOffset> {
        let header = BatchHeader::read(&batch.bytes).ok()?;
        let is_short = header.compression() == 0 && batch.bytes.len() <= SEARCHED_ON_WORKER_MAX;
        let (offset, timestamp) = if is_short || header.is_log_append_time() {
            search(&batch.bytes)
        } else {
            let bytes = batch.bytes.clone();
            self.run_blocking(move || search(&bytes)).await?
        }?;
        Some(ListedOffset {
            offset,
            timestamp,
            leader_epoch: header.leader_epoch,
        })
    }

    /// Runs a job that may decompress a batch on a blocking thread, a few at a time.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // `unpacking` limits concurrent decompression across all partitions.
        let permits = Arc::clone(&self.deps.unpacking);
        let permit = permits.acquire_owned().await.ok()?;
        let (sender, found) = oneshot::channel();
        let job = Box::pin(async move {
            let found = job();
            drop(permit);
            // The request may have been dropped.
            sender.send(found).unwrap_or_default();
        });
        self.deps.env.runtime.spawn_job("decompress", job);
        found.await.ok()
    }

    /// Returns `found` if `isolation` allows it to be read, or else [`ListedOffset::NONE`].
    fn readable(&self, found: ListedOffset, isolation: Isolation) -> ListedOffset {
        if found.offset < self.readable_end(isolation) {
            found
        } else {
            ListedOffset::NONE
        }
    }

    /// The leader epoch as the protocol's `i32`.
    pub(super) fn epoch_for_clients(&self) -> i32 {
        i32::try_from(self.epoch().0).unwrap_or(i32::MAX)
    }
}

#[cfg(test)]
mod tests;
