//! Which brokers may receive or keep areas (slots and shards), given their access to the store.

use std::collections::BTreeMap;

use store_adapter::ids::BrokerId;

use super::balance;
use super::membership::Member;
use super::racks::Layout;
use crate::service::metadata::racks::Racks;
use crate::volume::format::{BrokerEntry, Health, SlotEntry};

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The brokers that receive areas.
    pub(super) receivers: Vec<BrokerId>,
    /// The brokers whose areas stay where they are: they have trouble with the store, but no other
    /// broker has proved that it would do better.
    pub(super) keepers: Vec<BrokerId>,
    pub(super) layout: Layout,
}

impl Candidates {
    pub(super) fn new(brokers: &[BrokerEntry], shards: &[SlotEntry], members: &[Member]) -> Self {
        let alive = brokers.iter().filter(|entry| entry.health == Health::Alive);
        let mut alive: Vec<_> = alive.map(|entry| entry.id).collect();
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
        let racks = Racks::new(brokers);
        let racks =
            (brokers.iter()).filter_map(|it| Some((it.id, racks.locality_of(it.id)?.clone())));
        let racks: BTreeMap<_, _> = racks.collect();
        let homes = shards.iter().enumerate();
        // A rack whose brokers have all been forgotten is no home.
        let known = |name: String| racks.values().find(|it| ***it == name).cloned();
        let homes = homes
            .filter_map(|(n, it)| Some((n, known(it.home_rack()?)?)))
            .collect();
        Self {
            receivers: alive,
            keepers,
            layout: Layout { racks, homes },
        }
    }

    /// Whether an area of this owner may move.
    pub(super) fn is_free(&self, owner: Option<BrokerId>) -> bool {
        owner.is_none_or(|id| !self.keepers.contains(&id))
    }

    /// Applies [`balance::assign_owners`] to those of `areas` that may move.
    pub(super) fn assign(
        &self,
        owners: &mut [Option<BrokerId>],
        areas: impl Iterator<Item = usize>,
        moves: usize,
    ) {
        let free: Vec<usize> = areas.filter(|it| self.is_free(owners[*it])).collect();
        balance::assign_owners(owners, &free, &self.receivers, moves);
    }
}
