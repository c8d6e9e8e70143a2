//! The part of a Fetch that reads `__consumer_offsets`. A fetch past the end waits, and one from a
//! gap gets the next record, because some readers stop for good at `OFFSET_OUT_OF_RANGE (1)`.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kafka_protocol::error::ResponseError;
use tokio::sync::watch::Receiver;

use super::poll::{ReadResult, overhead_bytes};
use super::{Limits, Target};
use crate::broker::{Broker, offsets_topic};
use crate::handlers::shared::offsets_topic::{confirm, read, slot};
use crate::partition::Isolation;
use crate::protocol::wire::fetch::FetchPartitionReply;
use crate::protocol::wire::segment::Segment;

/// Commits are collected for this long, so that a reader does not cost a request for each.
const LINGER: Duration = Duration::from_millis(50);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Completes when one of the targets has records or an error.
pub(super) async fn await_records(broker: &Broker, targets: &[Target]) {
    broker.env().clock.sleep(LINGER).await;
    let slots = targets
        .iter()
        .filter_map(|it| slot(broker, it.key.partition).ok());
    let mut watches: Vec<_> = slots
        .map(|it| broker.groups().watch_offset_log(it))
        .collect();
    loop {
        for target in targets {
            let from = target.params.fetch_offset;
            if read(broker, target.key.partition, |it| from < it.end()).await != Ok(false) {
                return;
            }
        }
        let mut changes: FuturesUnordered<_> = watches.iter_mut().map(Receiver::changed).collect();
        changes.next().await;
    }
}

/// Adds the targets' replies to those of the other topics.
pub(super) async fn read_into(
    result: &mut ReadResult,
    broker: &Broker,
    targets: &[Target],
    limits: Limits,
) {
    let budget = broker.response_budget();
    let mut room = (limits.max_bytes.saturating_sub(result.bytes)).min(RESPONSE_BYTES_MAX);
    let mut replies = Vec::new();
    let mut bytes = 0;
    for target in targets {
        let max_bytes = usize::try_from(target.params.max_bytes)
            .unwrap_or(0)
            .min(room);
        let max_bytes = max_bytes.max((result.bytes + bytes == 0).into());
        let reply = read_one(broker, target, max_bytes, limits.isolation).await;
        let reply =
            reply.unwrap_or_else(|it| FetchPartitionReply::failed(target.key.partition, it));
        let size = reply.records.first().map_or(0, Segment::len);
        room = room.saturating_sub(size);
        bytes += size;
        replies.push(reply);
    }
    let total = result.bytes + bytes + overhead_bytes(result.replies.len() + replies.len());
    if bytes > 0 {
        if result.reservation.is_none() {
            result.reservation = budget.take(total, 0);
        }
        if result
            .reservation
            .as_mut()
            .is_some_and(|it| it.try_resize(total))
        {
            result.bytes += bytes;
        } else {
            for reply in &mut replies {
                reply.records.clear();
            }
        }
    }
    result.replies.extend(replies);
}

async fn read_one(
    broker: &Broker,
    target: &Target,
    max_bytes: usize,
    isolation: Isolation,
) -> Result<FetchPartitionReply, ResponseError> {
    let partition = target.key.partition;
    let from = target.params.fetch_offset;
    if !(0..=broker.groups().offset_log_limit()).contains(&from) {
        // It is from another cluster, or from before a restore, so no record would reach it.
        confirm(broker, partition).await?;
        return Err(ResponseError::OffsetOutOfRange);
    }
    read(broker, partition, |log| {
        let end = log.end().max(from);
        let has_records = max_bytes > 0 && from < end;
        let records = has_records.then(|| offsets_topic::encode(log, from, max_bytes).into());
        FetchPartitionReply {
            partition,
            error_code: 0,
            high_watermark: end,
            last_stable_offset: end,
            log_start_offset: 0,
            diverging_epoch: None,
            current_leader: None,
            aborted_transactions: (isolation == Isolation::ReadCommitted).then(Vec::new),
            records: Vec::from_iter(records),
        }
    })
    .await
}
