//! The filters of a search for transactions that block consumers (`stuck`). They are sent to every
//! broker, which applies them to its own partitions and transactions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::model::{Finding, Standing};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) min_age_ms: i64,
    pub(crate) only_hanging: bool,
    pub(crate) transactional_id: Option<String>,
    /// Applied only by the broker that merges the findings.
    #[serde(skip)]
    pub(crate) group: Option<String>,
    pub(crate) topic: Option<String>,
    pub(crate) partition: Option<i32>,
    /// If the search names a topic or partition, the producers with a pending TxnOffsetCommit
    /// offset for it. They block its consumers even if they wrote no record there.
    pub(crate) stagers: Option<BTreeSet<i64>>,
}

impl Search {
    /// The number of matching partitions in the cluster.
    pub(super) fn count_partitions(&self, app: &App) -> usize {
        let data = app.gateway.data();
        let count = |name: &str| {
            let all = 0..data.topic(name).map_or(0, |it| it.partition_count);
            all.filter(|n| self.matches_partition(name, *n)).count()
        };
        data.topic_names().iter().map(|name| count(name)).sum()
    }

    /// The number of matching partitions that this broker leads.
    pub(super) fn count_led_partitions(&self, app: &App) -> usize {
        let data = app.gateway.data();
        let count = |name: &str| {
            let led = data.led(name).into_iter().map(|it| it.partition);
            led.filter(|n| self.matches_partition(name, *n)).count()
        };
        data.topic_names().iter().map(|name| count(name)).sum()
    }

    pub(super) fn matches_partition(&self, topic: &str, partition: i32) -> bool {
        self.topic.as_ref().is_none_or(|it| it == topic)
            && self.partition.is_none_or(|it| it == partition)
    }

    pub(super) fn matches_id(&self, id: Option<&str>) -> bool {
        self.transactional_id.is_none() || self.transactional_id.as_deref() == id
    }

    pub(super) fn matches(&self, finding: &Finding, is_external: bool) -> bool {
        // On Kafka, the age of a hanging transaction is based on a time that its producer chose.
        let ignores_age = is_external && finding.cause == Standing::Hanging && !self.only_hanging;
        (ignores_age || finding.age_ms >= self.min_age_ms)
            && (!self.only_hanging || finding.cause == Standing::Hanging)
            && self.matches_id(finding.transactional_id.as_deref())
    }
}
