//! Computes the *seals*: the final lengths that recovery records for all earlier journal files.
//!
//! When a process reopens a shard, this includes files of its own epoch. The header that records
//! such a file's length may be in an abandoned file, whose deletion a file server may still
//! execute.

use std::collections::BTreeMap;

use super::file::FileId;
use super::read::Read;
use super::sources::Source;
use super::table::Table;

/// The seals that replace `before`. `own` is the new writer's file, and `table` is the catalog
/// recovered from `sources`.
///
/// While a log is corrupt, an operator may restore files. All known lengths are then kept, and a
/// file is not sealed merely at the length that could be read: that length may miss truncated data,
/// or include a failed group commit.
pub(super) fn next(
    before: &BTreeMap<String, u64>,
    own: FileId,
    (sources, reads): (&[Source], &[Read]),
    table: &Table,
) -> BTreeMap<String, u64> {
    if table.values().all(|entry| entry.damaged.is_none()) {
        return reads
            .iter()
            .map(|read| (read.id.name(), read.closed.len))
            .collect();
    }
    let mut seals = before.clone();
    // An abandoned file may have had the same name.
    seals.remove(&own.name());
    for read in reads {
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
