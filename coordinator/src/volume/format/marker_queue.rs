//! `marker_queue/to-kaas-<id>/<pid>-<epoch>.json`: the file that a transaction coordinator writes
//! where Kafka would send WriteTxnMarkers. It lists the partitions and groups in which the
//! receiving broker must end one transaction. That broker confirms by renaming it to
//! `.<txnSeq>.done`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::txn_slot::{
    TopicPartitionsEntry, groups_from_file, partitions_from_file, partitions_to_file,
    topic_ids_from_file, topic_ids_to_file,
};
use super::{Extra, Format, FormatError};
use crate::machine::txn::{PendingDecision, PendingWork};

/// One marker queue entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MarkerQueueFile {
    /// The transactional id.
    pub transactional_id: String,
    /// Its producer.
    pub producer_id: i64,
    /// The epoch that the markers carry. The file name has the epoch of the records instead.
    pub producer_epoch: i16,
    /// `true` for COMMIT, `false` for ABORT.
    pub commit: bool,
    /// The coordinator's epoch. Defaults to 0, the lowest, in older files.
    #[serde(default)]
    pub coordinator_epoch: i32,
    /// The partitions that need a marker.
    pub partitions: Vec<TopicPartitionsEntry>,
    /// Number of the transaction; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn_seq: Option<u64>,
    /// The ids of the topics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_ids: BTreeMap<String, Uuid>,
    /// Groups whose pending transactional offsets must be committed or dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// When it was written, ms since the Unix epoch; absent in older files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enqueued_ms: Option<i64>,
    /// Unknown fields.
    #[serde(flatten)]
    pub extra: Extra,
}

impl MarkerQueueFile {
    /// Builds the queue entry for the work that is pending on one broker.
    pub fn of(
        transactional_id: &str,
        decision: &PendingDecision,
        entry: &PendingWork,
        coordinator_epoch: i32,
        now_ms: i64,
    ) -> Self {
        Self {
            transactional_id: transactional_id.to_owned(),
            producer_id: decision.producer_id.0,
            producer_epoch: decision.marker_epoch.0,
            commit: decision.commit,
            coordinator_epoch,
            partitions: partitions_to_file(&entry.partitions),
            txn_seq: Some(decision.txn_seq),
            topic_ids: topic_ids_to_file(&entry.topic_ids),
            groups: entry.groups.iter().map(ToString::to_string).collect(),
            enqueued_ms: Some(now_ms),
            extra: Extra::new(),
        }
    }

    /// Whether both have the same transaction and outcome. Partitions and groups may differ.
    pub fn is_same_decision(&self, other: &Self) -> bool {
        self.transactional_id == other.transactional_id
            && self.producer_id == other.producer_id
            && self.producer_epoch == other.producer_epoch
            && self.commit == other.commit
            && self.txn_seq == other.txn_seq
    }

    /// The partitions and groups that this entry lists.
    pub fn pending_work(&self) -> PendingWork {
        let mut partitions = partitions_from_file(self.partitions.clone());
        partitions.retain(|_, numbers| !numbers.is_empty());
        let mut topic_ids = topic_ids_from_file(self.topic_ids.clone());
        topic_ids.retain(|topic, _| partitions.contains_key(topic));
        PendingWork {
            partitions,
            topic_ids,
            groups: groups_from_file(self.groups.clone()),
        }
    }

    /// A copy with the same decision that lists only the partitions and groups in `work`.
    #[must_use]
    pub fn with_work(&self, work: &PendingWork) -> Self {
        Self {
            partitions: partitions_to_file(&work.partitions),
            topic_ids: topic_ids_to_file(&work.topic_ids),
            groups: work.groups.iter().map(ToString::to_string).collect(),
            ..self.clone()
        }
    }
}

impl Format for MarkerQueueFile {
    // Fits the largest allowed transaction, including its group names.
    const LEN_MAX: u64 = 64 << 20;

    fn check(&self) -> Result<(), FormatError> {
        let mut partitions = self.partitions.iter().flat_map(|topic| &topic.partitions);
        if self.producer_id < 0 || self.producer_epoch < 0 || partitions.any(|p| *p < 0) {
            return Err(FormatError(format!(
                "the producer id ({}), the epoch ({}) or a partition number is negative",
                self.producer_id, self.producer_epoch
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::decode;
    use super::super::tests::{assert_golden, assert_keeps_unknown};
    use super::*;

    const SAMPLE: &str = concat!(
        r#"{"transactionalId":"tx","producerId":7,"producerEpoch":2,"commit":true,"#,
        r#""coordinatorEpoch":1,"partitions":[{"topic":"out","partitions":[0,2]}],"#,
        r#""txnSeq":3,"groups":["g"],"enqueuedMs":1790000000000}"#
    );

    #[test]
    fn golden_sample_round_trips() {
        let value = MarkerQueueFile {
            transactional_id: "tx".into(),
            producer_id: 7,
            producer_epoch: 2,
            commit: true,
            coordinator_epoch: 1,
            partitions: vec![TopicPartitionsEntry {
                topic: "out".into(),
                partitions: vec![0, 2],
            }],
            txn_seq: Some(3),
            topic_ids: BTreeMap::new(),
            groups: vec!["g".into()],
            enqueued_ms: Some(1_790_000_000_000),
            extra: Extra::new(),
        };
        assert_golden(SAMPLE, &value);
        assert_keeps_unknown::<MarkerQueueFile>(SAMPLE);
    }

    #[test]
    fn older_entry_is_accepted_and_negative_numbers_are_not() {
        let old = r#"{"transactionalId":"t","producerId":7,"producerEpoch":2,"#;
        let old = format!(r#"{old}"commit":false,"partitions":[]}}"#);
        let read: MarkerQueueFile = decode(old.as_bytes()).unwrap();
        assert_eq!((read.coordinator_epoch, read.txn_seq), (0, None));
        for bad in [
            SAMPLE.replace(":7,", ":-7,"),
            SAMPLE.replace("[0,2]", "[0,-2]"),
        ] {
            assert!(decode::<MarkerQueueFile>(bad.as_bytes()).is_err());
        }
    }
}
