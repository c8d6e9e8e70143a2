//! Producer ID allocation. An ID is `(broker + 1) * 2^40 + local`, so brokers allocate without
//! coordinating. Local values are reserved in blocks, so that one durable write covers many IDs.

use store_adapter::ids::{BrokerId, ProducerId};

/// Number of IDs in a block.
pub const BLOCK_LEN: i64 = 1000;
/// Exclusive upper bound of a broker's local values.
pub const LOCAL_MAX: i64 = 1 << 40;
/// Highest broker ID whose producer IDs stay below 2^53, and so are exact as JSON numbers.
pub const BROKER_ID_MAX: i32 = 8190;

/// A local value that grows by 500 per second from 2020 to 2089, and so exceeds those of a broker
/// that has reserved IDs more slowly. `None` at any other time.
pub(crate) fn floor_at(now_ms: i64) -> Option<i64> {
    const START_MS: i64 = 1_577_836_800_000;
    Some(now_ms.saturating_sub(START_MS) / 2).filter(|floor| (0..LOCAL_MAX).contains(floor))
}

/// Whether a broker issued this ID from a local value below `floor`.
pub(crate) fn is_below(id: ProducerId, floor: i64) -> bool {
    id.0 >= LOCAL_MAX && id.0 % LOCAL_MAX < floor
}

/// Why a block cannot be reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IdBlockError {
    /// The broker ID is out of range.
    #[error("cannot allocate producer ids: broker id {0} must be between 0 and {BROKER_ID_MAX}")]
    BrokerId(i32),
    /// The first local value is negative.
    #[error("the next producer id block starts at a negative value ({0})")]
    Negative(i64),
    /// Fewer than [`BLOCK_LEN`] local values are left.
    #[error("this broker has run out of producer ids (the next block would start at {0})")]
    Exhausted(i64),
}

/// A range of producer IDs reserved for this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdBlock {
    next: i64,
    end: i64,
}

impl IdBlock {
    /// Returns the block of `broker` that starts at the local value `next_block`, and the first
    /// local value after it. That value must be durable before any of the IDs is used (`INV-I1`).
    pub fn reserve(broker: BrokerId, next_block: i64) -> Result<(Self, i64), IdBlockError> {
        if !(0..=BROKER_ID_MAX).contains(&broker.0) {
            return Err(IdBlockError::BrokerId(broker.0));
        }
        if next_block < 0 {
            return Err(IdBlockError::Negative(next_block));
        }
        if next_block > LOCAL_MAX - BLOCK_LEN {
            return Err(IdBlockError::Exhausted(next_block));
        }
        let base = (i64::from(broker.0) + 1) * LOCAL_MAX;
        let next_start = next_block + BLOCK_LEN;
        let block = Self {
            next: base + next_block,
            end: base + next_start,
        };
        Ok((block, next_start))
    }

    /// The next id of the block.
    pub fn take(&mut self) -> Option<ProducerId> {
        if self.next == self.end {
            return None;
        }
        let id = ProducerId(self.next);
        self.next += 1;
        Some(id)
    }

    /// Number of unused IDs.
    pub fn remaining(&self) -> i64 {
        self.end - self.next
    }
}

/// The block in use and the prefetched block.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct IdBlocks {
    current: Option<IdBlock>,
    prefetched: Option<IdBlock>,
}

impl IdBlocks {
    /// The next id, if a block holds one.
    pub fn take(&mut self) -> Option<ProducerId> {
        if let Some(id) = self.current.as_mut().and_then(IdBlock::take) {
            return Some(id);
        }
        self.current = self.prefetched.take();
        self.current.as_mut().and_then(IdBlock::take)
    }

    /// Whether to reserve another block: none is prefetched, and the current one is 90% used.
    pub fn wants_block(&self) -> bool {
        let left = self.current.as_ref().map_or(0, IdBlock::remaining);
        self.prefetched.is_none() && left <= BLOCK_LEN / 10
    }

    /// Adds a durably reserved block. Reserve one only when [`Self::wants_block`] is true.
    pub fn add(&mut self, block: IdBlock) {
        if self
            .current
            .as_ref()
            .is_none_or(|block| block.remaining() == 0)
        {
            self.current = Some(block);
        } else {
            self.prefetched = Some(block);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_ids_of_brokers() {
        for (broker, first) in [(0, 1_099_511_627_776), (1, 2_199_023_255_552)] {
            let (mut block, next_start) = IdBlock::reserve(BrokerId(broker), 0).unwrap();
            assert_eq!(block.take(), Some(ProducerId(first)));
            assert_eq!((next_start, block.remaining()), (1000, 999));
        }
        let (mut block, next_start) = IdBlock::reserve(BrokerId(0), 3).unwrap();
        assert_eq!(block.take(), Some(ProducerId(1_099_511_627_779)));
        assert_eq!(next_start, 1003);
    }

    #[test]
    fn reserve_rejects_out_of_range_broker_or_block() {
        assert_eq!(
            IdBlock::reserve(BrokerId(-1), 0),
            Err(IdBlockError::BrokerId(-1))
        );
        assert_eq!(
            IdBlock::reserve(BrokerId(8191), 0),
            Err(IdBlockError::BrokerId(8191))
        );
        assert_eq!(
            IdBlock::reserve(BrokerId(0), -1),
            Err(IdBlockError::Negative(-1))
        );
        let last = 1_099_511_627_776 - 1000;
        let (mut block, next_start) = IdBlock::reserve(BrokerId(8190), last).unwrap();
        assert_eq!(next_start, 1_099_511_627_776);
        let ids: Vec<ProducerId> = std::iter::from_fn(|| block.take()).collect();
        assert_eq!(ids.len(), 1000);
        // The largest ID, 8192 * 2^40 - 1, is below 2^53.
        assert_eq!(ids.last(), Some(&ProducerId(9_007_199_254_740_991)));
        let over = IdBlock::reserve(BrokerId(0), last + 1);
        assert_eq!(over, Err(IdBlockError::Exhausted(last + 1)));
        let far = IdBlock::reserve(BrokerId(0), i64::MAX);
        assert_eq!(far, Err(IdBlockError::Exhausted(i64::MAX)));
    }

    #[test]
    fn next_block_is_prefetched_once_at_ninety_percent() {
        let mut blocks = IdBlocks::default();
        assert!(blocks.wants_block());
        assert_eq!(blocks.take(), None);
        blocks.add(IdBlock::reserve(BrokerId(0), 0).unwrap().0);
        for _ in 0..899 {
            blocks.take().unwrap();
        }
        assert!(!blocks.wants_block());
        blocks.take().unwrap();
        assert!(blocks.wants_block());
        blocks.add(IdBlock::reserve(BrokerId(0), 1000).unwrap().0);
        assert!(!blocks.wants_block());
        let first = 1_099_511_627_776;
        for local in 900..2000 {
            assert_eq!(blocks.take(), Some(ProducerId(first + local)));
        }
        assert_eq!(blocks.take(), None);
    }
}
