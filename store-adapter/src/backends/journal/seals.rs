//! The lengths with which an opening seals the files of earlier owners.

use std::collections::BTreeMap;

use super::file::FileId;
use super::read::Read;
use super::sources::Source;
use super::table::Table;
use crate::ids::OwnerEpoch;

/// The seals that follow those of `before`, when `own` has read `sources` and found `table`.
///
/// While a log is damaged, files may be put back. Then all that is known of their lengths is kept,
/// and none is sealed with a length that is only what could be read of it: that may lack what was
/// cut off, or have a round that failed.
pub(super) fn next(
    before: &BTreeMap<String, u64>,
    own: OwnerEpoch,
    (sources, reads): (&[Source], &[Read]),
    table: &Table,
) -> BTreeMap<String, u64> {
    let lower = reads.iter().filter(|read| read.id.epoch < own);
    if table.values().all(|entry| entry.damaged.is_none()) {
        return lower
            .map(|read| (read.id.name(), read.closed.len))
            .collect();
    }
    let mut seals = before.clone();
    for read in lower {
        let at = sources.binary_search_by_key(&read.id, |source| source.id);
        let Some(source) = at.ok().and_then(|at| sources.get(at)) else {
            continue;
        };
        if read.closed.footer || source.last_of_epoch {
            seals.entry(read.id.name()).or_insert(read.closed.len);
        }
        let told = source.header.map(|header| header.previous_len);
        if let (Some(seq), Some(len @ 1..)) = (read.id.seq.checked_sub(1), told) {
            seals.entry(FileId { seq, ..read.id }.name()).or_insert(len);
        }
    }
    seals
}
