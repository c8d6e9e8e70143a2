//! The tasks that keep an archive fit to be the only copy of its records: they look for damage,
//! write the bucket's catalog, and store the snapshots that both rely on.

use std::collections::BTreeMap;
use std::time::Duration;

use coordinator::service::cluster::ClusterNode;
use store_adapter::ids::LogId;
use store_adapter::store::StoreError;
use store_adapter::store::archive::{Custody, Damage, Depth};

use super::Broker;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A listing takes at most this share of the time.
const LISTING_SHARE: u32 = 20;
const ADVICE: &str = "restore what is lost, or accept the loss: stop all brokers, and run \
                      `fencepost store recover` (with --state, `fencepost volume recover`) with \
                      --original-is-gone --accept-missing-objects";

/// For each partition, the offset below which the store has the outcome of every transaction.
pub(super) type StableOffsets = BTreeMap<LogId, i64>;

impl Broker {
    pub(super) fn custody(&self) -> Option<&dyn Custody> {
        self.store.archive()?.custody()
    }

    /// Describes the damage in this broker's partitions, if there is any.
    pub(crate) fn damage_problem(&self) -> Option<String> {
        let all = self.custody()?.damage();
        let first = all.first()?;
        Some(match all.len() - 1 {
            0 => format!("{first}; {ADVICE}"),
            more => format!("{first}, and {more} more ranges in the log; {ADVICE}"),
        })
    }

    /// Runs until it is dropped.
    pub(super) async fn watch_damage(&self, custody: &dyn Custody) {
        let clock = &self.env.clock;
        let mut known: Vec<Damage> = Vec::new();
        let mut listed_at = Duration::ZERO;
        let mut rest = Duration::ZERO;
        let mut listed_version = None;
        loop {
            clock.sleep(WATCH_INTERVAL).await;
            let now = clock.monotonic();
            // New partitions may be damaged, and damage may have been repaired.
            let version = Some(*self.registry.applied_version.lock());
            let is_urgent = version != listed_version || !known.is_empty();
            let interval = self.archive_period() / if is_urgent { 10 } else { 1 };
            let is_due = listed_version.is_none() || now >= listed_at + interval.max(rest);
            let outcome = custody.watch(is_due.then_some(Depth::Listing)).await;
            if is_due {
                listed_at = clock.monotonic();
                rest = listed_at.saturating_sub(now) * LISTING_SHARE;
                listed_version = outcome.as_ref().map_or(Some((0, 0)), |()| version);
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "failed to look for damage");
            }
            let found = custody.damage();
            // Both are sorted.
            let key = |it: &Damage| (it.log, *it.offsets.end());
            let is_new = |it: &&Damage| known.binary_search_by_key(&key(it), key).is_err();
            for it in found.iter().filter(is_new) {
                tracing::error!(
                    topic = it.topic,
                    partition = it.log.logical().partition,
                    first_offset = it.offsets.start(),
                    last_offset = it.offsets.end(),
                    object = it.object,
                    reason = it.reason,
                    "records are damaged; {ADVICE}"
                );
            }
            known = found;
        }
    }

    /// Runs until it is dropped. The controller writes the catalog.
    pub(super) async fn keep_catalog(&self, custody: &dyn Custody, node: &ClusterNode) {
        let clock = &self.env.clock;
        let mut written_at = None;
        let mut checked_at = None;
        loop {
            clock.sleep(WATCH_INTERVAL).await;
            let now = clock.monotonic();
            let is_due =
                |last: Option<Duration>, interval| last.is_none_or(|it| now >= it + interval);
            if !node.is_controller() {
                checked_at = None;
                *self.registry.catalog_problem.lock() = None;
            } else if is_due(written_at, self.archive_period() / 10) {
                let is_first = is_due(checked_at, self.archive_period() * 6);
                let error = custody.write_catalog(is_first).await.err();
                let problem = error.map(|it| format!("failed to write the catalog: {it}"));
                *self.registry.catalog_problem.lock() = problem;
                checked_at = checked_at.filter(|_| !is_first).or(Some(now));
                written_at = Some(now);
            }
        }
    }

    /// Stores a snapshot of each log that needs one to be archived up to its offset in `ends`, or
    /// as far as it is. Lowers `ends` to what the snapshots cover.
    pub(super) async fn save_snapshots(
        &self,
        ends: &mut BTreeMap<LogId, i64>,
        stable: &mut Option<StableOffsets>,
    ) -> Result<(), StoreError> {
        let Some(custody) = self.custody() else {
            return Ok(());
        };
        let stable = match stable {
            Some(known) => known,
            None => stable.insert(custody.stable_offsets().await?),
        };
        let mut snapshots = Vec::new();
        for partition in self.registry.partitions() {
            let log = partition.stored_log();
            let needed = partition.archived_end().max(ends.get(&log).copied());
            if needed.unwrap_or(0) > stable.get(&partition.id()).copied().unwrap_or(0) {
                tokio::task::coop::consume_budget().await;
                snapshots.extend(partition.snapshot_for_archive().map(|it| (log, it)));
            }
        }
        stable.extend(custody.save(snapshots).await?);
        for (log, end) in ends {
            *end = stable.get(&log.logical()).map_or(0, |it| *it.min(end));
        }
        Ok(())
    }
}
