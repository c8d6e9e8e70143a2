//! The positions of a share group (KIP-932). Its start offsets take the place of committed offsets,
//! and its lag excludes the finished records after them.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::group::offsets::{CommittedOffset, OffsetTable, TableParts};
use coordinator::machine::group::share::{Progress, ShareGroup};
use coordinator::service::groups::Groups;

use super::offsets::lag;
use crate::model::DeadLetters;
use crate::views::{ExternalGroup, LedPartition};

pub(super) struct Positions {
    /// `None` if a polled cluster does not show the group's configs.
    pub(super) read_committed: Option<bool>,
    pub(super) dead_letters: Option<DeadLetters>,
    partitions: BTreeMap<(String, i32), (i64, Unfinished)>,
}

enum Unfinished {
    Ranges(Arc<Progress>),
    /// The lag, if a polled cluster reports it.
    Count(Option<i64>),
}

impl Positions {
    pub(super) fn local(id: &str, group: &ShareGroup, groups: &Groups) -> Self {
        let named = group.started().filter_map(|(key, it)| {
            let (topic, _) = groups.by_name([key]).pop_first()?;
            let ranges = Unfinished::Ranges(group.progress(key)?.clone());
            Some(((topic.to_string(), key.1), (it.start_offset, ranges)))
        });
        Self {
            read_committed: Some(groups.share_rules(id).read_committed),
            dead_letters: groups.dead_letter_rules(id).map(|it| DeadLetters {
                topic: it.topic,
                pending: group.started().map(|it| it.1.dead_letters()).sum(),
            }),
            partitions: named.collect(),
        }
    }

    pub(super) fn external(group: &ExternalGroup) -> Self {
        let all = group.start_offsets.iter();
        let all = all.map(|(key, (start, lag))| (key.clone(), (*start, Unfinished::Count(*lag))));
        Self {
            read_committed: group.read_committed,
            dead_letters: None,
            partitions: all.collect(),
        }
    }

    pub(super) fn table(&self) -> OffsetTable {
        let mut table = TableParts::default();
        for ((topic, n), (start, _)) in &self.partitions {
            let offset = CommittedOffset {
                offset: *start,
                leader_epoch: None,
                metadata: "".into(),
                commit_ms: None,
                expire_ms: None,
                seq: None,
            };
            let partitions = table.committed.entry(topic.as_str().into()).or_default();
            partitions.insert(*n, offset);
        }
        table.into()
    }

    /// The lag to the high watermark and, with `read_committed`, to the last stable offset.
    pub(super) fn lags(&self, topic: &str, log: &LedPartition) -> [Option<i64>; 2] {
        let (end, stable) = (log.high_watermark, log.last_stable_offset);
        let [to_end, to_stable] = match self.partitions.get(&(topic.to_owned(), log.partition)) {
            Some((_, Unfinished::Ranges(it))) => {
                [end, stable].map(|to| it.lag(log.log_start_offset, to))
            }
            // With `read_committed`, no record past the last stable offset is finished.
            Some((start, Unfinished::Count(Some(count)))) => {
                let held_back = lag(stable.max(*start), end);
                [*count, lag(held_back, *count).min(lag(*start, stable))]
            }
            _ => return [None; 2],
        };
        [
            Some(to_end),
            (self.read_committed == Some(true)).then_some(to_stable),
        ]
    }
}
