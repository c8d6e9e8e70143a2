//! Members that have received an ID but not yet rejoined with it (KIP-394).
//!
//! Creating one costs a client just one request, so they are bounded by evicting the oldest. A real
//! client rejoins immediately and is not affected.

use std::collections::BTreeMap;

use super::MemberId;

/// Maximum pending members per group.
pub const PENDING_MAX: usize = 65_536;
/// Approximate memory limit for one group's pending members, in bytes.
pub const PENDING_BYTES_MAX: usize = 16 << 20;
/// Fixed memory overhead per entry, in bytes.
const ENTRY_OVERHEAD: usize = 256;

/// Pending members, by ID and by age. Each `u64` is an insertion sequence number.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingMembers {
    by_id: BTreeMap<MemberId, u64>,
    by_age: BTreeMap<u64, MemberId>,
    next_seq: u64,
    bytes: usize,
}

impl PendingMembers {
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn contains(&self, id: &MemberId) -> bool {
        self.by_id.contains_key(id)
    }

    /// Adds a pending member. Its ID must be new.
    pub(super) fn insert(&mut self, id: MemberId) {
        self.bytes += ENTRY_OVERHEAD + id.as_str().len();
        self.by_age.insert(self.next_seq, id.clone());
        self.by_id.insert(id, self.next_seq);
        self.next_seq += 1;
    }

    /// Removes and returns the oldest entry if a limit is exceeded.
    pub(super) fn evict(&mut self) -> Option<MemberId> {
        if self.by_id.len() <= PENDING_MAX && self.bytes <= PENDING_BYTES_MAX {
            return None;
        }
        let (_, oldest) = self.by_age.first_key_value()?;
        let oldest = oldest.clone();
        self.remove(&oldest);
        Some(oldest)
    }

    pub(super) fn remove(&mut self, id: &MemberId) -> bool {
        let Some(seq) = self.by_id.remove(id) else {
            return false;
        };
        self.by_age.remove(&seq);
        self.bytes -= ENTRY_OVERHEAD + id.as_str().len();
        true
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
