//! A bounded LRU cache, keyed by the version of a journal file.
//!
//! Evicted values are dropped after the lock is released. Closing the last handle of a replaced
//! file frees its blocks, which can take hundreds of milliseconds, and every append needs the lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::format::file_header::FileId;

/// A file and the number of times it was rewritten since it was registered.
pub(crate) type Version = (FileId, u32);

#[derive(Debug)]
pub(super) struct Cache<T> {
    max_weight: usize,
    state: Mutex<State<T>>,
}

#[derive(Debug)]
struct State<T> {
    clock: u64,
    items: BTreeMap<Version, Item<T>>,
}

#[derive(Debug)]
struct Item<T> {
    used: u64,
    weight: usize,
    value: Arc<T>,
}

impl<T> Cache<T> {
    pub(super) fn new(max_weight: usize) -> Self {
        let items = BTreeMap::new();
        let state = Mutex::new(State { clock: 0, items });
        Self { max_weight, state }
    }

    pub(super) fn get(&self, id: Version) -> Option<Arc<T>> {
        let State { clock, items } = &mut *self.state.lock();
        let item = items.get_mut(&id)?;
        *clock += 1;
        item.used = *clock;
        Some(Arc::clone(&item.value))
    }

    /// Caches `value` whatever its weight, and evicts others until the total is within the limit.
    pub(super) fn put(&self, id: Version, value: Arc<T>, weight: usize) {
        let mut state = self.state.lock();
        let State { clock, items } = &mut *state;
        let mut evicted = Vec::from_iter(items.remove(&id));
        while items.values().map(|item| item.weight).sum::<usize>() + weight > self.max_weight
            && let Some((&oldest, _)) = items.iter().min_by_key(|(_, item)| item.used)
        {
            evicted.extend(items.remove(&oldest));
        }
        *clock += 1;
        let used = *clock;
        items.insert(
            id,
            Item {
                used,
                weight,
                value,
            },
        );
        drop(state);
        drop(evicted);
    }

    /// Evicts every version of the matching files.
    pub(super) fn remove(&self, matches: impl Fn(FileId) -> bool) {
        let mut state = self.state.lock();
        let evicted: Vec<_> = state.items.extract_if(.., |id, _| matches(id.0)).collect();
        drop(state);
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;
    use crate::ids::ShardId;

    /// Reports its name when dropped, and whether the cache was locked.
    struct Handle<'a>(&'a Cache<Self>, char, Sender<(char, bool)>);

    impl Drop for Handle<'_> {
        fn drop(&mut self) {
            self.2.send((self.1, self.0.state.is_locked())).unwrap();
        }
    }

    #[test]
    fn least_recently_used_values_are_dropped_without_the_lock() {
        let cache = &*Box::leak(Box::new(Cache::new(2)));
        let (sender, dropped) = channel();
        let file = FileId::from_name(ShardId(0), "1.1-0.log").unwrap();
        let put = |version, name, weight| {
            let handle = Arc::new(Handle(cache, name, sender.clone()));
            cache.put((file, version), handle, weight);
        };
        put(0, 'a', 1);
        put(1, 'b', 1);
        assert!(cache.get((file, 0)).is_some());
        put(2, 'c', 1);
        put(2, 'd', 1);
        put(3, 'e', 9);
        assert!(cache.get((file, 3)).is_some());
        cache.remove(|id| id == file);
        let expected = ['b', 'c', 'a', 'd', 'e'].map(|name| (name, false));
        assert_eq!(dropped.try_iter().collect::<Vec<_>>(), expected);
    }
}
