//! Whether it is time for a pass: asks the store for as little as the planner needs.

use coordinator::machine::producer::ProducerStates;
use store_adapter::store::Piece;

use super::{Cleaned, CompactionPass, CompactionRules, Look, Plan, Planner};
use crate::partition::retention::MOST_BYTES;
use crate::partition::{Partition, Status, TrimError, Visible};

impl Partition {
    /// A pass over what is clean, once all tombstones in it may go: no new record has to come for
    /// that.
    pub(super) fn plan_expiry(&self) -> Option<Plan> {
        let (log_start, now_ms) = (self.visible().log_start, self.deps.env.clock.wall_ms());
        let open = self.state.lock().status == Status::Open;
        let cleaned = self.cleaned.lock();
        let due = open && (1..=now_ms).contains(&cleaned.awaited_ms) && cleaned.upto > log_start;
        due.then_some(Plan {
            upto: cleaned.upto,
            seal: false,
        })
    }

    /// A pass for what is new, if that is enough or old enough.
    pub(super) async fn plan_compaction(
        &self,
        pass: &CompactionPass,
    ) -> Result<Option<Plan>, TrimError> {
        let now_ms = self.deps.env.clock.wall_ms();
        let (visible, last) = self.look(ProducerStates::last_batch);
        let (Some(settled), Some(last)) = (self.deps.store.settled(self.id), last) else {
            return Ok(None);
        };
        let Visible {
            log_start,
            high_watermark,
            last_stable,
            ..
        } = visible;
        let upto = last_stable.min(high_watermark).min(last.base_offset);
        let clean_upto = self.cleaned.lock().upto.max(log_start);
        let reach = if pass.may_seal {
            upto
        } else {
            upto.min(settled)
        };
        let closed = self.state.lock().status != Status::Open;
        if closed || clean_upto >= reach {
            return Ok(None);
        }
        let Some(size) = self.deps.store.size(self.id) else {
            return Ok(None);
        };
        let look = Look {
            clean_upto,
            settled,
            upto,
            now_ms,
            may_seal: pass.may_seal,
            segment_bytes: pass.retention.segment_bytes,
            segment_ms: pass.retention.segment_ms,
        };
        let mut planner = self.planner(pass.rules, look).await?;
        if !self.may_be_due(planner.clone(), look, log_start) {
            return Ok(None);
        }
        let (mut next, mut behind) = (clean_upto, 0_u64);
        loop {
            let pieces = self.deps.store.pieces(self.id, next, MOST_BYTES).await?;
            let Some(last) = pieces.last() else { break };
            next = last.last.saturating_add(1);
            for piece in &pieces {
                behind = behind.saturating_add(piece.bytes);
                planner.push(piece);
            }
            if planner.is_idle() {
                return Ok(None);
            }
        }
        let before = self.bytes_before(log_start, size.from).await?;
        let clean_bytes = size.bytes.saturating_add(before).saturating_sub(behind);
        Ok(planner.finish(clean_bytes))
    }

    /// Whether it may be time, as far as that can be told without a look at the pieces:
    /// there is no more to be compacted than what is counted, and no less that is clean.
    fn may_be_due(&self, mut planner: Planner, look: Look, log_start: i64) -> bool {
        let Some(parts) = self.deps.store.parts(self.id, log_start) else {
            return true;
        };
        for part in &parts {
            planner.push_part(part);
        }
        let clean = |part: &&Piece| part.base >= log_start && part.last < look.clean_upto;
        let clean = parts.iter().filter(clean).map(|part| part.bytes).sum();
        planner.finish(clean).is_some()
    }

    /// A planner that knows since when records wait.
    async fn planner(&self, rules: CompactionRules, look: Look) -> Result<Planner, TrimError> {
        let mut planner = Planner::new(rules, look);
        // Nothing is older than it can be.
        if rules.max_lag_ms < look.now_ms
            && let Some(time) = self.first_time(look.clean_upto, |of| &mut of.first).await?
        {
            planner.begins(time);
        }
        let open = look.settled.max(look.clean_upto);
        if open < look.upto
            && let Some(time) = self.first_time(open, |of| &mut of.first_open).await?
        {
            planner.opens(time);
        }
        Ok(planner)
    }

    /// When the first piece from an offset on was of when it was first seen, as `kept` has it: one
    /// that still grows would never get old.
    async fn first_time(
        &self,
        from: i64,
        kept: fn(&mut Cleaned) -> &mut Option<(i64, i64)>,
    ) -> Result<Option<i64>, TrimError> {
        let known = kept(&mut self.cleaned.lock()).filter(|(of, _)| *of == from);
        if let Some((_, time)) = known {
            return Ok(Some(time));
        }
        let pieces = self.deps.store.pieces(self.id, from, 1).await?;
        let time = pieces.first().map(|piece| piece.max_timestamp);
        *kept(&mut self.cleaned.lock()) = time.map(|time| (from, time));
        Ok(time)
    }
}
