//! Reads a partition's available records, and then locks them for a member.

use std::sync::Arc;

use bytes::Bytes;
use coordinator::machine::group::share::{Acquired, Claim, Window};
use store_adapter::store::StoredBatch;
use uuid::Uuid;

use super::{Key, Session};
use crate::partition::{Isolation, Partition, ReadError};

/// Reads per fetch and partition. Most need one, but all their batches may be aborted.
const READS_MAX: usize = 16;
const READ_BYTES_MIN: usize = 16 << 10;

/// The records that one fetch acquires on one partition. Unless [`Delivery::finish`] hands them
/// out, they are unlocked again and the delivery does not count.
#[derive(Debug)]
pub(crate) struct Delivery<'a> {
    session: &'a Session,
    key: Key,
    token: Uuid,
    pub(crate) claim: Claim,
    batches: Vec<Bytes>,
    /// The size of the batches.
    pub(crate) bytes: usize,
}

impl Session {
    pub(crate) fn isolation(&self) -> Isolation {
        Isolation::from_wire(self.rules.read_committed.into())
    }

    /// The first offset from `from` on that is available and in the log.
    pub(crate) fn next_offset(&self, key: Key, log: &Partition, from: i64) -> Option<i64> {
        let (log_start, now) = (log.visible().log_start, self.broker.groups.now());
        let (free, _) = self.with_group(|group| {
            let partition = group.partitions.get_mut(&key)?;
            let (_, window) = partition.open.as_mut()?;
            partition.used_ms = now.mono_ms;
            window.follow_log_start(log_start, &self.rules);
            window.available(from, &self.rules)
        })?;
        (free.start < log.readable_end(self.isolation())).then_some(free.start)
    }

    /// How many bytes are ready on a partition, as far as `wanted`.
    pub(crate) async fn bytes_ready(&self, key: Key, log: &Partition, wanted: usize) -> usize {
        let Some(from) = self.next_offset(key, log, 0) else {
            return 0;
        };
        match log.read_deliverable(from, wanted, self.isolation()).await {
            Ok((batches, end)) if end >= log.readable_end(self.isolation()) => {
                size_of_all(&batches)
            }
            _ => wanted,
        }
    }

    /// Acquires records in batches of up to `max_bytes` together. If `is_first`, the first batch
    /// may be larger. Returns `None` if the window has been discarded.
    pub(crate) async fn acquire(
        &self,
        (key, log): (Key, &Arc<Partition>),
        claim: Claim,
        (max_bytes, is_first): (usize, bool),
    ) -> Result<Option<Delivery<'_>>, ReadError> {
        let found = self.with_group(|group| {
            let it = group
                .partitions
                .get(&key)
                .filter(|it| Arc::ptr_eq(&it.log, log))?;
            Some((
                it.open.as_ref()?.0,
                it.read_turn.clone(),
                it.bytes_per_offset,
            ))
        });
        let Some((token, read_turn, mut density)) = found else {
            return Ok(None);
        };
        let _turn = read_turn.acquire().await;
        let mut it = Delivery {
            session: self,
            key,
            token,
            claim,
            batches: Vec::new(),
            bytes: 0,
        };
        let mut position = 0;
        for _ in 0..READS_MAX {
            let records = usize::try_from(it.claim.records_left()).unwrap_or(0);
            let room = max_bytes.saturating_sub(it.bytes);
            let from = self.next_offset(key, log, position);
            let Some(from) = from.filter(|_| records > 0 && room > 0) else {
                break;
            };
            let size = density.saturating_mul(records.min(self.rules.max_locks as usize));
            let size = size.max(READ_BYTES_MIN).min(room);
            let (batches, end) = match log.read_deliverable(from, size, self.isolation()).await {
                // Retention has overtaken the read.
                Err(ReadError::OffsetOutOfRange) if log.visible().log_start > from => continue,
                read => read?,
            };
            let bytes = size_of_all(&batches);
            if end <= from || (bytes > room && !(is_first && it.bytes == 0)) {
                break;
            }
            let offsets: i64 = batches
                .iter()
                .map(|it| it.last_offset + 1 - it.base_offset)
                .sum();
            if let Ok(offsets @ 1..) = usize::try_from(offsets) {
                density = bytes.div_ceil(offsets);
            }
            it.take(from..end, batches);
            position = end;
        }
        self.with_group(|group| {
            group
                .partitions
                .get_mut(&key)
                .map(|it| it.bytes_per_offset = density)
        });
        Ok(Some(it))
    }
}

fn size_of_all(batches: &[StoredBatch]) -> usize {
    batches.iter().map(|it| it.bytes.len()).sum()
}

impl Delivery<'_> {
    /// Locks the available records of a read, and keeps their batches.
    fn take(&mut self, read: std::ops::Range<i64>, batches: Vec<StoredBatch>) {
        let (session, now) = (self.session, self.session.broker.groups.now());
        let offsets = batches.iter().map(|it| it.base_offset..it.last_offset + 1);
        self.with_window(|window, claim| {
            // Nothing would release the locks of a session that has ended.
            if !session.ended.is_cancelled() {
                window.acquire((read, offsets), claim, &session.rules, now.mono_ms);
            }
        });
        let acquired = &self.claim.acquired;
        for batch in batches {
            let next = acquired.get(acquired.partition_point(|it| it.0.end <= batch.base_offset));
            if next.is_some_and(|it| it.0.start <= batch.last_offset) {
                self.bytes += batch.bytes.len();
                self.batches.push(batch.bytes);
            }
        }
    }

    /// The batches and offsets to send; `None` if another member may have them by now.
    pub(crate) fn finish(mut self) -> Option<(Bytes, Vec<Acquired>)> {
        self.with_window(|window, claim| window.is_held(claim))?
            .then(|| {
                (
                    self.batches.concat().into(),
                    std::mem::take(&mut self.claim.acquired),
                )
            })
    }

    fn with_window<R>(&mut self, apply: impl FnOnce(&mut Window, &mut Claim) -> R) -> Option<R> {
        self.session.with_group(|group| {
            let (token, window) = group.partitions.get_mut(&self.key)?.open.as_mut()?;
            (*token == self.token).then(|| apply(window, &mut self.claim))
        })
    }
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        if !self.claim.acquired.is_empty() {
            self.with_window(|window, claim| window.undo(claim));
            self.session.with_group(|group| group.changed.send(()).ok());
        }
    }
}
