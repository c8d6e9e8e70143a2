//! Offset expiration.
//!
//! In an empty group that once had members, the retention period starts when it became empty. In a
//! group that never had members, it starts at each commit. In a stable group, only offsets of
//! unsubscribed topics expire, counted from their commit. An offset never expires while an open
//! transaction has *staged* another for its partition (with TxnOffsetCommit).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::table::{CommittedOffset, OffsetTable};
use super::{Change, OffsetBook, PrepareError, size};

/// The membership summary that is stored in the group's file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// Protocol type of the members; `None` when it is not known to have had any.
    pub protocol_type: Option<Arc<str>>,
    /// When the group became empty, ms since the Unix epoch; `None` while it has members.
    pub empty_since_ms: Option<i64>,
}

impl Membership {
    /// Whether the table already records this summary. An unknown membership always matches.
    pub(super) fn is_recorded_in(&self, table: &OffsetTable) -> bool {
        self.protocol_type.is_none()
            || (self.protocol_type == table.protocol_type
                && self.empty_since_ms == table.empty_since_ms)
    }

    /// An upper bound on the bytes that this summary adds to a table.
    pub(super) fn bytes(&self) -> usize {
        size::of_protocol_type(self.protocol_type.as_deref())
    }

    pub(super) fn record_in(&self, table: &mut OffsetTable) {
        if !self.is_recorded_in(table) {
            table.set_protocol_type(self.protocol_type.clone());
            table.empty_since_ms = self.empty_since_ms;
        }
    }
}

/// The group state that determines which offsets can expire.
#[derive(Debug, Clone, Copy)]
pub enum Retention<'a> {
    /// It had members, and has been empty since this time, in ms since the Unix epoch.
    EmptySince(i64),
    /// It never had members.
    Simple,
    /// It is stable; the topics that it is subscribed to, if they are known.
    Stable(Option<&'a BTreeSet<Arc<str>>>),
    /// Anything else: nothing expires.
    Changing,
}

// An `OffsetBook` holds one group's offsets. Its `working` table includes unwritten changes.
impl OffsetBook {
    /// The partitions whose offsets have expired, counting changes that are not written yet.
    pub fn expired(
        &self,
        now_ms: i64,
        period_ms: i64,
        group: Retention<'_>,
    ) -> Vec<(Arc<str>, i32)> {
        let mut keys = Vec::new();
        for (topic, partitions) in self.working.committed() {
            let base = |committed: &CommittedOffset| match group {
                Retention::EmptySince(since) => Some(since),
                Retention::Simple => committed.commit_ms,
                Retention::Stable(Some(subscribed)) if !subscribed.contains(topic) => {
                    committed.commit_ms
                }
                Retention::Stable(_) | Retention::Changing => None,
            };
            for (partition, committed) in partitions {
                let Some(base) = base(committed) else {
                    continue;
                };
                // OffsetCommit v2-4 can set an offset's own expiry time.
                let expire_ms = committed
                    .expire_ms
                    .unwrap_or_else(|| base.saturating_add(period_ms));
                if expire_ms <= now_ms && !self.working.is_staged(topic, *partition) {
                    keys.push((topic.clone(), *partition));
                }
            }
        }
        keys
    }

    /// Removes expired offsets from the working table, and deletes a group that is left without
    /// members or offsets. Returns the number of this unwritten change, or `None` if nothing has
    /// expired.
    pub fn expire(
        &mut self,
        now_ms: i64,
        period_ms: i64,
        group: Retention<'_>,
    ) -> Result<Option<Change>, PrepareError> {
        let memberless = matches!(group, Retention::EmptySince(_) | Retention::Simple);
        let keys = self.expired(now_ms, period_ms, group);
        if keys.is_empty() {
            let should_delete = memberless && self.exists_without_offsets();
            return should_delete.then(|| self.delete_group()).transpose();
        }
        let change = self.delete(&keys)?;
        if memberless && self.working.has_no_offsets() {
            return self.delete_group().map(Some);
        }
        Ok(Some(change))
    }

    /// Whether the group exists but has no offsets and no record of an ended transaction.
    fn exists_without_offsets(&self) -> bool {
        let table = self.working();
        let is_empty = table.has_no_offsets() && table.last_decisions().is_empty();
        // `next_seq` counts the group's offset commits.
        let existed = table.next_seq() > 0 || table.protocol_type().is_some();
        is_empty && existed && !table.is_deleted()
    }
}
