//! A partition, which chooses and scans one of its replicas when it is first used.

use std::cmp::Reverse;
use std::sync::OnceLock;

use super::layout::Replica;
use super::log::Log;
use super::scan::{Rules, scan};

#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) replicas: Vec<Replica>,
    pub(super) rules: Rules,
    /// Whether no replica was in sync, so that it may lack acknowledged records.
    pub(super) is_stale: bool,
    log: OnceLock<Option<Box<Log>>>,
}

impl Partition {
    pub(super) fn new(mut replicas: Vec<Replica>, rules: Rules) -> Self {
        // A replica may have missed a deletion of records.
        let start = replicas.iter().filter_map(|it| it.start).max();
        for replica in &mut replicas {
            replica.start = start;
        }
        Self {
            replicas,
            rules,
            ..Self::default()
        }
    }

    pub(super) fn of(log: Log) -> Self {
        Self {
            log: Some(Box::new(log)).into(),
            ..Self::default()
        }
    }

    pub(super) fn is_missing(&self) -> bool {
        self.replicas.is_empty() && self.log().is_none()
    }

    /// That of its largest replica, without a scan.
    pub(super) fn bytes(&self) -> Option<u64> {
        let bytes = |it: &Replica| it.segments.iter().map(|it| it.file.len).sum();
        (self.replicas.iter().map(bytes).max()).or_else(|| Some(self.log()?.bytes()))
    }

    /// The highest that any replica has saved.
    pub(super) fn high_watermark(&self) -> Option<i64> {
        self.replicas
            .iter()
            .filter_map(|it| it.high_watermark)
            .max()
    }

    /// `None` if no directory has the partition. It blocks.
    pub(super) fn log(&self) -> Option<&Log> {
        self.log
            .get_or_init(|| self.choose().map(Box::new))
            .as_deref()
    }

    /// Takes the replica with the highest leader epoch, and then the longest. Among equals, it
    /// takes the one that has lost least.
    fn choose(&self) -> Option<Log> {
        let whole = |it: &Replica| scan(it, &it.segments, self.rules);
        if let [only] = &self.replicas[..] {
            return Some(whole(only));
        }
        let rank = |it: &Replica| {
            let last = it.segments.iter().rposition(|it| it.file.len > 0);
            let rules = Rules {
                allows_late_start: true,
                stop_at: None,
                ..self.rules
            };
            let mut tail = scan(it, &it.segments[last.unwrap_or(0)..], rules);
            if tail.spans.is_empty() {
                tail = scan(it, &it.segments, rules);
            }
            (
                (!tail.spans.is_empty()).then_some(tail.last_epoch),
                tail.end,
            )
        };
        let mut ranks: Vec<_> = self.replicas.iter().map(rank).collect();
        // Retention may have emptied the newest replica, which then shows no epoch.
        let longest_empty = ranks
            .iter()
            .filter(|it| it.0.is_none())
            .map(|it| it.1)
            .max();
        if ranks
            .iter()
            .all(|it| it.0.is_none() || Some(it.1) < longest_empty)
        {
            for rank in &mut ranks {
                rank.0 = None;
            }
        }
        let best = ranks.iter().max()?;
        let mut damaged = Vec::new();
        for (replica, _) in self.replicas.iter().zip(&ranks).filter(|it| it.1 == best) {
            let log = whole(replica);
            if log.damage.is_empty() {
                return Some(log);
            }
            damaged.push(log);
        }
        let lost = |log: &Log| -> i64 {
            log.damage
                .iter()
                .map(|it| it.offsets.end - it.offsets.start)
                .sum()
        };
        damaged.into_iter().max_by_key(|it| Reverse(lost(it)))
    }
}
