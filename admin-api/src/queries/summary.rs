//! Counts this broker's transactions by state, and their recent commits and aborts, for the summary
//! route and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator::machine::txn::{TxnEntry, TxnState, is_timed_out};

use crate::app::App;
use crate::model::{
    Outcomes, SlotGapView, Source, Summary, Transaction, is_active, reported_state,
};
use crate::views::ExternalViews;

const INTERVAL_MS: i64 = 5_000;

const INTERVALS: i64 = 60;

/// Statistics from one scan of the transactional IDs that this broker coordinates.
#[derive(Default)]
pub(crate) struct TxnStats {
    counts: [usize; TxnState::ALL.len()],
    overdue: usize,
    pub(crate) oldest: Option<(Arc<str>, TxnEntry)>,
    /// The earliest last change of a decided transaction that is not complete.
    pub(crate) prepared_since_ms: Option<i64>,
    /// For each other broker: how many transactions wait for it to confirm their markers
    /// (`TxnEntry::owed`), and since when the oldest has waited.
    pub(crate) marker_queues: BTreeMap<i32, (usize, i64)>,
    /// The slots (partitions of coordinator state) that this broker could not read.
    pub(crate) missing_slots: Vec<SlotGapView>,
}

impl TxnStats {
    pub(crate) fn collect(app: &App) -> Self {
        let (mut stats, now_ms) = (Self::default(), app.gateway.as_of_ms());
        let gaps = app
            .gateway
            .visit(&mut |id, entry| stats.add(id, entry, now_ms));
        stats.missing_slots = gaps.into_iter().map(Into::into).collect();
        stats
    }

    fn add(&mut self, id: &Arc<str>, entry: &TxnEntry, now_ms: i64) {
        // A transaction is reported as Prepare* while other brokers have its markers pending.
        let (state, updated_ms) = (reported_state(entry), entry.last_update_ms);
        for (count, other) in self.counts.iter_mut().zip(TxnState::ALL) {
            *count += usize::from(other == state);
        }
        if !is_active(state) {
            return;
        }
        self.overdue += usize::from(is_timed_out(entry, now_ms));
        if (self.oldest.as_ref()).is_none_or(|(_, oldest)| entry.start_ms < oldest.start_ms) {
            self.oldest = Some((id.clone(), entry.clone()));
        }
        if state.prepared().is_some() && updated_ms >= 0 {
            self.prepared_since_ms =
                Some(updated_ms.min(self.prepared_since_ms.unwrap_or(updated_ms)));
        }
        for broker in entry.owed.iter().flat_map(|pending| pending.entries.keys()) {
            let (count, since) = self
                .marker_queues
                .entry(broker.0)
                .or_insert((0, updated_ms));
            (*count, *since) = (*count + 1, updated_ms.min(*since));
        }
    }

    pub(crate) fn by_state(&self) -> impl Iterator<Item = (&'static str, usize)> {
        TxnState::ALL
            .map(TxnState::name)
            .into_iter()
            .zip(self.counts)
    }
}

/// This broker's summary, with intervals up to the one that contains `now_ms`.
pub(crate) fn local(app: &App, now_ms: i64) -> Summary {
    let (stats, source) = (TxnStats::collect(app), Source::owner(&*app.gateway));
    let first = now_ms / INTERVAL_MS - INTERVALS + 1;
    let outcomes = (first..first + INTERVALS).map(|interval| Outcomes {
        at_ms: interval * INTERVAL_MS,
        commits: 0,
        aborts: 0,
    });
    let mut outcomes: Vec<_> = outcomes.collect();
    for (second, [commits, aborts]) in app.gateway.data().outcomes() {
        let index = usize::try_from(second * 1000 / INTERVAL_MS - first).ok();
        if let Some(interval) = index.and_then(|index| outcomes.get_mut(index)) {
            interval.commits += commits;
            interval.aborts += aborts;
        }
    }
    let since_ms = app.gateway.external().map(ExternalViews::history_since_ms);
    if let Some(since_ms) = &since_ms {
        outcomes.retain(|it| since_ms.as_ref().is_ok_and(|since| it.at_ms >= *since));
    }
    let oldest = stats.oldest.as_ref();
    Summary {
        total: stats.counts.iter().sum(),
        by_state: stats
            .by_state()
            .map(|(state, n)| (state.to_owned(), n))
            .collect(),
        overdue: stats.overdue,
        oldest: oldest.map(|(id, entry)| Transaction::of(&*app.gateway, &source, id, entry)),
        interval_ms: INTERVAL_MS,
        outcomes,
        polled_because: since_ms.and_then(Result::err),
        missing_slots: stats.missing_slots,
        source,
    }
}
