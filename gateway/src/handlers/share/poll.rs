//! The long poll of ShareFetch: opens the windows of a session's partitions, and waits until it
//! can acquire records in them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coordinator::machine::group::consumer::Partitions;
use coordinator::machine::group::share::Claim;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use store_adapter::fault::{Flaw, has_flaw};
use store_adapter::store::distance::Residence;
use tokio::sync::watch::Receiver;

use super::{Key, find_log};
use crate::broker::shares::{Delivery, Session, ShareError};
use crate::broker::{HostedTopic, NextRead, OwnershipChecks};
use crate::handlers::error_code;
use crate::partition::{Partition, ReadError};
use crate::protocol::response_budget::Reservation;
use crate::security::Access;

/// The pause after an attempt that found records but returned none.
const RETRY_BACKOFF: Duration = Duration::from_millis(10);

/// The size of one partition's download from a store on a server.
const DOWNLOAD_BYTES: usize = 1 << 20;
const FAILURE_BACKOFF: Duration = Duration::from_millis(100);

pub(super) type Results = BTreeMap<Key, PartitionData>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) max_wait: Duration,
    pub(super) min_bytes: usize,
    pub(super) max_bytes: usize,
    pub(super) max_records: i64,
    pub(super) range_size: i64,
    pub(super) is_exact: bool,
}

pub(super) struct Poll<'a> {
    pub(super) session: &'a Session,
    pub(super) access: Access,
    /// The partitions to read, in order.
    pub(super) keys: Vec<Key>,
    /// The partitions that are new in the session. Their windows may predate a reset.
    pub(super) unchecked: Partitions,
    pub(super) limits: Limits,
    pub(super) results: &'a mut Results,
}

struct Target {
    key: Key,
    topic: Arc<HostedTopic>,
    log: Arc<Partition>,
}

impl Target {
    /// A replaced leader must not deliver records that its successor has finished (INV-G4).
    async fn confirm_leader(
        &self,
        session: &Session,
        checks: &mut OwnershipChecks,
    ) -> Result<(), ReadError> {
        if has_flaw(Flaw::ShareLeaderUnconfirmed) {
            return Ok(());
        }
        session
            .broker
            .confirm_leader(&self.topic, self.key.1, checks)
            .await?;
        (!self.log.is_closed())
            .then_some(())
            .ok_or(ReadError::NotLeader)
    }
}

/// Why an attempt returned no records.
enum Miss {
    /// It needs more records, or a change of a window.
    Wait,
    Retry,
}

impl<'a> Poll<'a> {
    /// Adds records and errors to the results. Returns the records' share of the response budget.
    pub(super) async fn run(mut self, deadline: impl Future<Output = ()>) -> Option<Reservation> {
        let (session, mut deadline) = (self.session, pin!(deadline));
        let mut is_last = self.limits.max_wait.is_zero();
        loop {
            let targets = self.open_targets().await;
            let wants_none = self.limits.max_records <= 0 || self.limits.max_bytes == 0;
            if wants_none || session.ended.is_cancelled() {
                return None;
            } else if targets.is_empty() {
                // Java would repeat the request without a pause.
                let pause = self.limits.max_wait.min(FAILURE_BACKOFF);
                session.broker.env().clock.sleep(pause).await;
                return None;
            }
            // Subscribe before the attempt, so that no change is missed.
            let mut windows = session.watch()?;
            let mut logs: Vec<_> = targets.iter().map(|it| it.log.watch()).collect();
            let miss = match self.attempt(&targets, is_last).await {
                Ok(reservation) => return Some(reservation),
                Err(miss) => miss,
            };
            let moved = ResponseError::NotLeaderOrFollower.code();
            if is_last || self.results.values().any(|it| it.error_code == moved) {
                return None;
            }
            let mut appends: FuturesUnordered<_> = logs.iter_mut().map(Receiver::changed).collect();
            let waits = matches!(miss, Miss::Wait);
            tokio::select! {
                biased;
                () = session.ended.cancelled() => return None,
                () = &mut deadline => is_last = true,
                _ = windows.changed(), if waits => {}
                _ = appends.next(), if waits => {}
                () = session.broker.env().clock.sleep(RETRY_BACKOFF), if !waits => {}
            }
        }
    }

    fn fail(&mut self, key: Key, error: ResponseError) {
        self.results.entry(key).or_default().error_code = error.code();
    }

    fn has_failed(&self, key: Key) -> bool {
        self.results.get(&key).is_some_and(|it| it.error_code != 0)
    }

    /// The partitions that have an open window. The others get an error.
    async fn open_targets(&mut self) -> Vec<Target> {
        let (session, mut targets) = (self.session, Vec::new());
        for key in std::mem::take(&mut self.keys) {
            match find_log(&session.broker, &self.access, key) {
                Ok((topic, log)) => targets.push(Target { key, topic, log }),
                Err(error) => self.fail(key, error),
            }
        }
        // The first round may only discard a stale window.
        for is_retry in [false, true] {
            let (mut opening, mut checks) = (Vec::new(), OwnershipChecks::new());
            for it in &targets {
                if self.unchecked.remove(&it.key) || !session.is_open(it.key, &it.log) {
                    let open = async {
                        it.confirm_leader(session, &mut checks).await?;
                        session
                            .broker
                            .open_window(&session.key.0, it.key, &it.log)
                            .await
                    };
                    match open.await {
                        Ok(stored) => opening.push((it.key, stored)),
                        Err(error) => self.fail(it.key, error_code::share_read(&error)),
                    }
                }
            }
            for (key, stored) in opening {
                match stored.wait().await {
                    Err(error) if is_retry || error != ShareError::Lost => {
                        self.fail(key, error_code::share(error));
                    }
                    _ => {}
                }
            }
            targets.retain(|it| !self.has_failed(it.key));
        }
        self.keys = targets.iter().map(|it| it.key).collect();
        targets
    }

    /// Downloads the targets' records concurrently, and removes the targets that have to wait.
    async fn download<'t>(&self, ready: &mut Vec<&'t Target>, is_last: bool) {
        let (
            session,
            Limits {
                max_bytes,
                max_wait,
                ..
            },
        ) = (self.session, self.limits);
        let next_read = |it: &&'t Target| {
            Some(NextRead {
                partition: &it.log,
                from: session.next_offset(it.key, &it.log, 0)?,
                max_bytes: DOWNLOAD_BYTES,
                isolation: session.isolation(),
            })
        };
        let downloads =
            session
                .broker
                .prefetch(ready.iter().filter_map(next_read), max_bytes, max_wait, 0);
        if !is_last || max_wait.is_zero() {
            session.ended.run_until_cancelled(downloads).await;
        }
        ready.retain(|it| {
            next_read(it).is_some_and(|it| {
                it.partition.residence(it.from, it.isolation) != Residence::Remote
            })
        });
    }

    async fn attempt(&mut self, targets: &[Target], is_last: bool) -> Result<Reservation, Miss> {
        let session = self.session;
        let is_ready = |it: &&Target| session.next_offset(it.key, &it.log, 0).is_some();
        let mut ready: Vec<_> = targets.iter().filter(is_ready).collect();
        if ready.is_empty() {
            return Err(Miss::Wait);
        }
        if session.broker.has_remote_store() {
            self.download(&mut ready, is_last).await;
        }
        if ready.is_empty() {
            return Err(Miss::Retry);
        }
        let budget = session.broker.response_budget();
        let mut reservation = budget.take(self.limits.max_bytes, 0).ok_or(Miss::Retry)?;
        let max_bytes = reservation.limit().max(1);
        let mut missing = self.limits.min_bytes.min(max_bytes);
        if missing > 1 && !is_last {
            for it in &ready {
                missing -= session
                    .bytes_ready(it.key, &it.log, missing)
                    .await
                    .min(missing);
            }
            if missing > 0 {
                return Err(Miss::Wait);
            }
        }
        let deliveries = self.acquire(&ready, max_bytes).await;
        if !reservation.try_resize(deliveries.iter().map(|it| it.1.bytes).sum()) {
            return Err(Miss::Retry);
        }
        let (mut checks, mut confirmed) = (OwnershipChecks::new(), Vec::new());
        for (it, delivery) in deliveries {
            match it.confirm_leader(session, &mut checks).await {
                Ok(()) => confirmed.push((it.key, delivery)),
                Err(error) => self.fail(it.key, error_code::share_read(&error)),
            }
        }
        let mut has_records = false;
        for (key, delivery) in confirmed {
            let Some((records, acquired)) = delivery.finish() else {
                continue;
            };
            let result = self.results.entry(key).or_default();
            (result.records, has_records) = (Some(records), true);
            for (range, count) in acquired {
                let it = result.acquired_records.push_mut(Default::default());
                (it.first_offset, it.last_offset) = (range.start, range.end - 1);
                it.delivery_count = count;
            }
        }
        has_records.then_some(reservation).ok_or(Miss::Retry)
    }

    async fn acquire<'t>(
        &mut self,
        ready: &[&'t Target],
        mut room: usize,
    ) -> Vec<(&'t Target, Delivery<'a>)> {
        let (session, limits, mut deliveries) = (self.session, self.limits, Vec::new());
        let mut claim = Claim::new(
            session.key.1.clone(),
            limits.max_records,
            limits.is_exact,
            limits.range_size,
        );
        for it in ready {
            if claim.records_left() <= 0 || room == 0 {
                break;
            }

            match session
                .acquire(
                    (it.key, &it.log),
                    claim.clone(),
                    (room, deliveries.is_empty()),
                )
                .await
            {
                Ok(Some(delivery)) if delivery.bytes > 0 => {
                    (claim, room) = (
                        delivery.claim.remainder(),
                        room.saturating_sub(delivery.bytes),
                    );
                    deliveries.push((*it, delivery));
                }
                Ok(_) => {}
                Err(error) => self.fail(it.key, error_code::share_read(&error)),
            }
        }
        deliveries
    }
}
