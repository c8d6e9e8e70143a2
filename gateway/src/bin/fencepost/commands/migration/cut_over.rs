//! The end offsets of a mirror topic at its promotion. Below them, a record has the same offset on
//! both clusters.
//!
//! They are stored in [`COPIED_CONFIG`] as `SUM:END,END,...`. A value may be only the sum.

use gateway::client::configs::{self, ConfigMap};
use gateway::client::topics::Cluster;
use gateway::import::{COPIED_CONFIG, SOURCE_CONFIG};

/// The longest string that Kafka's Java client reads.
const VALUE_LEN_MAX: usize = 32_767;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CutOver {
    pub(super) sum: i128,
    ends: Option<Vec<i64>>,
}

/// The value of [`SOURCE_CONFIG`], which ties a mirror to its source cluster and topic ID.
pub(super) fn identity(source: &Cluster, topic: &str) -> String {
    format!("{}/{}", source.id, source.topic_id(topic))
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
    pub(super) fn read(configs: &ConfigMap, source: &Cluster, topic: &str) -> Option<Self> {
        configs::value(configs, SOURCE_CONFIG).filter(|it| *it == identity(source, topic))?;
        Self::parse(configs::value(configs, COPIED_CONFIG)?)
    }

    fn parse(value: &str) -> Option<Self> {
        let (sum, ends) = value.split_once(':').unwrap_or((value, ""));
        Some(Self {
            sum: sum.parse().ok()?,
            ends: ends.split(',').map(|it| it.parse().ok()).collect(),
        })
    }

    pub(super) fn value(&self) -> String {
        let ends: Vec<_> = self.ends.iter().flatten().map(i64::to_string).collect();
        Some(format!("{}:{}", self.sum, ends.join(",")))
            .filter(|it| it.len() <= VALUE_LEN_MAX)
            .unwrap_or_else(|| self.sum.to_string())
    }

    /// 0 for a partition that was added later; `None` if only the sum is known.
    pub(super) fn end(&self, partition: i32) -> Option<i64> {
        let end = self.ends.as_ref()?.get(usize::try_from(partition).ok()?);
        Some(end.copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::CutOver;

    #[test]
    fn ends_are_stored_if_they_fit() {
        assert_eq!(CutOver::new([3, 4]).value(), "7:3,4");
        assert_eq!(CutOver::new(vec![1_000; 10_000]).value(), "10000000");
        let ends = |value| [1, 2].map(|it| CutOver::parse(value).unwrap().end(it));
        assert_eq!(ends("7:3,4"), [Some(4), Some(0)]);
        assert_eq!(ends("7"), [None; 2]);
    }
}
