//! Finds the keys of a compacted partition whose tombstones a copy has missed, because compaction
//! removed them from the original first. On the copy, such a key has a value again.

use gateway_client::cursor::{Cursor, Entry, hash};
use gateway_client::remote::{Bounds, ClusterClient};
use gateway_client::topics::PartitionId;
use gateway_commands::output::Failure;

use crate::verify::Table;

/// One side of the comparison.
pub(super) struct Log<'a> {
    pub(super) remote: &'a mut ClusterClient,
    pub(super) bounds: Bounds,
}

/// Counts the keys that have a value on the copy, but no record on the original. With
/// `has_same_offsets`, a record below that value's offset counts as none, as when the marker that
/// aborted the value was missed. A partition whose keys exceed `memory` is read repeatedly.
pub(super) async fn count(
    id: &PartitionId,
    original: Log<'_>,
    copy: Log<'_>,
    has_same_offsets: bool,
    memory: usize,
) -> Result<usize, Failure> {
    let mut table = Table::<Option<i64>>::new(memory);
    let mut stale = 0;
    // Retention also removes keys.
    let copied = copy.bounds.start.max(original.bounds.start)..copy.bounds.stable;
    while !copied.is_empty() {
        let mut cursor = Cursor::new(copy.remote, id, copied.clone(), true);
        while let Some(entry) = cursor.next_committed().await? {
            if let Some(offset) = slot(&mut table, &entry) {
                *offset = entry.value.is_some().then_some(entry.offset);
            }
        }
        let range = original.bounds.start..original.bounds.stable;
        let mut cursor = Cursor::new(original.remote, id, range, true);
        while let Some(entry) = cursor.next_committed().await? {
            if let Some(offset) = slot(&mut table, &entry) {
                offset.take_if(|it| !has_same_offsets || entry.offset >= *it);
            }
        }
        stale += table.take().flatten().count();
        if !table.advance() {
            break;
        }
    }
    Ok(stale)
}

fn slot<'a>(table: &'a mut Table<Option<i64>>, entry: &Entry) -> Option<&'a mut Option<i64>> {
    table.entry(hash([Some(entry.key.as_deref()?)]))
}
