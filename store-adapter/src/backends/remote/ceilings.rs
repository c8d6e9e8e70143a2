//! Warns before a store reaches a limit of its server or format.

use std::sync::Arc;
use std::time::Duration;

use super::calls::Core;
use super::engine::Engine;
use crate::store::distance::Ceiling;

const CHECK_INTERVAL: Duration = Duration::from_mins(10);
const WARN_FROM: f64 = 0.75;

#[derive(Debug, Default)]
pub(super) struct Ceilings {
    pub(super) last: Vec<Ceiling>,
    next_check: Duration,
}

impl Core {
    pub(super) async fn check_ceilings_if_due(&self) {
        {
            let (mut ceilings, now) = (self.ceilings.lock(), self.env.clock.monotonic());
            if now < ceilings.next_check {
                return;
            }
            ceilings.next_check = now + CHECK_INTERVAL;
        }
        let call = |engine: Arc<dyn Engine>| async move { engine.ceilings().await };
        let ceilings = match self.call_idempotent(("inspect", |_: &_| 0), call).await {
            Ok(ceilings) => ceilings,
            Err(error) => return tracing::warn!(%error, "failed to check the store's limits"),
        };
        for it in ceilings.iter().filter(|it| it.used >= WARN_FROM) {
            let percent = (100.0 * it.used).round();
            tracing::warn!(
                limit = it.name,
                percent,
                "the store is close to a limit; {}",
                it.remedy
            );
        }
        self.ceilings.lock().last = ceilings;
    }
}
