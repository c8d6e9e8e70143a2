//! This broker's entry in `/api/v1/health`: its failed or degraded readiness checks, and its
//! injected faults.

use super::faults;
use crate::app::App;
use crate::model::{BrokerHealth, CheckResult};
use crate::views::ClusterViews;

pub(crate) fn local(app: &App) -> BrokerHealth {
    let problems = app.monitoring.checks().into_iter().filter_map(|check| {
        Some(CheckResult {
            name: check.name.to_owned(),
            failed: check.failed.is_some(),
            reason: check.failed.or(check.degraded)?,
        })
    });
    BrokerHealth {
        broker: app.gateway.broker(),
        problems: problems.collect(),
        faults: faults::active(app),
        archive: app.gateway.data().archive_usage(),
        fetched_bytes: app.gateway.cluster().map(ClusterViews::fetched_bytes),
        durability: app.gateway.data().durability(),
    }
}
