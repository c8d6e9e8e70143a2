//! For a recovery: finds the producers of each log, and their open transactions. A log is read from
//! the end of its snapshot on the volume, if the two agree (`INV-P4`).

use std::collections::BTreeMap;

use coordinator::machine::producer::id_block::LOCAL_MAX;
use coordinator::machine::producer::{IMPORTED_MS, Image, ProducerEntry};
use coordinator::volume::format::{RestoredState, restore};
use coordinator::volume::layout::StateFile;
use futures_util::future::try_join_all;
use gateway_commands::output::Failure;
use store_adapter::batch::{BatchHeader, IMPORTED_EPOCH};
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{LogId, ProducerEpoch, ProducerId};
use store_adapter::offline::OfflineLog;
use store_adapter::store::StoredBatch;
use store_adapter::store::archive::Filling;
use store_adapter::volume::Volume;

use super::log_name;
use super::partition_files::read;
use super::shard::{Shard, current_logs, is_sealed};

const CONCURRENT_LOGS: usize = 256;
/// A transaction that has been open for longer is hanging, and other logs may have forgotten its
/// producer.
const HANGING_MS: i64 = 15 * 60 * 1000;
/// How much earlier than a transaction's batches the clock of another broker may date its marker.
const LOOK_BACK_MS: i64 = 4 * HANGING_MS;

#[derive(Debug, Clone, Copy)]
pub(super) struct OpenTxn {
    pub(super) first_offset: i64,
    pub(super) epoch: ProducerEpoch,
    began_ms: i64,
}

/// What a log shows of one producer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Producer {
    /// The highest epoch.
    pub(super) epoch: i16,
    /// The highest transaction number, if the producer is transactional.
    pub(super) txn_seq: Option<u64>,
    pub(super) last_marker_seq: u64,
    /// The transaction number and epoch of the latest commit marker.
    pub(super) commit: Option<(u64, ProducerEpoch)>,
    pub(super) open_txn: Option<OpenTxn>,
    /// The epoch of an abort marker in the snapshot, which hides any earlier commit.
    abort_epoch: Option<ProducerEpoch>,
}

impl Producer {
    fn add_marker(&mut self, txn_seq: u64, epoch: ProducerEpoch, is_commit: bool) {
        self.txn_seq = self.txn_seq.max(Some(txn_seq));
        self.commit = self.commit.max(is_commit.then_some((txn_seq, epoch)));
        (self.last_marker_seq, self.open_txn) = (txn_seq, None);
    }

    fn add_batch(&mut self, header: &BatchHeader, batch: &StoredBatch) {
        let epoch = header.producer_epoch;
        self.epoch = self.epoch.max(epoch.0);
        self.txn_seq = self.txn_seq.max(header.is_transactional().then_some(0));
        if let Some(marker) = EndTxnMarker::read(&batch.bytes) {
            // Unlike Kafka's, a marker carries the coordinator's number for the transaction.
            self.add_marker(marker.txn_seq.unwrap_or(0), epoch, marker.commit);
        } else if header.is_transactional() && header.records_count > 0 {
            self.open_txn.get_or_insert(OpenTxn {
                first_offset: header.base_offset,
                began_ms: batch.append_ms,
                epoch,
            });
        }
    }

    fn restore(entry: &ProducerEntry) -> Self {
        let mut it = Self {
            epoch: entry.epoch.0,
            ..Self::default()
        };
        if let Some(marker) = entry.last_marker {
            it.add_marker(marker.txn_seq, marker.epoch, marker.commit);
            it.abort_epoch = (!marker.commit).then_some(marker.epoch);
        }
        it.open_txn = entry.current_txn_first_offset.map(|first_offset| OpenTxn {
            first_offset,
            epoch: entry.epoch,
            began_ms: entry.last_append_ms,
        });
        it.txn_seq = it.txn_seq.max(it.open_txn.map(|_| 0));
        it
    }
}

pub(super) struct Scan<'a> {
    pub(super) shard: &'a Shard,
    pub(super) log: &'a OfflineLog,
    pub(super) producers: BTreeMap<ProducerId, Producer>,
    /// What will replace the batches that are lost.
    holes: &'a [Filling],
    skips_imported: bool,
    has_skipped: bool,
    last_append_ms: i64,
}

/// A log's snapshot files, if they are complete. They have not been compared with the log.
pub(super) async fn volume_snapshot(
    volume: &dyn Volume,
    log: &OfflineLog,
) -> Option<RestoredState> {
    let file =
        |kind: fn(String, u32) -> StateFile| kind(log.name.clone(), log.id.logical().partition);
    let producers = read(volume, &file(StateFile::ProducerState)).await.ok()??;
    let index = read(volume, &file(StateFile::TxnIndex)).await.ok()??;
    restore(&producers, &index, log.id.topic).ok()?
}

impl Scan<'_> {
    async fn snapshot(&mut self, volume: &dyn Volume) -> Option<Image> {
        let OfflineLog { id, bounds, .. } = self.log;
        let image = volume_snapshot(volume, self.log).await?.image;
        if self.shard.is_archived(*id, image.log_end_offset) {
            return None;
        }
        let last = image
            .last_batch
            .filter(|_| image.log_end_offset <= bounds.end)?;
        // Archiving wrote a snapshot first, and the object may be missing.
        if self.shard.is_archived(*id, last.base_offset)
            && image
                .entries
                .values()
                .all(|it| it.current_txn_first_offset.is_none())
        {
            return Some(image);
        }
        let batches = self.shard.batches(*id, last.base_offset).await.ok()?;
        let header = BatchHeader::read(&batches.first()?.bytes).ok()?;
        self.last_append_ms = batches.first()?.append_ms;
        for entry in image.entries.values() {
            // The snapshot lacks the first epoch of an open transaction that spans several.
            if let Some(offset) = entry.current_txn_first_offset {
                let batches = self.shard.batches(*id, offset).await.ok()?;
                BatchHeader::read(&batches.first()?.bytes)
                    .ok()
                    .filter(|it| it.producer_epoch == entry.epoch)?;
            }
        }
        ((header.base_offset, header.crc) == (last.base_offset, last.crc)).then_some(image)
    }

    /// Of the producers without transactions, only the highest ID of each broker matters.
    fn forget_idempotent(&mut self) {
        let highest: BTreeMap<_, _> = self
            .producers
            .keys()
            .map(|id| (id.0 / LOCAL_MAX, *id))
            .collect();
        self.producers
            .retain(|id, it| it.txn_seq.is_some() || highest[&(id.0 / LOCAL_MAX)] == *id);
    }

    /// Whether a marker that proves the commit of an open transaction may precede the snapshot.
    fn may_hide_commit(&self, id: ProducerId, txn: OpenTxn, now_ms: i64) -> bool {
        self.has_skipped
            && match self.producers.get(&id) {
                Some(it) => it.commit.is_none() && it.abort_epoch > Some(txn.epoch),
                None => now_ms.saturating_sub(txn.began_ms) > HANGING_MS,
            }
    }

    async fn read_from(&mut self, image: Image) -> Result<(), Failure> {
        let entries = image
            .entries
            .iter()
            .filter(|it| !self.skips_imported || it.1.last_append_ms != IMPORTED_MS);
        self.producers = entries
            .map(|(id, entry)| (*id, Producer::restore(entry)))
            .collect();
        self.has_skipped = image.log_end_offset > self.log.bounds.start;
        self.replay(image.log_end_offset).await
    }

    /// Adds the commits from a time on, which the snapshot may hide.
    async fn find_commits(&mut self, since_ms: i64) -> Result<(), Failure> {
        let known = std::mem::take(&mut self.producers);
        (self.replay(self.shard.offset_by_time(self.log, since_ms))).await?;
        for (id, found) in std::mem::replace(&mut self.producers, known) {
            if let Some((txn_seq, _)) = found.commit {
                let it = self.producers.entry(id).or_insert(found);
                it.txn_seq = it.txn_seq.max(Some(txn_seq));
                it.commit = it.commit.max(found.commit);
            }
        }
        Ok(())
    }

    async fn replay(&mut self, from: i64) -> Result<(), Failure> {
        let log = self.log;
        let mut next = log.bounds.start.max(from);
        while next < log.bounds.end {
            let later = &self.holes[self.holes.partition_point(|it| *it.offsets.end() < next)..];
            if let Some(hole) = later.first().filter(|it| it.offsets.contains(&next)) {
                for (id, _) in hole.aborts.range(next..).map(|it| it.1) {
                    self.producers
                        .entry(*id)
                        .and_modify(|it| it.open_txn = None);
                }
                next = hole.offsets.end() + 1;
                continue;
            }
            let failed = |reason: &dyn std::fmt::Display| {
                Failure::Rejected(format!(
                    "failed to read {} at offset {next}: {reason}",
                    log_name(log)
                ))
            };
            let batches = self
                .shard
                .batches(log.id, next)
                .await
                .map_err(|it| failed(&it))?;
            for batch in &batches {
                self.last_append_ms = batch.append_ms;
                let header = BatchHeader::read(&batch.bytes).map_err(|it| failed(&it))?;
                if !self.skips_imported || header.leader_epoch != IMPORTED_EPOCH {
                    self.producers
                        .entry(header.producer_id)
                        .or_default()
                        .add_batch(&header, batch);
                }
            }
            self.forget_idempotent();
            next = batches
                .last()
                .ok_or_else(|| failed(&"no batch found"))?
                .last_offset
                + 1;
        }
        Ok(())
    }
}

/// With `skips_imported`, it ignores the batches that a mirror has copied from another cluster.
pub(super) async fn scan<'a>(
    shards: &'a [Shard],
    volume: &dyn Volume,
    holes: &'a BTreeMap<LogId, Vec<Filling>>,
    skips_imported: bool,
) -> Result<Vec<Scan<'a>>, Failure> {
    let mut scans = Vec::new();
    for (shard, log) in current_logs(shards) {
        if is_sealed(log) {
            let reason = "has moved to a shard that lacks it; restore all shards from one moment";
            return Err(Failure::Rejected(format!("{} {reason}", log_name(log))));
        }
        scans.push(Scan {
            shard,
            log,
            producers: BTreeMap::new(),
            holes: holes.get(&log.id).map_or(&[], Vec::as_slice),
            has_skipped: false,
            last_append_ms: 0,
            skips_imported,
        });
    }
    for chunk in scans.chunks_mut(CONCURRENT_LOGS) {
        try_join_all(chunk.iter_mut().map(|it| async move {
            let image = match it.snapshot(volume).await {
                None => it.shard.archived_snapshot(it.log.id).await?,
                own => own,
            };
            it.read_from(image.unwrap_or_default()).await
        }))
        .await?;
    }
    let producers = scans.iter().flat_map(|it| &it.producers);
    let open: Vec<_> = producers
        .filter_map(|(id, it)| Some((*id, it.open_txn?)))
        .collect();
    let now_ms = scans.iter().map(|it| it.last_append_ms).max().unwrap_or(0);
    for chunk in scans.chunks_mut(CONCURRENT_LOGS) {
        let doubtful = chunk.iter_mut().filter_map(|it| {
            let hidden = open
                .iter()
                .filter(|(id, txn)| it.may_hide_commit(*id, *txn, now_ms));
            let since_ms = hidden.map(|it| it.1.began_ms).min()?;
            Some(it.find_commits(since_ms.saturating_sub(LOOK_BACK_MS)))
        });
        try_join_all(doubtful).await?;
    }
    Ok(scans)
}
