//! Ends the open transactions of a `fencepost open` source as Kafka would have. That source never
//! changes, and reports the outcome that its coordinator's log has for each.

use std::collections::BTreeMap;

use gateway_client::list_offsets::Isolation;
use gateway_client::remote::all;
use gateway_client::topics::PartitionId;
use gateway_client::transactions::producers_request;
use gateway_commands::output::{Failure, check, print_diagnostic};
use gateway_formats::import::{ACKS, COMMIT_TAG, OUTCOME_TAG, Outcome};
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::produce_request::PartitionProduceData;

use super::Run;

/// An open transaction in one partition.
#[derive(Debug)]
pub(super) struct Open {
    partition: PartitionId,
    producer: ProducerState,
}

impl Open {
    pub(super) fn outcome(&self) -> Outcome {
        let tag = self.producer.unknown_tagged_fields.get(&OUTCOME_TAG);
        let is_tag = |outcome: &Outcome| tag.is_some_and(|it| **it == [*outcome as u8]);
        let mut known = [Outcome::Commit, Outcome::Abort].into_iter();
        known.find(is_tag).unwrap_or(Outcome::Unknown)
    }
}

impl std::fmt::Display for Open {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ProducerState {
            producer_id,
            current_txn_start_offset: offset,
            ..
        } = self.producer;
        write!(
            f,
            "the transaction of producer {} from offset {offset} of {}",
            producer_id.0, self.partition
        )
    }
}

impl Run<'_> {
    /// The open transactions of these topics, and those that have staged offsets.
    pub(super) async fn open_transactions(
        &mut self,
        topics: &[String],
    ) -> Result<Vec<Open>, Failure> {
        let partitions = self.imported_partitions(topics);
        let mut open = Vec::new();
        let bounds = all(self.source.bounds(&partitions).await)?.into_iter();
        let held: Vec<_> = bounds
            .filter(|it| it.1.stable < it.1.end)
            .map(|it| it.0)
            .collect();
        let mut request = producers_request(&held);
        request
            .unknown_tagged_fields
            .insert(OUTCOME_TAG, Vec::new().into());
        let described =
            (self.source).with_retries(async |it| it.call(None, |_| request.clone()).await);
        for topic in described.await?.topics {
            for result in topic.partitions {
                let partition = PartitionId::new(&topic.name, result.partition_index);
                check(result.error_code, || {
                    format!("the producers of {partition}")
                })?;
                let producers = result.active_producers.into_iter();
                open.extend(producers.filter(|it| it.current_txn_start_offset >= 0).map(
                    |producer| Open {
                        partition: partition.clone(),
                        producer,
                    },
                ));
            }
        }
        Ok(open)
    }

    /// Commits the copied transactions that are open on the target, if the source has decided so.
    pub(super) async fn complete_commits(
        &mut self,
        topics: &[String],
        open: &[Open],
    ) -> Result<(), Failure> {
        let partitions = self.target.cluster.partition_ids(topics);
        let bounds = all(self.target.bounds(&partitions).await)?;
        let held = bounds.iter().filter(|it| it.1.stable < it.1.end);
        for (partition, producers) in all(self.target.producers(held.map(|it| it.0)).await)? {
            for producer in producers
                .into_iter()
                .filter(|it| it.current_txn_start_offset >= 0)
            {
                let partition = partition.clone();
                let copy = Open {
                    partition,
                    producer,
                };
                match self.outcome(&copy, open).await? {
                    Outcome::Commit => self.commit(&copy).await?,
                    Outcome::Abort => {
                        print_diagnostic(&format!("aborting {copy}, which was never committed"));
                    }
                    Outcome::Unknown => {}
                }
            }
        }
        Ok(())
    }

    /// An archive may end before the marker of a transaction, and still knows whether it was
    /// aborted. Any other one that is not `open` on the source was begun on the target.
    async fn outcome(&mut self, copy: &Open, open: &[Open]) -> Result<Outcome, Failure> {
        let Open {
            partition,
            producer,
        } = copy;
        let id = producer.producer_id;
        let offset = producer.current_txn_start_offset;
        if offset >= all(self.source.bounds([partition]).await)?[partition].end {
            return Ok(Outcome::Unknown);
        }
        let is_same = |it: &&Open| it.partition == *partition && it.producer.producer_id == id;
        if let Some(original) = open.iter().find(is_same) {
            return Ok(original.outcome());
        }
        let fetched = self
            .source
            .fetch_one(partition, offset, Isolation::ReadCommitted)
            .await?;
        let Some(fetched) = fetched.filter(|it| !it.is_empty()) else {
            return Err(Failure::Inconclusive(format!(
                "the source does not return {copy}"
            )));
        };
        let mut aborted = fetched.data.aborted_transactions.iter().flatten();
        Ok(
            if aborted.any(|it| it.producer_id == id && it.first_offset <= offset) {
                Outcome::Abort
            } else {
                Outcome::Commit
            },
        )
    }

    async fn commit(&mut self, copy: &Open) -> Result<(), Failure> {
        let mut data = PartitionProduceData::default();
        let id = copy.producer.producer_id.0.to_be_bytes();
        (data.unknown_tagged_fields).insert(COMMIT_TAG, id.to_vec().into());
        let request = BTreeMap::from([(copy.partition.clone(), data)]);
        all(self.target.produce(ACKS, &request).await).map_err(|error| {
            let advice = "run the command again, with a target of this release";
            Failure::Rejected(format!("failed to commit {copy}: {error}; {advice}"))
        })?;
        print_diagnostic(&format!("committed {copy}, as its coordinator had decided"));
        Ok(())
    }
}
