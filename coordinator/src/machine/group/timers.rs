//! A group's session and rebalance deadlines, kept as data because the state machines have no
//! clock. Each deadline has a key, and setting a key again replaces its deadline.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone)]
pub(crate) struct Timers<K> {
    by_key: BTreeMap<K, u64>,
    queue: BTreeSet<(u64, K)>,
}

impl<K: Ord + Clone> Timers<K> {
    pub(crate) fn new() -> Self {
        Self {
            by_key: BTreeMap::new(),
            queue: BTreeSet::new(),
        }
    }

    /// Sets `key` unless it is set already.
    pub(super) fn start(&mut self, key: K, now_ms: u64, after_ms: u32) {
        if !self.by_key.contains_key(&key) {
            self.set(key, now_ms, after_ms);
        }
    }

    /// Sets `key` to fire `after_ms` from `now_ms`. The minimum is 1 ms, so that a timer that is
    /// reset while firing cannot loop forever.
    pub(crate) fn set(&mut self, key: K, now_ms: u64, after_ms: u32) {
        let deadline = now_ms.saturating_add(u64::from(after_ms.max(1)));
        if let Some(old) = self.by_key.insert(key.clone(), deadline) {
            self.queue.remove(&(old, key.clone()));
        }
        self.queue.insert((deadline, key));
    }

    pub(super) fn cancel(&mut self, key: K) {
        if let Some(old) = self.by_key.remove(&key) {
            self.queue.remove(&(old, key));
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_key.clear();
        self.queue.clear();
    }

    /// The earliest deadline, in monotonic milliseconds.
    pub(crate) fn next(&self) -> Option<u64> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    /// Removes and returns the earliest expired key.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<K> {
        if self.next()? > now_ms {
            return None;
        }
        let (_, key) = self.queue.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }
}
