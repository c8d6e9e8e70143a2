//! For a recovery: plans what takes the place of lost batches, so that readers pass them, and no
//! transaction whose outcome was lost counts as committed.
//!
//! A snapshot knows the outcomes below its end, so the abort markers there are written again.
//! Beyond it, every transaction that is open where batches are lost is aborted: by a marker in
//! their place or, if they have too few offsets, by its producer's next marker. No record is
//! replaced.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use coordinator::machine::producer::Image;
use gateway_commands::output::Failure;
use store_adapter::batch::{BatchHeader, IMPORTED_EPOCH};
use store_adapter::control::EndTxnMarker;
use store_adapter::ids::{LogId, ProducerEpoch, ProducerId};
use store_adapter::offline::OfflineLog;
use store_adapter::store::archive::{Damage, Filling};
use store_adapter::volume::Volume;

use super::log_name;
use super::producers::volume_snapshot;
use super::shard::{Shard, current_logs};

/// The lost offsets of each log, in order.
pub(super) type Holes = BTreeMap<LogId, Vec<RangeInclusive<i64>>>;

pub(super) fn holes(damage: &[Damage]) -> Holes {
    let mut all = Holes::new();
    for it in damage {
        let holes = all.entry(it.log).or_default();
        let before = holes.pop_if(|last| last.end() + 1 >= *it.offsets.start());
        holes.push(*before.as_ref().unwrap_or(&it.offsets).start()..=*it.offsets.end());
    }
    all
}

#[derive(Debug, Clone, Copy)]
struct OpenTxn {
    first_offset: i64,
    epoch: ProducerEpoch,
    /// Its marker may be lost, and no offset was free for another.
    is_doubtful: bool,
}

/// A transaction that is aborted because its marker may be lost.
pub(super) struct Doubt {
    pub(super) partition: String,
    pub(super) what: String,
}

#[derive(Default)]
pub(super) struct Repair {
    /// By log, in the order of their offsets.
    pub(super) fillings: BTreeMap<LogId, Vec<Filling>>,
    pub(super) doubts: Vec<Doubt>,
    /// The logs whose snapshots on the volume could disagree with the new markers.
    pub(super) outdated: Vec<LogId>,
}

impl Repair {
    pub(super) async fn plan(
        shards: &[Shard],
        volume: &dyn Volume,
        holes: &Holes,
    ) -> Result<Self, Failure> {
        let mut repair = Self::default();
        for (shard, log) in current_logs(shards) {
            if let Some(holes) = holes.get(&log.id) {
                repair.add_log(shard, log, holes, volume).await?;
            }
        }
        Ok(repair)
    }

    /// The snapshot from which a broker will open the log.
    async fn base(
        &mut self,
        shard: &Shard,
        log: &OfflineLog,
        volume: &dyn Volume,
    ) -> Result<Image, Failure> {
        let own = volume_snapshot(volume, log).await;
        let mut is_usable = own.as_ref().is_some_and(|it| {
            let end = it.image.log_end_offset;
            end > 0 && end <= log.bounds.end && !shard.is_archived(log.id, end)
        });
        for proof in own.iter().flat_map(|it| &it.proofs) {
            if proof.base_offset >= log.bounds.start
                && !shard.is_archived(log.id, proof.base_offset)
            {
                let header = shard.header(log.id, proof.base_offset).await;
                is_usable &= header.is_some_and(|it| it.crc == proof.crc);
            }
        }
        if let Some(own) = own.filter(|_| is_usable) {
            return Ok(own.image);
        }
        self.outdated.push(log.id);
        Ok(shard.archived_snapshot(log.id).await?.unwrap_or_default())
    }

    async fn add_log(
        &mut self,
        shard: &Shard,
        log: &OfflineLog,
        holes: &[RangeInclusive<i64>],
        volume: &dyn Volume,
    ) -> Result<(), Failure> {
        let base = self.base(shard, log, volume).await?;
        let open = base.entries.iter().filter_map(|(id, entry)| {
            let txn = OpenTxn {
                first_offset: entry.current_txn_first_offset?,
                epoch: entry.epoch,
                is_doubtful: false,
            };
            Some((*id, txn))
        });
        let mut walk = Walk {
            shard,
            log,
            next: base.log_end_offset.max(log.bounds.start),
            open: open.collect(),
            fillings: Vec::new(),
            doubts: &mut self.doubts,
        };
        for hole in holes {
            walk.read_to(*hole.start()).await?;
            let mut filling = walk.filling(hole.clone()).await;
            let first = (base.aborted).partition_point(|it| it.last_offset < *hole.start());
            let known = base.aborted[first..].iter();
            for it in known.take_while(|it| hole.contains(&it.last_offset)) {
                (filling.aborts).insert(it.last_offset, (it.producer_id, ProducerEpoch(0)));
            }
            walk.cross(filling);
        }
        if walk.open.values().any(|it| it.is_doubtful) {
            walk.read_to(log.bounds.end).await?;
        }
        self.fillings.insert(log.id, walk.fillings);
        Ok(())
    }
}

/// Follows the open transactions of a log.
struct Walk<'a> {
    shard: &'a Shard,
    log: &'a OfflineLog,
    next: i64,
    open: BTreeMap<ProducerId, OpenTxn>,
    fillings: Vec<Filling>,
    doubts: &'a mut Vec<Doubt>,
}

impl Walk<'_> {
    async fn filling(&self, offsets: RangeInclusive<i64>) -> Filling {
        let before = self.shard.header(self.log.id, offsets.start() - 1).await;
        Filling {
            log: self.log.id,
            offsets,
            leader_epoch: before.map_or(IMPORTED_EPOCH, |it| it.leader_epoch),
            timestamp: before.map_or(0, |it| it.max_timestamp.max(0)),
            aborts: BTreeMap::new(),
        }
    }

    fn abort(&mut self, filling: &mut Filling, offset: i64, id: ProducerId, txn: OpenTxn) {
        filling.aborts.insert(offset, (id, txn.epoch));
        self.doubts.push(Doubt {
            partition: format!("{}-{}", self.log.name, self.log.id.logical().partition),
            what: format!(
                "outcome lost, so it is aborted: producer {}, offsets {} to {offset}",
                id.0, txn.first_offset
            ),
        });
    }

    /// Passes lost batches.
    fn cross(&mut self, mut filling: Filling) {
        let mut free = self.next..=*filling.offsets.end();
        if !free.is_empty() {
            self.next = free.end() + 1;
            for (id, mut txn) in std::mem::take(&mut self.open) {
                txn.is_doubtful = true;
                match free.next() {
                    Some(offset) => self.abort(&mut filling, offset, id, txn),
                    None => drop(self.open.insert(id, txn)),
                }
            }
        }
        self.fillings.push(filling);
    }

    async fn read_to(&mut self, end: i64) -> Result<(), Failure> {
        let log = self.log;
        let failed = |reason: &dyn std::fmt::Display| {
            Failure::Rejected(format!("failed to read {}: {reason}", log_name(log)))
        };
        while self.next < end {
            let batches = self.shard.batches(log.id, self.next).await;
            let batches = batches.map_err(|it| failed(&it))?;
            let last = batches.last().ok_or_else(|| failed(&"no batch found"))?;
            self.next = end.min(last.last_offset + 1);
            for batch in batches.iter().filter(|it| it.base_offset < end) {
                let header = BatchHeader::read(&batch.bytes).map_err(|it| failed(&it))?;
                let id = header.producer_id;
                let offset = batch.base_offset;
                if let Some(marker) = EndTxnMarker::read(&batch.bytes) {
                    let ended = self.open.remove(&id);
                    if let Some(txn) = ended.filter(|it| it.is_doubtful && marker.commit) {
                        let mut filling = self.filling(offset..=offset).await;
                        self.abort(&mut filling, offset, id, txn);
                        self.fillings.push(filling);
                    }
                } else if header.is_transactional() && !header.is_control() {
                    self.open.entry(id).or_insert(OpenTxn {
                        first_offset: offset,
                        epoch: header.producer_epoch,
                        is_doubtful: false,
                    });
                }
            }
        }
        Ok(())
    }
}
