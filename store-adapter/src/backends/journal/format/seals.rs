//! Computes the *seals*: the final lengths that recovery records for all earlier journal files, so
//! that anything a fenced writer appends later is ignored.
//!
//! A process that reopens a journal also seals the files that it wrote itself. Their lengths are
//! otherwise in the next file's header, and that file may be an abandoned one whose deletion a file
//! server may still execute.

use std::collections::BTreeMap;

use super::file_header::FileId;
use crate::backends::journal::catalogue::Catalogue;
use crate::backends::journal::recovery::file_scan::FileScan;
use crate::backends::journal::recovery::source_files::SourceFile;

/// The lengths by file name that replace `old_seals`. `active` is the new writer's file, `sources`
/// are the files found, `scans` the results of reading them, and `catalogue` the recovered logs.
///
/// While a log is corrupt, an operator may restore files. All known lengths are then kept, and a
/// file is not sealed merely at the length that could be read: that length may miss truncated data,
/// or include a failed group commit.
pub(crate) fn compute(
    old_seals: &BTreeMap<String, u64>,
    active: FileId,
    (sources, scans): (&[SourceFile], &[FileScan]),
    catalogue: &Catalogue,
) -> BTreeMap<String, u64> {
    if catalogue.values().all(|entry| entry.corruption.is_none()) {
        return scans
            .iter()
            .map(|scan| (scan.id.name(), scan.closed.len))
            .collect();
    }
    let mut seals = old_seals.clone();
    // An abandoned file may have had the same name.
    seals.remove(&active.name());
    for scan in scans {
        let index = sources.binary_search_by_key(&scan.id, |source| source.id);
        let Some(source) = index.ok().and_then(|index| sources.get(index)) else {
            continue;
        };
        // A footer proves the length. A writer's last file has no next header to record it.
        if scan.closed.has_footer || source.last_of_epoch {
            seals.entry(scan.id.name()).or_insert(scan.closed.len);
        }
        let previous_len = source.header.map(|header| header.previous_len);
        if let (Some(seq), Some(len @ 1..)) = (scan.id.seq.checked_sub(1), previous_len) {
            seals.entry(FileId { seq, ..scan.id }.name()).or_insert(len);
        }
    }
    seals
}
