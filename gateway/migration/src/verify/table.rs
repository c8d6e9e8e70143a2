//! A map keyed by 128-bit hash, with which `fencepost verify` compares partitions of any size in
//! bounded memory. When it is full, it narrows its range of hashes, and the caller reads its input
//! again for the rest.

use std::collections::BTreeMap;

#[derive(Debug)]
pub(crate) struct Table<V> {
    entries: BTreeMap<u128, V>,
    /// The current range of hashes, both ends inclusive.
    low: u128,
    high: u128,
    entries_max: usize,
}

impl<V: Default> Table<V> {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            entries: BTreeMap::new(),
            low: 0,
            high: u128::MAX,
            // The nodes of a B-tree are at least half full.
            entries_max: (bytes / (2 * size_of::<(u128, V)>())).max(2),
        }
    }

    /// `None` if the hash is outside the current range.
    pub(crate) fn entry(&mut self, hash: u128) -> Option<&mut V> {
        if self.entries.len() >= self.entries_max {
            // Drop the highest quarter. A later range covers those hashes.
            let cut = *self.entries.keys().nth(self.entries_max * 3 / 4)?;
            self.entries.split_off(&cut);
            self.high = cut - 1;
        }
        let is_in_range = (self.low..=self.high).contains(&hash);
        is_in_range.then(|| self.entries.entry(hash).or_default())
    }

    /// Removes and returns the values of the current range.
    pub(crate) fn take(&mut self) -> impl Iterator<Item = V> + use<V> {
        std::mem::take(&mut self.entries).into_values()
    }

    /// Moves on to the remaining hashes. Returns `false` if there are none.
    pub(crate) fn advance(&mut self) -> bool {
        let Some(low) = self.high.checked_add(1) else {
            return false;
        };
        (self.low, self.high) = (low, u128::MAX);
        true
    }
}

#[cfg(test)]
mod tests {
    use gateway_client::cursor::hash;

    use super::*;

    #[test]
    fn small_table_counts_each_key_in_exactly_one_pass() {
        let (mut table, mut counts, mut passes) = (Table::<u64>::new(4_096), Vec::new(), 1);
        loop {
            for number in 0..3_000_u32 {
                if let Some(count) = table.entry(hash([Some(&(number % 1_000).to_le_bytes()[..])]))
                {
                    *count += 1;
                }
                assert!(table.entries.len() <= 64);
            }
            counts.extend(table.take());
            if !table.advance() {
                break;
            }
            passes += 1;
        }
        assert_eq!(counts, [3; 1_000]);
        assert!(passes > 10);
    }
}
