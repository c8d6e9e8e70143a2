//! Counts fetched bytes by whether they stay in the broker's rack.

use admin_api::views::FetchedBytes;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};

use super::Label;

#[derive(Debug)]
pub(crate) struct RackMetrics {
    family: Family<[Label; 1], Counter>,
    same: Counter,
    other: Counter,
    unknown: Counter,
}

impl Default for RackMetrics {
    fn default() -> Self {
        let family = Family::<[Label; 1], Counter>::default();
        let counter = |rack| family.get_or_create_owned(&[("client_rack", rack)]);
        Self {
            same: counter("same"),
            other: counter("other"),
            unknown: counter("unknown"),
            family,
        }
    }
}

impl RackMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Record bytes in Fetch responses, by the client's rack";
        registry.register_with_unit("fetched", help, Unit::Bytes, self.family.clone());
    }

    /// `is_local` is `None` if the client or the broker has no rack.
    pub(crate) fn count(&self, is_local: Option<bool>, bytes: usize) {
        let counter = match is_local {
            Some(true) => &self.same,
            Some(false) => &self.other,
            None => &self.unknown,
        };
        counter.inc_by(bytes as u64);
    }

    pub(crate) fn totals(&self) -> FetchedBytes {
        FetchedBytes {
            same_rack: self.same.get(),
            other_rack: self.other.get(),
            unknown_rack: self.unknown.get(),
        }
    }
}
