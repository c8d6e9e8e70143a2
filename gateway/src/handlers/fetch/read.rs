//! One read of all partitions of a Fetch, within its byte limits. A `Target` is one of them.

use kafka_protocol::error::ResponseError;
use store_adapter::batch::HEADER_LEN;
use store_adapter::store::distance::Residence;
use store_adapter::store::{FetchedBatch, LogStore};

use super::{Limits, Target};
use crate::broker::NextRead;
use crate::broker::fetch_session::FetchParams;
use crate::handlers::error_code;
use crate::partition::{EpochEnd, Isolation, Partition, ReadError, ReadOutcome, VisibleOffsets};
use crate::protocol::import::SOURCE_CONFIG;
use crate::protocol::wire::fetch::FetchPartitionReply;
use crate::protocol::wire::segment::Segment;

/// The partitions that the store has read together.
#[derive(Default)]
pub(super) struct SharedRead {
    /// By target. `None` for one that is to be read alone.
    outcomes: Vec<Option<Result<ReadOutcome, ReadError>>>,
    /// Whether the store left out records that might have fitted.
    pub(super) is_behind: bool,
}

/// Reads the targets that have records, if the store gains by reading them together.
pub(super) async fn read_together(
    store: &dyn LogStore,
    targets: &[Target],
    limits: Limits,
) -> SharedRead {
    let mut begun = Vec::new();
    let mut reads = Vec::new();
    for (number, target) in targets.iter().enumerate() {
        if let Some(next) = next_read(target, limits)
            && let Ok(read) = (next.partition).begin_read(next.from, next.max_bytes, next.isolation)
            && !read.is_empty()
            && matches!(check(next.partition, &target.params).await, Ok(None))
        {
            reads.push((next.partition.stored_log(), read.params));
            begun.push((number, next.partition, read));
        }
    }
    let Some(fetched) = store.fetch_together(&reads, limits.max_bytes) else {
        return SharedRead::default();
    };
    let fetched = fetched.await;
    let mut outcomes: Vec<_> = targets.iter().map(|_| None).collect();
    for ((number, partition, read), batches) in begun.into_iter().zip(fetched.logs) {
        outcomes[number] = partition.end_read(&read, batches).transpose();
    }
    SharedRead {
        outcomes,
        is_behind: fetched.is_behind,
    }
}

pub(super) fn next_read(target: &Target, limits: Limits) -> Option<NextRead<'_>> {
    Some(NextRead {
        partition: target.partition.as_ref().ok()?,
        from: target.params.fetch_offset,
        max_bytes: usize::try_from(target.params.max_bytes).unwrap_or(0),
        isolation: limits.isolation,
    })
}

pub(super) fn residence(target: &Target, limits: Limits) -> Residence {
    next_read(target, limits).map_or(Residence::Local, |it| {
        it.partition.residence(it.from, it.isolation)
    })
}

/// Without `shared`, returns only offsets and errors.
pub(super) async fn read_all(
    targets: &[Target],
    limits: Limits,
    shared: Option<SharedRead>,
) -> Vec<FetchPartitionReply> {
    let with_records = shared.is_some();
    let mut outcomes = shared.unwrap_or_default().outcomes.into_iter();
    let mut remaining = limits.max_bytes;
    let mut has_records = false;
    let mut replies = Vec::with_capacity(targets.len());
    for target in targets {
        let outcome = outcomes.next().flatten();
        let reply = match &target.partition {
            Ok(partition) => {
                // `None` returns offsets and errors without reading records.
                let remaining = (with_records && residence(target, limits) != Residence::Remote)
                    .then_some(remaining);
                read_one(partition, target, limits, remaining, has_records, outcome).await
            }
            Err(code) => Err(*code),
        };
        let reply =
            reply.unwrap_or_else(|code| FetchPartitionReply::failed(target.key.partition, code));
        let bytes: usize = reply.records.iter().map(Segment::len).sum();
        has_records |= bytes > 0;
        remaining = remaining.saturating_sub(bytes);
        replies.push(reply);
    }
    replies
}

async fn read_one(
    partition: &Partition,
    target: &Target,
    limits: Limits,
    remaining: Option<usize>,
    has_records: bool,
    shared: Option<Result<ReadOutcome, ReadError>>,
) -> Result<FetchPartitionReply, ResponseError> {
    let params = &target.params;
    if let Some(end) = check(partition, params).await? {
        let mut reply = reply(target.key.partition, partition.visible(), limits.isolation);
        reply.diverging_epoch = Some((end.epoch, end.end_offset));
        return Ok(reply);
    }
    let Some(remaining) = remaining else {
        let visible = partition.visible_from(params.fetch_offset);
        let visible = visible.map_err(|error| error_code::read(&error))?;
        return Ok(reply(target.key.partition, visible, limits.isolation));
    };
    let limit = usize::try_from(params.max_bytes)
        .unwrap_or(0)
        .min(remaining);
    if has_records && limit == 0 {
        let visible = partition.visible();
        return Ok(reply(target.key.partition, visible, limits.isolation));
    }
    let (from, isolation) = (params.fetch_offset, limits.isolation);
    // Only the response's first batch may exceed the limit.
    let fits = |it: &ReadOutcome| it.batches.iter().map(FetchedBatch::size).sum::<usize>() <= limit;
    let outcome = match shared {
        // A partition that was read alone may have taken its part of the response.
        Some(outcome) if !has_records || outcome.as_ref().ok().is_none_or(fits) => outcome,
        _ if has_records => partition.read_within(from, limit, isolation).await,
        _ => partition.read(from, limit, isolation).await,
    };
    let mut outcome = outcome.map_err(|error| error_code::read(&error))?;
    // In a mirror topic, and in a partition that has moved, empty batches fill the offset gaps.
    let is_mirror = target
        .topic
        .as_ref()
        .is_some_and(|topic| topic.configs.contains_key(SOURCE_CONFIG));
    let has_fillers = is_mirror || partition.stored_log() != partition.id();
    // One must not take the place of a first batch that exceeds the limit.
    if has_fillers
        && !has_records
        && outcome.batches.iter().all(|it| it.size() == HEADER_LEN)
        && let Some(next) = outcome.batches.last().map(|it| it.last_offset() + 1)
        && next < partition.readable_end(isolation)
    {
        outcome = partition
            .read(next, limit, isolation)
            .await
            .map_err(|error| error_code::read(&error))?;
    }
    let mut reply = reply(target.key.partition, outcome.visible, isolation);
    reply.records = outcome.batches.into_iter().map(Segment::from).collect();
    if has_fillers {
        // Only a trailing one is needed, to advance the consumer.
        let last = reply.records.pop();
        reply.records.retain(|batch| batch.len() > HEADER_LEN);
        reply.records.extend(last);
    }
    reply.aborted_transactions = outcome.aborted;
    Ok(reply)
}

/// Checks the leader epoch, and detects log truncation: returns the diverging epoch if this log
/// lacks the consumer's last fetched epoch, or that epoch ends before the fetch offset.
async fn check(
    partition: &Partition,
    params: &FetchParams,
) -> Result<Option<EpochEnd>, ResponseError> {
    // In Fetch, any negative epoch means "no epoch".
    partition
        .check_leader_epoch(params.current_leader_epoch.max(-1))
        .map_err(|error| error_code::read(&error))?;
    if params.last_fetched_epoch < 0 {
        return Ok(None);
    }
    let end = partition.end_of_epoch(params.last_fetched_epoch).await;
    let end = end.map_err(|error| error_code::read(&error))?;
    if end == EpochEnd::UNKNOWN {
        return Err(ResponseError::OffsetOutOfRange);
    }
    let has_diverged =
        end.epoch < params.last_fetched_epoch || end.end_offset < params.fetch_offset;
    Ok(has_diverged.then_some(end))
}

fn reply(partition: i32, visible: VisibleOffsets, isolation: Isolation) -> FetchPartitionReply {
    FetchPartitionReply {
        partition,
        error_code: 0,
        high_watermark: visible.high_watermark,
        last_stable_offset: visible.last_stable,
        log_start_offset: visible.log_start,
        diverging_epoch: None,
        current_leader: None,
        aborted_transactions: (isolation == Isolation::ReadCommitted).then(Vec::new),
        records: Vec::new(),
    }
}
