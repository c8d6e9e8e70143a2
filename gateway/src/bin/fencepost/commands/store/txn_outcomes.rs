//! Determines the outcome of each batch's transaction from the markers that follow it, so that
//! `store export` can label or skip aborted records without a broker.

use std::collections::{BTreeMap, VecDeque};

use gateway_commands::output::Failure;
use store_adapter::batch::BatchHeader;
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::ProducerId;
use store_adapter::offline::OfflineLog;
use store_adapter::store::StoredBatch;

use super::OpenedStore;
use super::shard::Shard;

/// The outcome of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TxnOutcome {
    /// It ends with a commit marker.
    Committed,
    /// It ends with an abort marker.
    Aborted,
    /// The log has no marker for it.
    Open,
    /// Its marker may be in an unreadable range.
    Unknown,
}

impl TxnOutcome {
    /// Its name in the output.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Open => "open",
            Self::Unknown => "unknown",
        }
    }
}

/// Scans ahead in a log until it finds the marker for the queried batch. Only the markers in
/// between are kept in memory.
pub(super) struct TxnOutcomes<'a> {
    shard: &'a Shard,
    log: &'a OfflineLog,
    /// The next offset to scan.
    next: i64,
    /// Markers that later queries may need, by producer: the offset, and whether it is a commit.
    markers: BTreeMap<ProducerId, VecDeque<(i64, bool)>>,
    /// Start offsets of the unreadable ranges that later queries may need.
    unreadable: VecDeque<i64>,
    /// Below this offset, `aborted` decides, because an archive may lack markers.
    decided_end: i64,
    /// The offset of each abort marker, by its producer and the transaction's first offset.
    aborted: BTreeMap<(i64, i64), i64>,
}

impl<'a> TxnOutcomes<'a> {
    /// Starts at offset `from`. Batches must be queried in offset order.
    pub(super) async fn new(
        store: &OpenedStore,
        shard: &'a Shard,
        log: &'a OfflineLog,
        from: i64,
    ) -> Result<Self, Failure> {
        let mut decided_end = 0;
        let mut aborted = BTreeMap::new();
        if let Some(listed) = store.bucket.as_ref().and_then(|it| it.aborted.get(&log.id)) {
            decided_end = log.bounds.end;
            aborted.extend(
                listed
                    .iter()
                    .map(|it| ((it.producer_id, it.first_offset), it.last_offset)),
            );
        } else if let Some(image) = shard.archived_snapshot(log.id).await? {
            let open = image
                .entries
                .values()
                .filter_map(|it| it.current_txn_first_offset);
            decided_end = open.min().unwrap_or(image.log_end_offset);
            let listed = image.aborted.iter();
            aborted.extend(listed.map(|it| ((it.producer_id.0, it.first_offset), it.last_offset)));
        }
        Ok(Self {
            shard,
            log,
            next: from.max(decided_end),
            markers: BTreeMap::new(),
            unreadable: VecDeque::new(),
            decided_end,
            aborted,
        })
    }

    /// The outcome of a batch's transaction; `None` if the batch is not transactional.
    pub(super) async fn for_batch(&mut self, header: &BatchHeader) -> Option<TxnOutcome> {
        if !header.is_transactional() {
            return None;
        }
        if header.base_offset < self.decided_end {
            let id = header.producer_id.0;
            let mut earlier = self
                .aborted
                .range((id, i64::MIN)..=(id, header.last_offset()));
            let is_aborted = earlier
                .next_back()
                .is_some_and(|it| header.base_offset < *it.1);
            return Some(if is_aborted {
                TxnOutcome::Aborted
            } else {
                TxnOutcome::Committed
            });
        }
        loop {
            match (self.next_marker(header), self.next_unreadable(header)) {
                // After an unreadable range, the marker may belong to a later transaction.
                (Some((offset, _)), Some(unreadable)) if unreadable < offset => {
                    return Some(TxnOutcome::Unknown);
                }
                (Some((_, true)), _) => return Some(TxnOutcome::Committed),
                (Some((_, false)), _) => return Some(TxnOutcome::Aborted),
                (None, Some(_)) => return Some(TxnOutcome::Unknown),
                (None, None) if self.next < self.log.bounds.end => self.scan_ahead().await,
                // A corrupt log may have lost its end, and the marker with it.
                (None, None) if self.log.damaged.is_some() => return Some(TxnOutcome::Unknown),
                (None, None) => return Some(TxnOutcome::Open),
            }
        }
    }

    /// The producer's first scanned marker after a batch, and whether it is a commit.
    fn next_marker(&mut self, header: &BatchHeader) -> Option<(i64, bool)> {
        let markers = self.markers.get_mut(&header.producer_id)?;
        let is_earlier = |(offset, _): &mut (i64, bool)| *offset < header.base_offset;
        while markers.pop_front_if(is_earlier).is_some() {}
        markers.front().copied()
    }

    /// The start of the first unreadable range found so far after a batch.
    fn next_unreadable(&mut self, header: &BatchHeader) -> Option<i64> {
        let is_earlier = |offset: &mut i64| *offset <= header.base_offset;
        while self.unreadable.pop_front_if(is_earlier).is_some() {}
        self.unreadable.front().copied()
    }

    async fn scan_ahead(&mut self) {
        let end = self.log.bounds.end;
        if let Ok(batches) = self.shard.batches(self.log.id, self.next).await {
            self.next = batches.last().map_or(end, |last| last.last_offset + 1);
            for batch in &batches {
                self.record_batch(batch);
            }
        } else {
            self.unreadable.push_back(self.next);
            let resume_at = self.shard.resume_offset(self.log.id, self.next).await;
            self.next = resume_at.unwrap_or(end).max(self.next + 1);
        }
    }

    fn record_batch(&mut self, batch: &StoredBatch) {
        let Ok(header) = BatchHeader::read(&batch.bytes) else {
            self.unreadable.push_back(batch.base_offset);
            return;
        };
        if header.is_control()
            && let Some(marker) = EndTxnMarker::read(&batch.bytes)
        {
            let markers = self.markers.entry(header.producer_id).or_default();
            markers.push_back((header.base_offset, marker.commit));
        }
    }
}
