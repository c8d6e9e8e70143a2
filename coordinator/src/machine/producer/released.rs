//! Former names of [`ProducerStates`] methods, kept so that code written for an earlier release
//! still compiles. Each forwards to the current method.

use store_adapter::ids::{ProducerEpoch, ProducerId};

use super::{BatchMeta, MarkerInfo, MarkerVerdict, ProducerStates};

#[doc(hidden)]
impl ProducerStates {
    pub fn remember_refusals(&mut self, before: &mut Self) {
        self.inherit_rejections(before);
    }

    pub fn judge_marker(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
        marker: &MarkerInfo,
        now_ms: i64,
    ) -> MarkerVerdict {
        self.validate_marker(id, epoch, marker, now_ms)
    }

    pub fn refuse(&mut self, batch: &BatchMeta) {
        self.record_rejection(batch);
    }

    pub fn redirect(&mut self, batch: &BatchMeta) {
        self.record_unwritten(batch);
    }

    pub fn follows_redirected(&self, batch: &BatchMeta) -> bool {
        self.follows_unwritten(batch)
    }
}
