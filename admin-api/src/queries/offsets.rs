//! Collects partition offsets from their leaders, to report topic sizes and consumer lag.

use std::collections::{BTreeMap, BTreeSet};

use coordinator::machine::group::offsets::StagedTxn;

use super::remote::Query;
use crate::app::App;
use crate::model::PendingOffset;
use crate::problem::Problem;
use crate::views::LedPartition;

/// By topic, the offsets that each available partition's leader reports, sorted by partition.
#[derive(Debug, Default)]
pub(crate) struct TopicOffsets(pub(crate) BTreeMap<String, Vec<LedPartition>>);

impl TopicOffsets {
    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&LedPartition> {
        let partitions = self.0.get(topic)?;
        partitions.get(
            partitions
                .binary_search_by_key(&partition, |it| it.partition)
                .ok()?,
        )
    }

    /// The partitions that this broker leads.
    pub(crate) fn local(app: &App, topics: impl IntoIterator<Item = String>) -> Self {
        let by_topic = topics.into_iter().map(|topic| {
            let mut partitions = app.gateway.data().led(&topic);
            for partition in &mut partitions {
                partition.leader = app.gateway.leader_of(&topic, partition.partition);
            }
            (topic, partitions)
        });
        Self(by_topic.collect())
    }

    /// Queries every leader.
    pub(crate) async fn fetch(app: &App, topics: BTreeSet<String>) -> Result<Self, Problem> {
        if topics.is_empty() {
            return Ok(Self::default());
        }
        let peer_query = app.query_peers::<BTreeMap<String, Vec<_>>>(Query::Ends(topics.clone()));
        let (local, (responses, _)) =
            tokio::join!(app.run_blocking(|app| Self::local(app, topics)), peer_query);
        let mut offsets = local?;
        for (topic, remote) in responses.into_iter().flatten() {
            let partitions = offsets.0.entry(topic).or_default();
            partitions.extend(remote);
            // Two brokers can report a partition that has just moved. The higher high watermark
            // wins.
            partitions.sort_by_key(|it| (it.partition, -it.high_watermark));
            partitions.dedup_by_key(|it| it.partition);
        }
        Ok(offsets)
    }
}

pub(crate) fn lag(offset: i64, end: i64) -> i64 {
    end.saturating_sub(offset).max(0)
}

/// The offsets from a transaction's TxnOffsetCommit requests, which take effect if it commits.
pub(crate) fn staged_offsets(txn: &StagedTxn) -> impl Iterator<Item = PendingOffset> {
    txn.offsets.iter().flat_map(|(topic, partitions)| {
        partitions
            .iter()
            .map(move |(partition, staged)| PendingOffset {
                topic: topic.to_string(),
                partition: *partition,
                offset: staged.offset,
                leader_epoch: staged.leader_epoch,
                metadata: staged.metadata.to_string(),
            })
    })
}
