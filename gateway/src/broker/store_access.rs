//! Probes the store's server, and tells the cluster whether this broker can use it. The controller
//! moves a failing broker's work only after another broker *covers* it, by proving that the server
//! is up. See `docs/decisions/0038-a-takeover-needs-proof-that-the-store-is-up.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::service::cluster::{ClusterNode, Member};
use coordinator::volume::format::StoreReport;
use store_adapter::fault::{Flaw, has_flaw};
use store_adapter::store::distance::Replication;
use store_adapter::store::{Probe, StoreError};

use super::Broker;
use crate::partition::AppendError;

/// The interval between probes while a failure is suspected, and otherwise.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long another broker must fail, while this one succeeds, to be covered.
const COVER_AFTER: Duration = Duration::from_secs(10);
/// How long probes must succeed after a failure before this broker covers another. After an outage
/// of the server, brokers reconnect at different times.
const RECOVERY: Duration = Duration::from_secs(30);
/// A covered broker also waits that long for new work, and twice as long after each relapse.
const RECOVERY_MAX: Duration = Duration::from_mins(8);
/// A failure is a relapse until probes have succeeded for this long.
const RELAPSE_WITHIN: Duration = Duration::from_hours(1);
const REPLICATION_INTERVAL: Duration = Duration::from_mins(10);
const STALLED: &str =
    "replication has stopped: PostgreSQL's commits wait for a synchronous standby";

/// The reports of the other live brokers.
#[derive(Debug, Default)]
struct Others {
    count: usize,
    failing: Vec<i32>,
    cover_this_broker: bool,
}

impl Others {
    fn of(node: &ClusterNode) -> Self {
        let (roster, own) = (node.roster(), node.broker());
        let members = &roster.borrow().members;
        let others = members.iter().filter(|it| it.id != own && it.is_live());
        let failing = others.clone().filter(|it| it.store.error.is_some());
        Self {
            count: others.clone().count(),
            failing: failing.map(|it| it.id.0).collect(),
            cover_this_broker: others.clone().any(|it| it.store.covers.contains(&own.0)),
        }
    }
}

/// Turns the results of probes into a report, without I/O.
#[derive(Debug, Default)]
struct Access {
    report: StoreReport,
    probed_at: Duration,
    failed_at: Option<Duration>,
    /// How long a covered broker waits for new work; zero if it has not been covered lately.
    penalty: Duration,
    /// When each failing broker was first seen failing.
    failing_since: BTreeMap<i32, Duration>,
}

impl Access {
    /// Writes cost more than reads, so they are probed only while a decision depends on them.
    fn next_probe(&self, now: Duration, has_shard_error: bool, others: &Others) -> Option<Probe> {
        if has_shard_error || !self.report.takes_work() || others.failing != self.report.covers {
            return Some(Probe::Write);
        }
        (now >= self.probed_at + IDLE_INTERVAL).then_some(Probe::Read)
    }

    /// Records the result of a probe that began at `now`.
    fn record(&mut self, now: Duration, error: Option<String>, others: &Others) {
        self.probed_at = now;
        if error.is_some() {
            self.failed_at = Some(now);
        }
        let report = &mut self.report;
        // Each change of the report rewrites the assignment, so keep the first error's text.
        report.error = error.map(|error| report.error.take().unwrap_or(error));
        let healthy_for = (self.failed_at).map_or(Duration::MAX, |at| now.saturating_sub(at));
        if healthy_for >= RELAPSE_WITHIN {
            self.penalty = Duration::ZERO;
        } else if others.cover_this_broker && !report.recovering {
            self.penalty = (2 * self.penalty).clamp(RECOVERY, RECOVERY_MAX);
            report.recovering = true;
        }
        report.recovering &= healthy_for < self.penalty;

        let before = std::mem::take(&mut self.failing_since);
        let since = |id: &i32| (*id, before.get(id).copied().unwrap_or(now));
        self.failing_since.extend(others.failing.iter().map(since));
        let is_proven = healthy_for >= RECOVERY || has_flaw(Flaw::CoversBeforeRecovery);
        let may_cover = is_proven && report.takes_work();
        let covered = self.failing_since.iter();
        let covered = covered.filter(|(_, since)| may_cover && now >= **since + COVER_AFTER);
        report.covers = covered.map(|(id, _)| *id).collect();
    }
}

fn log_change(old: &StoreReport, new: &StoreReport, wait: Duration) {
    match (old.recovering, new.recovering) {
        (false, true) => tracing::warn!(
            error = new.error.as_ref().or(old.error.as_ref()),
            wait_seconds = wait.as_secs(),
            "other brokers are taking over, because this broker failed to use the store; it takes \
             work again once the store has responded for wait_seconds"
        ),
        (true, false) => tracing::info!("this broker takes work again"),
        _ => {}
    }
}

impl Broker {
    pub(crate) async fn watch_store(&self, node: &ClusterNode) {
        futures_util::future::join4(
            self.watch_replication(node),
            self.watch_store_access(node),
            self.follow_members(node),
            self.run_archive(node),
        )
        .await;
    }

    /// Runs until it is dropped, unless the store has no probe.
    async fn watch_store_access(&self, node: &ClusterNode) {
        let (clock, mut access) = (&self.env.clock, Access::default());
        loop {
            clock.sleep(SUSPECT_INTERVAL).await;
            let (now, others, old) = (clock.monotonic(), Others::of(node), access.report.clone());
            if others.count == 0 && old.is_empty() {
                continue;
            }
            let Some(probe) = access.next_probe(now, self.has_shard_error(), &others) else {
                continue;
            };
            match self.store.probe(probe).await.err() {
                Some(StoreError::Unsupported(_)) => return,
                error => access.record(now, error.map(StoreError::into_reason), &others),
            }
            log_change(&old, &access.report, access.penalty);
            node.report_store(access.report.clone());
        }
    }

    /// Runs until it is dropped, unless the store is not in a database.
    async fn watch_replication(&self, node: &ClusterNode) {
        let clock = &self.env.clock;
        let mut due = Duration::ZERO;
        loop {
            let is_suspect = self.has_shard_error()
                || node.write_failure().is_some()
                || self.replication() == Some(Replication::Stalled);
            if is_suspect || clock.monotonic() >= due {
                let state = match self.store.replication().await {
                    Ok(None) => return,
                    state => state.unwrap_or_default(),
                };
                let before = std::mem::replace(&mut *self.registry.replication.lock(), state);
                if state == Some(Replication::Stalled) && before != state {
                    tracing::warn!("{STALLED}");
                }
                due = clock.monotonic() + state.map_or(IDLE_INTERVAL, |_| REPLICATION_INTERVAL);
            }
            clock.sleep(SUSPECT_INTERVAL).await;
        }
    }

    fn replication(&self) -> Option<Replication> {
        *self.registry.replication.lock()
    }

    pub(crate) fn replication_problem(&self) -> Option<String> {
        (self.replication() == Some(Replication::Stalled)).then(|| STALLED.to_owned())
    }

    /// How durable an acknowledged write is, if the store is in a database.
    pub(crate) fn durability(&self) -> Option<&'static str> {
        Some(match self.replication()? {
            Replication::None => {
                "PostgreSQL has no synchronous standby, so a failover can lose acknowledged \
                 writes, unless its storage is replicated"
            }
            Replication::Synchronous => {
                "a write is on PostgreSQL's primary and a synchronous standby"
            }
            Replication::Stalled => STALLED,
        })
    }

    fn has_shard_error(&self) -> bool {
        let shards = self.registry.shards().into_keys();
        let mut errors = shards.filter_map(|shard| self.store.check_shard(shard).err());
        errors.any(|error| AppendError::from(error).is_transient())
    }

    /// What this broker has told the cluster about its access to the store.
    pub(crate) fn store_report(&self) -> StoreReport {
        let own = |it: &Member| (it.id == self.id).then(|| it.store.clone());
        let find = |node: &ClusterNode| node.roster().borrow().members.iter().find_map(own);
        let mut report = self.node().and_then(find).unwrap_or_default();
        // The takeover does not wait for the probe in flight.
        report.recovering |= self
            .node()
            .is_some_and(|it| Others::of(it).cover_this_broker);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_relapse_doubles_the_wait_until_an_hour_passes_without_one() {
        let (mut access, mut now) = (Access::default(), Duration::ZERO);
        let covered = Others {
            cover_this_broker: true,
            ..Others::default()
        };
        let waits = [0, 0, 0, 0, 0, 0, 3600].map(|rest| {
            now += Duration::from_secs(rest);
            access.record(now, None, &Others::default());
            access.record(now, Some("no route".to_owned()), &covered);
            (1..1000).find(|_| {
                now += SUSPECT_INTERVAL;
                access.record(now, None, &Others::default());
                access.report.takes_work()
            })
        });
        assert_eq!(waits, [30, 60, 120, 240, 480, 480, 30].map(Some));
    }
}
