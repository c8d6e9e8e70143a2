//! A compacted topic under power cuts. Each acknowledged or fetched record must survive unless a
//! newer record has its key, and the log must contain only records that were sent.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use kafka_protocol::messages::ProduceRequest;

use super::ledger::{Sent, number_of, timestamp_of};
use super::load::{PRODUCE_VERSION, Shared, produce_result, sent};
use crate::raw::batch::{BatchSpec, HEADER_LEN, Record};
use crate::raw::fetch::Stored;
use crate::raw::{RawClient, ops};

/// The topic, of one partition.
pub(super) const TOPIC: &str = "compacted";
/// Configs that make every cleaner pass compact the topic.
pub(super) const CONFIGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("max.compaction.lag.ms", "1"),
    ("segment.ms", "1"),
];
/// Keys that are written in turn.
const KEYS: usize = 4;
/// Maximum batches sent per workload.
const BATCHES_MAX: usize = 400;
/// Position of the record count in a batch.
const COUNT_AT: usize = HEADER_LEN - 4;

/// The records of the topic that the broker acknowledged or served.
#[derive(Debug, Default)]
pub(super) struct Compacted {
    /// Indexed by batch number.
    sent: Vec<Sent>,
    /// Batch numbers by offset, for batches that were acknowledged or fetched.
    confirmed: BTreeMap<i64, usize>,
    /// Offsets of such records that compaction has removed.
    removed: BTreeSet<i64>,
}

impl Compacted {
    fn confirm(&mut self, number: usize, offset: i64) -> Result<()> {
        let before = self.confirmed.insert(offset, number);
        ensure!(
            before.is_none_or(|before| before == number),
            "batches {number} and {before:?} were both promised at {offset}"
        );
        Ok(())
    }

    /// The number of confirmed records that compaction removed in favor of newer ones.
    pub(super) fn removed(&self) -> usize {
        self.removed.len()
    }

    /// Checks the complete recovered log, whose end offset is `end`.
    pub(super) fn check(&mut self, found: &[Stored], end: i64) -> Result<()> {
        let (mut next, mut present, mut newest) = (0, BTreeSet::new(), [-1; KEYS]);
        for stored in found {
            ensure!(stored.base >= next, "{} behind {next}", stored.base);
            next = stored.last + 1;
            if stored.bytes[COUNT_AT..HEADER_LEN] == [0; 4] {
                // An empty batch only covers removed offsets.
                continue;
            }
            let number = number_of(stored)?;
            let known = self.sent.get(number).copied();
            let actual = Sent {
                crc: stored.crc,
                len: stored.bytes.len(),
            };
            ensure!(
                known == Some(actual),
                "at {next}: {actual:?} is not {known:?}"
            );
            self.confirm(number, stored.base)?;
            present.insert(stored.base);
            newest[number % KEYS] = stored.base;
        }
        ensure!(next == end, "the log ends at {end}, its batches at {next}");
        for (offset, number) in &self.confirmed {
            if present.contains(offset) {
                continue;
            }
            ensure!(
                newest[number % KEYS] > *offset,
                "batch {number} was promised at {offset}, and is lost"
            );
            self.removed.insert(*offset);
        }
        Ok(())
    }
}

/// A one-record batch. Keys rotate with `number`.
fn batch(number: usize) -> Bytes {
    let spec = BatchSpec {
        timestamp_ms: timestamp_of(number),
        records: vec![Record {
            key: Some(Bytes::from(format!("key-{}", number % KEYS))),
            value: Some(Bytes::from(vec![b'v'; 2_000])),
        }],
        ..BatchSpec::default()
    };
    spec.build()
}

/// Appends records sequentially. These acknowledgements do not count toward a cycle's target.
pub(super) async fn produce(shared: Shared) -> Result<()> {
    let mut client = RawClient::connect(&shared.address).await?;
    for _ in 0..BATCHES_MAX {
        let (number, batch) = {
            let compacted = &mut shared.ledger.lock().compacted;
            let number = compacted.sent.len();
            let batch = batch(number);
            compacted.sent.push(sent(&batch));
            (number, batch)
        };
        let request = ops::produce_request(TOPIC, 0, batch);
        let response = client
            .call::<ProduceRequest>(&request, PRODUCE_VERSION)
            .await?;
        match produce_result(&response).context("no response")? {
            (0, base) => {
                let result = shared.ledger.lock().compacted.confirm(number, base);
                shared.record_violation(result)?;
            }
            (code, _) => bail!("Produce {TOPIC}: {code}"),
        }
    }
    Ok(())
}
