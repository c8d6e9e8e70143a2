//! Which brokers may receive or keep areas (slots and shards), given their access to the store.

use store_adapter::ids::BrokerId;

use super::balance;
use super::membership::Member;

#[derive(Debug)]
pub(super) struct Candidates {
    /// The brokers that receive areas.
    receivers: Vec<BrokerId>,
    /// The brokers whose areas stay where they are: they have trouble with the store, but no other
    /// broker has proved that it would do better.
    keepers: Vec<BrokerId>,
}

impl Candidates {
    pub(super) fn new(mut alive: Vec<BrokerId>, members: &[Member]) -> Self {
        let report = |id: &BrokerId| Some(&members.iter().find(|it| it.id == *id)?.store);
        let is_failing = |id: &BrokerId| report(id).is_some_and(|it| it.error.is_some());
        let is_impaired = |id: &BrokerId| report(id).is_some_and(|it| !it.takes_work());
        let reports = alive.iter().filter_map(report);
        let covered: Vec<_> = reports.flat_map(|it| &it.covers).collect();
        alive.retain(|id| !(is_failing(id) && covered.contains(&&id.0)));
        let keepers = alive.iter().copied().filter(is_impaired).collect();
        // A dead broker's areas need an owner even if every broker is impaired.
        let rank = |id: &BrokerId| (is_failing(id), is_impaired(id));
        let best = alive.iter().map(rank).min();
        alive.retain(|id| Some(rank(id)) == best);
        Self {
            receivers: alive,
            keepers,
        }
    }

    /// Applies [`balance::assign_owners`] to the areas that may move.
    pub(super) fn assign(&self, owners: &mut [Option<BrokerId>], weights: &[usize], moves: usize) {
        let is_free = |area: &usize| owners[*area].is_none_or(|id| !self.keepers.contains(&id));
        let free: Vec<usize> = (0..owners.len()).filter(is_free).collect();
        let mut placed: Vec<_> = free.iter().map(|area| owners[*area]).collect();
        let weights: Vec<_> = free
            .iter()
            .filter_map(|area| weights.get(*area).copied())
            .collect();
        balance::assign_owners(&mut placed, &weights, &self.receivers, moves);
        for (area, owner) in free.into_iter().zip(placed) {
            owners[area] = owner;
        }
    }
}
