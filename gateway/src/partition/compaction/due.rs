//! Decides whether a partition is due for compaction, with as little I/O as possible.
//!
//! The store describes a log as batch ranges at two levels: `parts` are coarse and come from
//! memory, while `pieces` are finer and may need I/O. Only sealed (rolled) files can be compacted,
//! and `settled` is the offset where they end.

use coordinator::machine::producer::ProducerStates;
use store_adapter::store::Piece;

use super::{CleanerState, CompactionPass, CompactionRules, Plan, Planner, PlannerInput};
use crate::partition::retention::QUERY_BYTES_MAX;
use crate::partition::{Partition, Status, TrimError, Visible};

impl Partition {
    /// Plans a pass over the clean section once all its delete horizons have passed, so that
    /// tombstones expire even if no new records arrive.
    pub(super) fn plan_expiry(&self) -> Option<Plan> {
        let (log_start, now_ms) = (self.visible().log_start, self.deps.env.clock.wall_ms());
        let open = self.state.lock().status == Status::Open;
        let cleaned = self.cleaned.lock();
        let due =
            open && (1..=now_ms).contains(&cleaned.delete_horizon_ms) && cleaned.upto > log_start;
        due.then_some(Plan {
            upto: cleaned.upto,
            seal: false,
        })
    }

    /// Plans a pass over the dirty section, if it is large enough or old enough.
    pub(super) async fn plan_compaction(
        &self,
        pass: &CompactionPass,
    ) -> Result<Option<Plan>, TrimError> {
        let now_ms = self.deps.env.clock.wall_ms();
        let (visible, last) = self.with_producers(ProducerStates::last_batch);
        let (Some(settled), Some(last)) = (self.deps.store.settled(self.id), last) else {
            return Ok(None);
        };
        let Visible {
            log_start,
            high_watermark,
            last_stable,
            ..
        } = visible;
        // The last batch is never compacted: the snapshot is validated against it (`INV-P4`).
        let upto = last_stable.min(high_watermark).min(last.base_offset);
        let clean_upto = self.cleaned.lock().upto.max(log_start);
        let cleanable_end = if pass.may_seal {
            upto
        } else {
            upto.min(settled)
        };
        let closed = self.state.lock().status != Status::Open;
        if closed || clean_upto >= cleanable_end {
            return Ok(None);
        }
        let Some(size) = self.deps.store.size(self.id) else {
            return Ok(None);
        };
        let state = PlannerInput {
            clean_upto,
            settled,
            upto,
            now_ms,
            may_seal: pass.may_seal,
            segment_bytes: pass.retention.segment_bytes,
            segment_ms: pass.retention.segment_ms,
        };
        let mut planner = self.planner(pass.rules, state).await?;
        if !self.may_be_due(planner.clone(), state, log_start) {
            return Ok(None);
        }
        let (mut next, mut dirty_bytes) = (clean_upto, 0_u64);
        loop {
            let pieces = self
                .deps
                .store
                .pieces(self.id, next, QUERY_BYTES_MAX)
                .await?;
            let Some(last) = pieces.last() else { break };
            next = last.last.saturating_add(1);
            for piece in &pieces {
                dirty_bytes = dirty_bytes.saturating_add(piece.bytes);
                planner.push(piece);
            }
            if planner.is_idle() {
                return Ok(None);
            }
        }
        let before = self.bytes_before(log_start, size.from).await?;
        let clean_bytes = size
            .bytes
            .saturating_add(before)
            .saturating_sub(dirty_bytes);
        Ok(planner.finish(clean_bytes))
    }

    /// Pre-check without I/O. It overestimates the dirty bytes and underestimates the clean bytes,
    /// so `false` means that no pass is due.
    fn may_be_due(&self, mut planner: Planner, state: PlannerInput, log_start: i64) -> bool {
        let Some(parts) = self.deps.store.parts(self.id, log_start) else {
            return true;
        };
        for part in &parts {
            planner.push_part(part);
        }
        let clean = |part: &&Piece| part.base >= log_start && part.last < state.clean_upto;
        let clean = parts.iter().filter(clean).map(|part| part.bytes).sum();
        planner.finish(clean).is_some()
    }

    /// Creates a planner with the timestamps of the first dirty range and the first in the active
    /// file.
    async fn planner(
        &self,
        rules: CompactionRules,
        state: PlannerInput,
    ) -> Result<Planner, TrimError> {
        let mut planner = Planner::new(rules, state);
        // Skip the lookup if `max.compaction.lag.ms` is too large for any record to exceed.
        if rules.max_lag_ms < state.now_ms
            && let Some(time) = self
                .first_timestamp(state.clean_upto, |of| &mut of.first_dirty)
                .await?
        {
            planner.begins(time);
        }
        let open = state.settled.max(state.clean_upto);
        if open < state.upto
            && let Some(time) = self
                .first_timestamp(open, |of| &mut of.first_active)
                .await?
        {
            planner.opens(time);
        }
        Ok(planner)
    }

    /// The timestamp of the first range at or after `from`, cached in the field that `cache`
    /// selects. The first value seen is kept, because a range that is still growing would otherwise
    /// never age.
    async fn first_timestamp(
        &self,
        from: i64,
        cache: fn(&mut CleanerState) -> &mut Option<(i64, i64)>,
    ) -> Result<Option<i64>, TrimError> {
        let known = cache(&mut self.cleaned.lock()).filter(|(of, _)| *of == from);
        if let Some((_, time)) = known {
            return Ok(Some(time));
        }
        let pieces = self.deps.store.pieces(self.id, from, 1).await?;
        let time = pieces.first().map(|piece| piece.max_timestamp);
        *cache(&mut self.cleaned.lock()) = time.map(|time| (from, time));
        Ok(time)
    }
}
