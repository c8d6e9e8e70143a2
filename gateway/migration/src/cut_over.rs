//! The end offsets of a mirror topic at its promotion. Below them, a record has the same offset on
//! both clusters. Their sum is in [`COPIED_CONFIG`], and their list in the topic [`ENDS_TOPIC`].

use std::collections::BTreeMap;

use gateway_client::batch_builder::BatchBuilder;
use gateway_client::configs::{self, ConfigMap};
use gateway_client::cursor::Cursor;
use gateway_client::remote::{ClusterClient, all};
use gateway_client::topics::{Cluster, PartitionId};
use gateway_commands::output::{Failure, print_diagnostic};
use gateway_commands::topic::create::create_compacted;
use gateway_formats::import::{COPIED_CONFIG, SOURCE_CONFIG};

/// A record's key is a topic's name, and its value a JSON array of that topic's ends. The key
/// `TOPIC/detached` or `TOPIC/promoted` has the same value, and the other one an empty array.
pub(super) const ENDS_TOPIC: &str = "__fencepost_cut_over";
pub(super) const CHECKPOINT_TOPIC: &str = "__fencepost_rollback";
/// The transactional ID of all rollbacks, so that each fences the one before.
pub(super) const ROLLBACK_ID: &str = "fencepost-rollback";

/// The ends of each topic, in the order of its partitions.
pub(super) type Ends = BTreeMap<String, Vec<i64>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CutOver {
    pub(super) sum: i128,
    ends: Option<Vec<i64>>,
}

/// The value of [`SOURCE_CONFIG`], which ties a mirror to its source cluster and topic ID.
pub(super) fn identity(source: &Cluster, topic: &str) -> String {
    format!("{}/{}", source.id, source.topic_id(topic))
}

/// Only warns of a failure, because the sums suffice while the source is unchanged.
pub(super) async fn read_ends(remote: &mut ClusterClient) -> Ends {
    let (id, mut ends) = (PartitionId::new(ENDS_TOPIC, 0), Ends::new());
    if !remote.cluster.topics.contains_key(ENDS_TOPIC) {
        return ends;
    }
    let read = async {
        let bounds = all(remote.bounds([&id]).await)?[&id];
        let mut cursor = Cursor::new(remote, &id, bounds.start..bounds.stable, true);
        while let Some(entry) = cursor.next_committed().await? {
            let topic = String::from_utf8_lossy(&entry.key.unwrap_or_default()).into_owned();
            let list = serde_json::from_slice(&entry.value.unwrap_or_default());
            ends.extend(list.ok().map(|it| (topic, it)));
        }
        Ok::<_, Failure>(())
    };
    if let Err(reason) = Box::pin(read).await {
        print_diagnostic(&format!("warning: failed to read {ENDS_TOPIC}: {reason}"));
    }
    ends
}

fn state_key(topic: &str, is_detached: bool) -> String {
    format!(
        "{topic}/{}",
        if is_detached { "detached" } else { "promoted" }
    )
}

/// How a mirror became writable; `None` if an older release did that.
pub(super) fn was_detached(ends: &Ends, topic: &str) -> Option<bool> {
    let own = ends.get(topic)?;
    [true, false]
        .into_iter()
        .find(|it| ends.get(&state_key(topic, *it)) == Some(own))
}

impl CutOver {
    /// `ends` are in the order of the partitions.
    pub(super) fn new(ends: impl IntoIterator<Item = i64>) -> Self {
        let ends = Vec::from_iter(ends);
        Self {
            sum: ends.iter().copied().map(i128::from).sum(),
            ends: Some(ends),
        }
    }

    /// `None` unless `configs` belong to a promoted mirror of this very topic of `source`.
    pub(super) fn read(
        configs: &ConfigMap,
        source: &Cluster,
        topic: &str,
        ends: &Ends,
    ) -> Option<Self> {
        configs::value(configs, SOURCE_CONFIG).filter(|it| *it == identity(source, topic))?;
        let sum = configs::value(configs, COPIED_CONFIG)?.parse().ok()?;
        // A list with another sum belongs to an earlier topic of this name.
        let listed = ends
            .get(topic)
            .cloned()
            .map(Self::new)
            .filter(|it| it.sum == sum);
        Some(listed.unwrap_or(Self { sum, ends: None }))
    }

    pub(super) async fn write_ends(
        &self,
        remote: &mut ClusterClient,
        topic: &str,
        is_detached: bool,
    ) -> Result<(), Failure> {
        if !remote.cluster.topics.contains_key(ENDS_TOPIC) {
            create_compacted(&mut remote.client, ENDS_TOPIC, Some(1)).await?;
            remote.refresh().await?;
        }
        let (mut batch, list) = (
            BatchBuilder::default(),
            serde_json::json!(self.ends).to_string(),
        );
        for (key, value) in [
            (topic.to_owned(), &*list),
            (state_key(topic, is_detached), &list),
            (state_key(topic, !is_detached), "[]"),
        ] {
            let record = (Some(key.as_bytes()), Some(value.as_bytes()));
            batch.push(0, remote.client.now_ms(), record, &[]);
        }
        Ok(remote
            .write(&[(PartitionId::new(ENDS_TOPIC, 0), batch)].into())
            .await?)
    }

    /// 0 for a partition that was added later; `None` if only the sum is known.
    pub(super) fn end(&self, partition: i32) -> Option<i64> {
        let end = self.ends.as_ref()?.get(usize::try_from(partition).ok()?);
        Some(end.copied().unwrap_or(0))
    }
}
