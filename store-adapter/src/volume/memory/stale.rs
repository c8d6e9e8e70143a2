//! The simulated client caches of a network mount: listings, failed lookups and open names. They
//! let tests check that brokers tolerate the stale results of NFS.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::runtime::Clock;
use crate::volume::{DirEntry, VolumePath};

/// Maximum number of cached listings, and of cached failed lookups.
const CACHED_MAX: usize = 1024;

/// The caches of one mount. Each `Duration` in a map is the entry's expiry time.
#[derive(Debug)]
pub(super) struct ClientCaches {
    clock: Arc<dyn Clock>,
    age_max: Duration,
    rng: fastrand::Rng,
    listings: BTreeMap<VolumePath, (Duration, Vec<DirEntry>)>,
    failed_lookups: BTreeMap<VolumePath, Duration>,
    open_names: Vec<Weak<VolumePath>>,
}

impl ClientCaches {
    pub(super) fn new(clock: Arc<dyn Clock>, age_max: Duration, seed: u64) -> Self {
        Self {
            clock,
            age_max,
            rng: fastrand::Rng::with_seed(seed),
            listings: BTreeMap::new(),
            failed_lookups: BTreeMap::new(),
            open_names: Vec::new(),
        }
    }

    /// The name is open until the result is dropped.
    pub(super) fn open(&mut self, path: &VolumePath) -> Arc<VolumePath> {
        let name = Arc::new(path.clone());
        self.open_names.retain(|name| name.strong_count() > 0);
        self.open_names.push(Arc::downgrade(&name));
        name
    }

    pub(super) fn is_open(&self, path: &VolumePath) -> bool {
        let mut open = self.open_names.iter().filter_map(Weak::upgrade);
        open.any(|name| *name == *path)
    }

    /// A random expiry time for a new cache entry.
    fn random_expiry(&mut self) -> Duration {
        let age_max = u64::try_from(self.age_max.as_millis()).unwrap_or(u64::MAX);
        self.clock.monotonic() + Duration::from_millis(self.rng.u64(0..=age_max))
    }

    /// Whether a failed lookup of `path` is still cached.
    pub(super) fn is_missing(&self, path: &VolumePath) -> bool {
        let expiry = self.failed_lookups.get(path);
        expiry.is_some_and(|expiry| self.clock.monotonic() < *expiry)
    }

    /// Caches a failed lookup of `path`.
    pub(super) fn cache_missing(&mut self, path: &VolumePath) {
        if self.failed_lookups.len() >= CACHED_MAX {
            self.failed_lookups.clear();
        }
        let expiry = self.random_expiry();
        self.failed_lookups.insert(path.clone(), expiry);
    }

    /// The cached listing of `dir`, unless it has expired.
    pub(super) fn listing(&self, dir: &VolumePath) -> Option<Vec<DirEntry>> {
        let (expiry, names) = self.listings.get(dir)?;
        (self.clock.monotonic() < *expiry).then(|| names.clone())
    }

    /// Caches a listing of `dir`.
    pub(super) fn cache_listing(&mut self, dir: &VolumePath, names: &[DirEntry]) {
        if self.listings.len() >= CACHED_MAX {
            self.listings.clear();
        }
        let expiry = self.random_expiry();
        self.listings.insert(dir.clone(), (expiry, names.to_vec()));
    }

    /// Invalidates the caches of `path`'s directory after this mount changed it.
    pub(super) fn invalidate(&mut self, path: &VolumePath) {
        let dir = path.parent();
        self.listings.remove(&dir);
        self.failed_lookups
            .retain(|missing, _| missing.parent() != dir);
    }
}
