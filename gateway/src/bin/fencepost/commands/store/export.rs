//! `fencepost store export`.

use clap::Args;
use store_adapter::batch::BatchHeader;

use super::fates::{Fate, Fates};
use super::holes::Holes;
use super::{Opened, Part, failed, json, print};
use crate::output::Failure;

#[derive(Debug, Clone, Args)]
pub(super) struct Export {
    /// Topic name
    topic: String,
    #[command(flatten)]
    part: Part,
    /// Skip records of aborted and open transactions. Records whose transaction outcome is
    /// unreadable are skipped and reported
    #[arg(long)]
    committed: bool,
}

impl Export {
    /// Prints each partition's records in offset order, with the outcome of their transactions.
    /// Skips unreadable ranges, then lists them at the end and fails.
    pub(super) async fn run(self, opened: &Opened) -> Result<String, Failure> {
        let mut holes = Holes::default();
        for (shard, log) in opened.topic(&self.topic, &self.part)? {
            let range = self.part.of(log);
            let mut next = range.start;
            let mut fates = Fates::new(shard, log, next);
            while next < range.end {
                let batches = holes.batches((shard, log), next, range.end).await;
                let Some(last) = batches.last() else { break };
                next = last.last_offset.saturating_add(1);
                for stored in &batches {
                    let header = BatchHeader::read(&stored.bytes).map_err(|e| failed(&e))?;
                    if header.is_control() {
                        continue;
                    }
                    let fate = fates.of(&header).await;
                    if self.committed && fate.is_some_and(|fate| fate != Fate::Committed) {
                        if fate == Some(Fate::Unknown) {
                            let why = "the outcome of the transaction is unreadable";
                            holes.note(log, (stored.base_offset, stored.last_offset), &why);
                        }
                        continue;
                    }
                    let records = match json::records(stored) {
                        Ok(records) => records,
                        Err(error) => {
                            holes.note(log, (stored.base_offset, stored.last_offset), &error);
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
                        record["partition"] = log.id.partition.into();
                        if let Some(fate) = fate {
                            record["producerId"] = header.producer_id.0.into();
                            record["transaction"] = fate.name().into();
                        }
                        if !print(&record)? {
                            return Ok(String::new());
                        }
                    }
                }
            }
            holes.look_behind(log, range.end);
        }
        holes.refuse(opened)?;
        Ok(String::new())
    }
}
