//! `fencepost store export`: prints a topic's records as JSON lines, straight from the store. It
//! needs no broker, so it can salvage records from a corrupt store.

use clap::Args;
use gateway_commands::output::Failure;
use store_adapter::batch::BatchHeader;

use super::holes::UnreadableRanges;
use super::txn_outcomes::{TxnOutcome, TxnOutcomes};
use super::{LogRange, OpenedStore, json, print, to_failure};

#[derive(Debug, Clone, Args)]
pub(super) struct Export {
    /// Topic name
    topic: String,
    #[command(flatten)]
    part: LogRange,
    /// Skip records of aborted and open transactions. Records whose transaction outcome is
    /// unreadable are skipped and reported
    #[arg(long)]
    committed: bool,
}

impl Export {
    /// Prints each partition's records in offset order, with the outcome of their transactions.
    /// Skips unreadable ranges, then lists them at the end and fails.
    pub(super) async fn run(self, store: &OpenedStore) -> Result<String, Failure> {
        let mut unreadable = UnreadableRanges::default();
        for (shard, log) in store.topic(&self.topic, &self.part)? {
            let range = self.part.offsets(log);
            let mut next = range.start;
            let mut outcomes = TxnOutcomes::new(store, shard, log, next).await?;
            while next < range.end {
                let batches = unreadable.batches((shard, log), next, range.end).await;
                let Some(last) = batches.last() else { break };
                next = last.last_offset.saturating_add(1);
                for stored in &batches {
                    let header = BatchHeader::read(&stored.bytes).map_err(|e| to_failure(&e))?;
                    if header.is_control() {
                        continue;
                    }
                    let outcome = outcomes.for_batch(&header).await;
                    if self.committed
                        && outcome.is_some_and(|outcome| outcome != TxnOutcome::Committed)
                    {
                        if outcome == Some(TxnOutcome::Unknown) {
                            let reason = "the outcome of the transaction is unreadable";
                            unreadable.record(
                                log,
                                (stored.base_offset, stored.last_offset),
                                &reason,
                            );
                        }
                        continue;
                    }
                    let records = match json::records(stored) {
                        Ok(records) => records,
                        Err(error) => {
                            unreadable.record(
                                log,
                                (stored.base_offset, stored.last_offset),
                                &error,
                            );
                            continue;
                        }
                    };
                    for mut record in records {
                        if !record["offset"]
                            .as_i64()
                            .is_some_and(|o| range.contains(&o))
                        {
                            continue;
                        }
                        record["topic"] = log.name.as_str().into();
                        record["partition"] = log.id.logical().partition.into();
                        if let Some(outcome) = outcome {
                            record["producerId"] = header.producer_id.0.into();
                            record["transaction"] = outcome.name().into();
                        }
                        if !print(&record)? {
                            // The reader has closed the pipe.
                            return Ok(String::new());
                        }
                    }
                }
            }
            // A corrupt log may have lost records past its apparent end, so report that too.
            unreadable.check_tail(log, range.end);
        }
        unreadable.fail_if_any(store)?;
        Ok(String::new())
    }
}
