//! The racks of an assignment's brokers. They take effect only if every live broker has one, so
//! that a rolling restart that sets them changes the metadata once.

use std::collections::BTreeMap;
use std::sync::Arc;

use store_adapter::ids::BrokerId;

use crate::volume::format::{BrokerEntry, Health};

/// Internal: the racks that are in effect.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Racks {
    by_broker: BTreeMap<BrokerId, Arc<str>>,
    has_locality: bool,
    warning: Option<String>,
}

impl Racks {
    pub(in crate::service) fn new(brokers: &[BrokerEntry]) -> Self {
        let live = brokers.iter().filter(|it| it.health != Health::Dead);
        let live: Vec<_> = live.map(|it| (it.id.0, it.rack())).collect();
        let without_rack = live.iter().filter(|it| it.1.name.is_none());
        let without_rack: Vec<_> = without_rack.map(|it| it.0).collect();
        let without_locality = live.iter().filter(|it| !it.1.locality);
        let without_locality: Vec<_> = without_locality.map(|it| it.0).collect();
        let wants_locality = without_locality.len() < live.len();
        if !without_rack.is_empty() {
            let is_wanted = wants_locality || without_rack.len() < live.len();
            let warning = format!(
                "Racks are ignored, because brokers {without_rack:?} lack `broker.rack`, or are of \
                 an earlier release."
            );
            return Self {
                warning: is_wanted.then_some(warning),
                ..Self::default()
            };
        }
        let named = brokers.iter();
        let named = named.filter_map(|it| Some((it.id, it.rack().name?.into())));
        Self {
            by_broker: named.collect(),
            has_locality: wants_locality && without_locality.is_empty(),
            warning: (wants_locality && !without_locality.is_empty()).then(|| {
                format!(
                    "Rack locality is off, because `rack.locality.enable` is not set on brokers \
                     {without_locality:?}."
                )
            }),
        }
    }

    /// The rack that is advertised to clients.
    pub fn of(&self, broker: BrokerId) -> Option<&Arc<str>> {
        self.by_broker.get(&broker)
    }

    /// The same, if placement, replica lists and the assignor follow it.
    pub fn locality_of(&self, broker: BrokerId) -> Option<&Arc<str>> {
        self.of(broker).filter(|_| self.has_locality)
    }

    /// Why a setting of some brokers has no effect.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }
}
