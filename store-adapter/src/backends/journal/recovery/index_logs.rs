//! Decides which files hold each recovered log's batches.

use std::collections::BTreeMap;

use super::file_scan::{FileScan, gap_error};
use crate::backends::journal::catalogue::Catalogue;
use crate::backends::journal::files::JournalFiles;
use crate::backends::journal::format::compacted::Compacted;
use crate::backends::journal::format::extents::{LogIndex, Segment};
use crate::backends::journal::format::file_header::FileId;
use crate::backends::journal::read::segment_list::Segments;
use crate::ids::{LogId, ShardId};

/// Drops the files without live batches from each log's index, and marks logs with an offset gap as
/// corrupt. Returns the number of logs that reference each file.
pub(crate) fn index_logs(
    files: &JournalFiles,
    shard: ShardId,
    compacted: &Compacted,
    catalogue: &mut Catalogue,
    scans: &[FileScan],
    indexes: &mut BTreeMap<LogId, LogIndex>,
) -> BTreeMap<FileId, usize> {
    let end_lsns: BTreeMap<FileId, u64> =
        scans.iter().map(|scan| (scan.id, scan.end_lsn)).collect();
    indexes.retain(|log, index| {
        let found = if compacted.stale_topics.contains(&log.topic) {
            index.segments.clone()
        } else {
            Segments::default()
        };
        let Some(entry) = catalogue.get(log) else {
            for segment in found.iter() {
                files.update_stale(segment.file, |it| it.add_deleted(log.topic));
            }
            return false;
        };
        let moved_end = compacted.end_of(*log, entry.create_lsn);
        let is_live = |segment: &Segment| {
            // Batches from before the log's creation belong to a deleted log with the same ID.
            let after_create = end_lsns
                .get(&segment.file)
                .is_some_and(|end| *end > entry.create_lsn);
            after_create
                && segment.last >= entry.bounds.start
                && (segment.last >= moved_end || segment.file.is_compacted())
        };
        index.segments.edit(|all| all.retain(is_live));
        // A crash after a merge of files can leave the originals, with the same batches.
        index.drop_merged();
        for segment in found.iter().filter(|it| !index.has(it.file)) {
            files.update_stale(segment.file, |it| it.topics.extend([log.topic]));
        }
        true
    });
    let mut refs: BTreeMap<FileId, usize> = BTreeMap::new();
    for (log, entry) in catalogue.iter_mut() {
        let index = indexes.entry(*log).or_default();
        for segment in index.segments.iter() {
            *refs.entry(segment.file).or_default() += 1;
        }
        let bounds = entry.bounds;
        if let Some(offset) = index.first_gap(bounds.start, bounds.end) {
            // A gap alone is not persisted, so restoring the missing file repairs the log.
            entry.gap_only = entry.corruption.is_none();
            entry
                .corruption
                .get_or_insert_with(|| gap_error(shard, scans, index, offset));
        }
    }
    refs
}
