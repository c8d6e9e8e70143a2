//! Lists this broker's injected faults. The broker tracks faults on Kafka requests separately from
//! *holds*, which delay transaction markers; the API shows both as [`Fault`]s.

use crate::app::App;
use crate::fault::{Fault, FaultRule, Faults};
use crate::views::HoldView;

pub(crate) const HOLD_MARKERS: &str = "hold-markers";

impl From<HoldView> for Fault {
    fn from(hold: HoldView) -> Self {
        Self {
            id: hold.number,
            rule: hold_rule(hold.transactional_id),
            since_ms: hold.since_ms,
            // `orders` counts the writes that the hold has delayed.
            fired: hold.orders,
        }
    }
}

pub(crate) fn hold_rule(transactional_id: Option<String>) -> FaultRule {
    FaultRule {
        transactional_id,
        ..FaultRule::new(HOLD_MARKERS)
    }
}

pub(crate) fn active(app: &App) -> Vec<Fault> {
    let mut faults: Vec<Fault> = app.gateway.holds().into_iter().map(Fault::from).collect();
    faults.extend(app.gateway.faults().into_iter().flat_map(Faults::list));
    faults.sort_by_key(|fault| fault.id);
    faults
}
