//! The lengths with which an opening seals the files before its own.
//!
//! That includes files of its own epoch, when a process opens a shard again. The header that gives
//! the length of one may be in an abandoned file, whose removal a file server may yet execute.

use std::collections::BTreeMap;

use super::file::FileId;
use super::read::Read;
use super::sources::Source;
use super::table::Table;

/// The seals that follow those of `before`, when the writer of `own` has read `sources` and found
/// `table`.
///
/// While a log is damaged, files may be put back. Then all that is known of their lengths is kept,
/// and none is sealed with a length that is only what could be read of it: that may lack what was
/// cut off, or have a round that failed.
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
