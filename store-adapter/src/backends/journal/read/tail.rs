//! Keeps the newest small batches in memory, for the consumers that follow a log. From the file,
//! each would cost a reader task, a checksum and the other logs' batches around it.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::extract_batches::ReadState;
use super::zero_copy::ZERO_COPY_BATCH_MIN;
use crate::backends::journal::format::frame::Frame;
use crate::backends::journal::shard::Log;
use crate::record::batch::StampedBatch;
use crate::store::{FetchedBatch, StoredBatch};

/// For all logs together.
const BYTES_MAX: usize = 16 << 20;
const BATCH_OVERHEAD: usize = 192;

/// The last batches of one log, without gaps. `None` while no consumer follows it.
#[derive(Debug, Default)]
pub(crate) struct Tail(Mutex<Option<VecDeque<StoredBatch>>>);

impl Tail {
    pub(crate) fn follow(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// For when the active file is closed, after which compaction may change its batches.
    pub(crate) fn clear(&self) {
        self.0.lock().take();
    }

    pub(super) fn has(&self, offset: i64) -> bool {
        let tail = self.0.lock();
        tail.as_ref().and_then(|it| position(it, offset)).is_some()
    }

    /// Finishes a read, if its next batch is here.
    pub(super) fn read(&self, state: &mut ReadState) {
        if let Some(batches) = &*self.0.lock()
            && let Some(first) = position(batches, state.next)
        {
            for batch in batches.range(first..) {
                if !state.push(batch.base_offset, FetchedBatch::Read(batch.clone())) {
                    break;
                }
            }
            state.end();
        }
    }
}

fn position(batches: &VecDeque<StoredBatch>, offset: i64) -> Option<usize> {
    let first = batches.partition_point(|it| it.last_offset < offset);
    (batches.get(first)?.base_offset <= offset).then_some(first)
}

/// Evicts the oldest batches of all tails.
#[derive(Debug, Default)]
pub(crate) struct Tails(Mutex<Order>);

#[derive(Debug, Default)]
struct Order {
    cached: VecDeque<Cached>,
    bytes: usize,
}

#[derive(Debug)]
struct Cached {
    log: Weak<Log>,
    base_offset: i64,
    bytes: usize,
}

impl Tails {
    /// Call it for every durable batch, in order.
    pub(crate) fn add(&self, log: &Arc<Log>, frame: &Frame, batch: &StampedBatch) {
        match &mut *log.tail.0.lock() {
            None => return,
            Some(batches) if batch.total_len() >= ZERO_COPY_BATCH_MIN => return batches.clear(),
            // A copy, so that it keeps no request in memory.
            Some(batches) => batches.push_back(StoredBatch {
                bytes: batch.to_bytes(),
                base_offset: frame.base,
                last_offset: frame.last(),
                append_ms: frame.append_ms,
            }),
        }
        let (mut order, bytes) = (self.0.lock(), batch.total_len() + BATCH_OVERHEAD);
        order.cached.push_back(Cached {
            log: Arc::downgrade(log),
            base_offset: frame.base,
            bytes,
        });
        order.bytes += bytes;
        while order.bytes > BYTES_MAX
            && let Some(oldest) = order.cached.pop_front()
        {
            order.bytes -= oldest.bytes;
            if let Some(log) = oldest.log.upgrade()
                && let Some(batches) = &mut *log.tail.0.lock()
            {
                batches.pop_front_if(|it| it.base_offset == oldest.base_offset);
            }
        }
    }
}
