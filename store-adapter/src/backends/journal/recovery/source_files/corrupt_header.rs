//! Recovers a journal file whose header is corrupt.

use super::{SourceFile, scan_source};
use crate::backends::embedded::errors::volume_error;
use crate::backends::journal::files::{ClosedFile, read_footer};
use crate::backends::journal::format::file_header::{FILE_HEADER_LEN, FileHeader};
use crate::backends::journal::format::payload::CatalogueEntry;
use crate::backends::journal::recovery::file_scan::FileScan;
use crate::store::StoreError;

/// Reconstructs the corrupt header of an epoch's last file, if no information is lost. The file
/// must start with a checkpoint of the logs' metadata, whose frames are valid only in this file and
/// show that it is not a rewrite. The previous file's end must be known without this header. The
/// first LSN only has to follow those of earlier files and logs.
pub(super) async fn rebuild_header(
    earlier: &[SourceFile],
    source: &SourceFile,
) -> Result<Option<FileHeader>, StoreError> {
    let open_ended = source.last_of_epoch && source.seal.or(source.data_len).is_none();
    if source.header.is_some() || !open_ended || source.size <= FILE_HEADER_LEN as u64 {
        return Ok(None);
    }
    if let Some(previous) = earlier.last()
        && previous.id.epoch == source.id.epoch
        && !previous.end_is_known().await?
    {
        return Ok(None);
    }
    let file = source.open().await?;
    let Some(commit) = source.checkpoint(&*file).await? else {
        return Ok(None);
    };
    let lsns = commit.frames.iter().flat_map(|frame| {
        let mut payload = &frame.payload[..];
        std::iter::from_fn(move || CatalogueEntry::decode(&mut payload))
            .map(|entry| entry.create_lsn)
    });
    let ends = earlier.iter().filter_map(|source| {
        let header = source.header?;
        Some(header.end_lsn(source.size))
    });
    Ok(Some(FileHeader {
        id: source.id,
        first_lsn: lsns.chain(ends).max().unwrap_or(0),
        previous_len: 0,
        original_len: None,
        unsynced: false,
    }))
}

/// Indexes a closed file whose header is corrupt. A frame's checksum depends on its file's name and
/// its position, so no frame is misattributed. The neighboring files supply the length and LSN. Any
/// batch that is not found appears as a gap in its log.
pub(super) async fn read_without_header(
    source: &SourceFile,
    scan: &mut FileScan,
) -> Result<(), StoreError> {
    let Some(end_lsn) = source.next_lsn else {
        return Ok(());
    };
    let file = source.open().await?;
    // If the file was rewritten, its recorded lengths are out of date.
    let rewritten = source.id.is_compacted() || source.begins_with_batches(&*file).await?;
    let end = source
        .seal
        .filter(|seal| !rewritten && *seal <= source.size);
    let end = end.unwrap_or(source.size);
    let footer = read_footer(&*file, source.id, end).await;
    let footer = footer.map_err(|error| volume_error(&error))?;
    let fits = |position| source.data_len.is_none_or(|len| position <= len);
    let valid = |position| rewritten || source.seal.is_some() || fits(position);
    if let Some(footer) = footer.filter(|footer| valid(footer.position)) {
        scan.data_end = footer.position;
        scan.closed = ClosedFile {
            len: end,
            has_footer: true,
        };
        scan.index = footer.index;
    } else if source.exact_len().is_some_and(|len| len <= source.size) {
        scan_source(source, &*file, scan, None, None).await?;
    } else {
        return Ok(());
    }
    scan.end_lsn = end_lsn;
    Ok(())
}
