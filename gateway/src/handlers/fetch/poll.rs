//! The long poll of Fetch: reads the partitions, and waits until enough new data has arrived. A
//! `Target` is one requested partition. Records are read only after space is reserved in the
//! response budget, the broker's memory limit for unsent responses.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use store_adapter::runtime::BoxFuture;
use store_adapter::store::distance::Residence;
use tokio::sync::watch;

use super::read::{SharedRead, next_read, read_all, read_together, residence};
use super::{Limits, Target, UNBUDGETED_PARTITIONS_MAX};
use crate::broker::{Broker, download_wait};
use crate::partition::{Isolation, Partition, VisibleOffsets};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::read_ahead::ReadAhead;
use crate::protocol::response_budget::Reservation;
use crate::protocol::wire::fetch::FetchPartitionReply;
use crate::protocol::wire::segment::Segment;

/// Bytes per partition of a response, in memory and encoded, excluding records.
const REPLY_BYTES_PER_PARTITION: usize = 256;
/// How often a poll checks for a download that is late or has not found memory.
const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The result of one read of all requested partitions.
pub(super) struct ReadResult {
    pub(super) replies: Vec<FetchPartitionReply>,
    /// Bytes of records.
    pub(super) bytes: usize,
    /// The reservation in the response budget, if records were read. Includes [`overhead_bytes`].
    pub(super) reservation: Option<Reservation>,
    /// Set if the budget was too low to return records: the bytes to reserve on the next attempt.
    retry_bytes: Option<usize>,
    /// Whether the budget or the store, rather than the request's limits, may have ended the read.
    is_cut_short: bool,
}

/// Reads until there are `min_bytes`, a partition fails or `max_wait` expires. No records are held
/// while waiting: they are read again afterwards. `preemptible` is request memory that the poll
/// holds, and releases by ending early if another request needs it.
pub(super) async fn poll(
    broker: &Broker,
    targets: &mut [Target],
    limits: Limits,
    preemptible: Option<&RequestMemory>,
    read_ahead: &ReadAhead,
) -> ReadResult {
    let clock = &broker.env().clock;
    let mut deadline = clock.sleep(download_wait(limits.max_wait));
    let mut is_last_read = false;
    let mut min_reserve = 0;
    find_epochs(broker, targets).await;
    loop {
        let watch = |target| Watch::new(broker, target, limits.by_id);
        let watches: Vec<Watch> = targets.iter_mut().filter_map(watch).collect();
        let was_cold = is_cold(broker, targets, limits);
        if was_cold && !is_last_read {
            tokio::select! {
                biased;
                () = prefetch(broker, targets, limits, read_ahead) => {}
                () = broker.stopping() => is_last_read = true,
                () = &mut deadline => is_last_read = true,
            }
        }
        let mut released = broker.response_budget().watch();
        let result = read_within_budget(broker, targets, limits, min_reserve).await;
        let has_error = result
            .replies
            .iter()
            .any(|reply| reply.error_code != 0 || reply.diverging_epoch.is_some());
        // Rows may have left the memory meanwhile.
        let is_cold = was_cold || is_cold(broker, targets, limits);
        is_last_read |= limits.max_wait.is_zero() && !is_cold;
        if is_cold {
            read_ahead.record(result.bytes, clock.monotonic());
        }
        // As in Kafka, a consumer that is behind does not wait for `min_bytes`.
        let min_bytes = if is_cold { 1 } else { limits.min_bytes };
        let enough = result.bytes >= min_bytes && result.retry_bytes.is_none();
        if enough || result.is_cut_short || has_error || is_last_read || watches.is_empty() {
            return result;
        }
        min_reserve = result.retry_bytes.unwrap_or(0);
        let needs_budget = result.retry_bytes.is_some();
        let missing = min_bytes.saturating_sub(result.bytes);
        drop(result);
        tokio::select! {
            biased;
            // Respond with the available data on shutdown, at the deadline, or when another request
            // needs this one's share of the request budget.
            () = broker.stopping() => is_last_read = true,
            () = &mut deadline => is_last_read = true,
            () = preempted(preemptible) => is_last_read = true,
            () = wait_for_bytes(watches, missing, limits.isolation) => {}
            () = broker.response_budget().wait_for_release(&mut released), if needs_budget => {}
            () = async { clock.sleep(DOWNLOAD_POLL_INTERVAL).await }, if is_cold => {}
        }
    }
}

fn is_cold(broker: &Broker, targets: &[Target], limits: Limits) -> bool {
    broker.has_remote_store()
        && targets
            .iter()
            .any(|it| residence(it, limits) != Residence::Local)
}

/// Downloads records from a store on a server. A partition whose records are late is left out of
/// the response, and a later one gets them.
fn prefetch<'a>(
    broker: &'a Broker,
    targets: &[Target],
    limits: Limits,
    read_ahead: &ReadAhead,
) -> BoxFuture<'a, ()> {
    let reads = targets.iter().filter_map(|it| next_read(it, limits));
    broker.prefetch(
        reads,
        limits.max_bytes,
        limits.max_wait,
        read_ahead.bytes(broker.env().clock.monotonic()),
    )
}

/// A subscription to a partition's offsets, with their values before the read.
struct Watch {
    partition: Arc<Partition>,
    fetch_offset: i64,
    before_read: VisibleOffsets,
    changes: watch::Receiver<VisibleOffsets>,
    /// Bytes that have become readable since the read.
    new_bytes: u64,
}

impl Watch {
    /// Must be called before the read, so that no append in between is missed.
    fn new(broker: &Broker, target: &mut Target, by_id: bool) -> Option<Self> {
        loop {
            let partition = target.partition.as_ref().ok()?.clone();
            let changes = partition.watch();
            // Start over if the partition has closed, and a new lookup finds it replaced or gone.
            if target.refresh(broker, by_id) {
                continue;
            }
            let before_read = *changes.borrow();
            return Some(Self {
                partition,
                fetch_offset: target.params.fetch_offset,
                before_read,
                changes,
                new_bytes: 0,
            });
        }
    }

    /// Waits for the partition to change.
    async fn changed(mut self) -> Self {
        // Cannot fail: `self.partition` keeps the sender alive.
        self.changes.changed().await.unwrap_or_default();
        self
    }

    /// Returns the bytes added since the read; `None` if the fetch may now fail.
    fn count(&mut self, isolation: Isolation) -> Option<u64> {
        let now = *self.changes.borrow_and_update();
        if now.log_start > self.fetch_offset || self.partition.is_closed() {
            return None;
        }
        self.new_bytes = now.bytes_since(&self.before_read, isolation);
        Some(self.new_bytes)
    }
}

/// Waits until `missing` bytes have arrived or the fetch may fail. Counting avoids rereading all
/// records after every append, and a wake-up visits only the partition that changed.
async fn wait_for_bytes(watches: Vec<Watch>, missing: usize, isolation: Isolation) {
    let mut changes: FuturesUnordered<_> = watches.into_iter().map(Watch::changed).collect();
    let mut new_bytes = 0_u64;
    while let Some(mut watch) = changes.next().await {
        let before = watch.new_bytes;
        let Some(now) = watch.count(isolation) else {
            return;
        };
        new_bytes = new_bytes.saturating_sub(before).saturating_add(now);
        if new_bytes >= missing as u64 {
            return;
        }
        changes.push(watch.changed());
    }
}

pub(super) async fn preempted(preemptible: Option<&RequestMemory>) {
    match preemptible {
        Some(preemptible) => preemptible.wait_for_contention().await,
        None => std::future::pending().await,
    }
}

/// Reads as many records as the response budget allows; only offsets if it allows none.
async fn read_within_budget(
    broker: &Broker,
    targets: &[Target],
    mut limits: Limits,
    min_reserve: usize,
) -> ReadResult {
    let budget = broker.response_budget();
    let mut retry_bytes = None;
    let overhead = overhead_bytes(targets.len());
    let wanted = max_record_bytes(targets, limits);
    if let Some(wanted) = wanted {
        retry_bytes = Some(min_reserve);
        if let Some(mut reservation) = budget.take_with_overhead(wanted, min_reserve, overhead) {
            let limit = reservation.limit().saturating_sub(overhead);
            limits.max_bytes = limits.max_bytes.min(limit);
            let shared = if broker.has_remote_store() {
                SharedRead::default()
            } else {
                read_together(&**broker.store(), targets, limits).await
            };
            let is_behind = shared.is_behind;
            let replies = read_all(targets, limits, Some(shared)).await;
            let bytes = replies.iter().flat_map(|reply| &reply.records);
            let bytes: usize = bytes.map(Segment::len).sum();
            if reservation.try_resize(bytes + overhead) {
                return ReadResult {
                    replies,
                    bytes,
                    reservation: Some(reservation),
                    retry_bytes: None,
                    is_cut_short: is_behind || limit < wanted && bytes > 0 && bytes >= limit / 2,
                };
            }
            retry_bytes = Some(bytes);
        }
    }
    ReadResult {
        replies: read_all(targets, limits, None).await,
        bytes: 0,
        reservation: None,
        retry_bytes,
        is_cut_short: false,
    }
}

/// A response's per-partition overhead in bytes; 0 if it is too small to budget.
pub(super) fn overhead_bytes(partitions: usize) -> usize {
    if partitions > UNBUDGETED_PARTITIONS_MAX {
        partitions * REPLY_BYTES_PER_PARTITION
    } else {
        0
    }
}

/// Maximum record bytes within the request's limits; `None` if no partition has new records.
fn max_record_bytes(targets: &[Target], limits: Limits) -> Option<usize> {
    let readable = targets.iter().filter(|target| {
        let partition = target.partition.as_ref().ok();
        partition.is_some_and(|partition| {
            target.params.fetch_offset < partition.readable_end(limits.isolation)
        })
    });
    let bytes = |target: &Target| usize::try_from(target.params.max_bytes).unwrap_or(0);
    let sums = readable.map(bytes).reduce(usize::saturating_add);
    sums.map(|sum| sum.min(limits.max_bytes).max(1))
}

/// Runs the searches for diverging epochs concurrently. The partitions remember the results.
async fn find_epochs(broker: &Broker, targets: &[Target]) {
    let targets = targets
        .iter()
        .filter(|it| it.params.last_fetched_epoch >= 0);
    let searches: Vec<_> = targets
        .filter_map(|it| Some((it.partition.clone().ok()?, it.params.last_fetched_epoch)))
        .collect();
    let search = |(partition, epoch): (Arc<Partition>, i32)| async move {
        drop(partition.end_of_epoch(epoch).await);
    };
    if !searches.is_empty() && broker.has_remote_store() {
        broker
            .concurrently(searches.into_iter().map(search))
            .collect::<()>()
            .await;
    }
}
