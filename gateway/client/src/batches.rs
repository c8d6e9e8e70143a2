//! Decodes the record batches of a Fetch response and finds their transaction outcomes. No I/O.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use gateway_schemas::{Field, id_headers};
use kafka_protocol::messages::fetch_response::PartitionData;
use store_adapter::batch::{Batch, BatchHeader, HEADER_LEN};
use store_adapter::compression::{DECOMPRESSED_MAX, decompress};
use store_adapter::control::EndTxnMarker;
use store_adapter::records::{Record, Records};

/// The outcome of a record's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnStatus {
    /// The record is not transactional.
    None,
    /// It was committed.
    Committed,
    /// It was aborted.
    Aborted,
    /// Not yet visible to `read_committed` consumers.
    Pending,
}

impl TxnStatus {
    /// The name used in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Pending => "pending",
        }
    }
}

/// A record as it is printed.
#[derive(Debug, Clone, Copy)]
pub struct FetchedRecord<'a> {
    /// Its offset.
    pub offset: i64,
    /// The record.
    pub record: Record<'a>,
    /// Whether the timestamp type is `LogAppendTime`.
    pub is_append_time: bool,
    /// The producer ID, or -1.
    pub producer_id: i64,
    /// Epoch of the producer, or -1.
    pub producer_epoch: i16,
    /// Its sequence number, or -1.
    pub sequence: i32,
    /// The outcome of its transaction.
    pub txn_status: TxnStatus,
    /// For a marker, whether it commits.
    pub marker: Option<bool>,
}

impl<'a> FetchedRecord<'a> {
    /// The key and the value. A marker has none.
    pub fn fields(&self) -> [Option<Field<'a>>; 2] {
        let Record { key, value, .. } = self.record;
        let fields = Field::pair(key, value, id_headers(self.record.headers()));
        fields.map(|it| it.filter(|_| self.marker.is_none()))
    }
}

/// Selects the records to show.
#[derive(Debug, Clone)]
pub struct ReadOptions {
    /// The first offset to show.
    pub position: i64,
    /// The end offset, exclusive.
    pub end_offset: i64,
    /// The last stable offset.
    pub last_stable_offset: i64,
    /// Aborted transactions: producer id and first offset, in order of offsets.
    pub aborted: Vec<(i64, i64)>,
    /// Whether markers and records of aborted transactions are shown too.
    pub shows_all: bool,
}

/// Passes each selected record to `show` until it breaks. Returns the offset to resume from.
///
/// # Errors
/// If a batch cannot be decoded. The message includes its offset.
pub fn read(
    mut rest: Bytes,
    options: &ReadOptions,
    mut show: impl FnMut(&FetchedRecord<'_>) -> ControlFlow<()>,
) -> Result<i64, String> {
    let mut position = options.position;
    let mut tracker = TxnTracker::new(&options.aborted, options.last_stable_offset);
    while position < options.end_offset {
        let Some(batch) = split(&mut rest)? else {
            break;
        };
        let header = batch.header();
        let (offset, last) = (header.base_offset, header.last_offset());
        let (txn_status, marker) = tracker.next_status(header, batch.bytes());
        if last < position {
            continue;
        }
        let hidden = header.is_control() || txn_status == TxnStatus::Aborted;
        if options.shows_all || !hidden {
            let flow = visit_records(&batch, options, position, txn_status, marker, &mut show);
            let flow = flow.map_err(|error| format!("offset {offset}: {error}"))?;
            if let ControlFlow::Break(next) = flow {
                return Ok(next);
            }
        }
        position = last.saturating_add(1);
    }
    Ok(position)
}

/// Splits the next batch off the records of a response, whose last batch may be truncated.
///
/// # Errors
/// If the batch is invalid. The message includes its offset.
pub fn split(rest: &mut Bytes) -> Result<Option<Batch>, String> {
    split_unchecked(rest)?.map(check_crc).transpose()
}

pub(crate) fn check_crc((header, bytes): (BatchHeader, Bytes)) -> Result<Batch, String> {
    Batch::parse(bytes).map_err(|error| format!("offset {}: {error}", header.base_offset))
}

/// As [`split`], without checking the CRC.
pub(crate) fn split_unchecked(rest: &mut Bytes) -> Result<Option<(BatchHeader, Bytes)>, String> {
    // Every message format has the offset in bytes 0 to 7, and the magic byte at 16.
    let (Some(offset), Some(magic)) = (rest.first_chunk(), rest.get(16)) else {
        return Ok(None);
    };
    let offset = i64::from_be_bytes(*offset);
    if *magic != 2 {
        return Err(format!(
            "offset {offset}: message format v{magic} is not supported"
        ));
    }
    let Ok(header) = BatchHeader::read(rest) else {
        return Ok(None);
    };
    let len = header.total_len().filter(|len| *len >= HEADER_LEN);
    let len = len.ok_or_else(|| format!("offset {offset}: invalid batch length"))?;
    Ok((len <= rest.len()).then(|| (header, rest.split_to(len))))
}

/// Whether the batches lack an offset from `position` on, as after compaction.
pub fn has_gap(mut rest: Bytes, mut position: i64) -> bool {
    while let Ok(Some((header, _))) = split_unchecked(&mut rest) {
        let is_sparse = header.records_count <= header.last_offset_delta;
        if header.last_offset() >= position && (is_sparse || header.base_offset > position) {
            return true;
        }
        position = position.max(header.last_offset().saturating_add(1));
    }
    false
}

/// Producer id and first offset of the aborted transactions of a response, in order of offsets.
pub fn aborted_transactions(data: &PartitionData) -> Vec<(i64, i64)> {
    let aborted = data.aborted_transactions.iter().flatten();
    let mut aborted: Vec<_> = aborted
        .map(|txn| (txn.producer_id.0, txn.first_offset))
        .collect();
    aborted.sort_by_key(|(_, first)| *first);
    aborted
}

/// Determines the transaction outcome of each batch of one response, in offset order.
pub struct TxnTracker<'a> {
    /// Producer ID and first offset of the aborted transactions that have not been reached yet.
    aborted: &'a [(i64, i64)],
    /// Producers with an aborted transaction that has begun and whose marker is still to come.
    aborted_producers: BTreeSet<i64>,
    last_stable_offset: i64,
}

impl<'a> TxnTracker<'a> {
    pub fn new(aborted: &'a [(i64, i64)], last_stable_offset: i64) -> Self {
        let aborted_producers = BTreeSet::new();
        Self {
            aborted,
            aborted_producers,
            last_stable_offset,
        }
    }

    /// The transaction outcome of the next batch and, if it is a marker, whether it commits.
    pub fn next_status(&mut self, header: &BatchHeader, batch: &[u8]) -> (TxnStatus, Option<bool>) {
        let (producer, last) = (header.producer_id.0, header.last_offset());
        let (begun, later) = self
            .aborted
            .split_at(self.aborted.partition_point(|it| it.1 <= last));
        self.aborted_producers
            .extend(begun.iter().map(|(producer, _)| producer));
        self.aborted = later;
        let marker = EndTxnMarker::read(batch).map(|marker| marker.commit);
        let txn_status = if !header.is_transactional() {
            TxnStatus::None
        } else if marker == Some(false) || self.aborted_producers.contains(&producer) {
            TxnStatus::Aborted
        } else if last < self.last_stable_offset {
            TxnStatus::Committed
        } else {
            TxnStatus::Pending
        };
        if marker == Some(false) {
            self.aborted_producers.remove(&producer);
        }
        (txn_status, marker)
    }
}

/// Shows the records of a batch; breaks with the offset to resume from.
fn visit_records(
    batch: &Batch,
    options: &ReadOptions,
    position: i64,
    txn_status: TxnStatus,
    marker: Option<bool>,
    show: &mut impl FnMut(&FetchedRecord<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<i64>, String> {
    let header = batch.header();
    let compressed = batch.bytes().slice(HEADER_LEN..);
    let decompressed =
        decompress(header, &compressed, DECOMPRESSED_MAX).map_err(|error| error.to_string())?;
    let records =
        Records::decompressed(header, &decompressed).map_err(|error| error.to_string())?;
    for record in records {
        let record = record.map_err(|error| error.to_string())?;
        let offset = header
            .base_offset
            .saturating_add(i64::from(record.offset_delta));
        if offset < position {
            continue;
        }
        if offset >= options.end_offset {
            return Ok(ControlFlow::Break(options.end_offset));
        }
        let sequence = match header.base_sequence.0 {
            none if none < 0 => none,
            _ => header.base_sequence.plus(record.offset_delta).0,
        };
        let fetched = FetchedRecord {
            offset,
            record,
            is_append_time: header.is_log_append_time(),
            producer_id: header.producer_id.0,
            producer_epoch: header.producer_epoch.0,
            sequence,
            txn_status,
            marker,
        };
        if show(&fetched).is_break() {
            return Ok(ControlFlow::Break(offset.saturating_add(1)));
        }
    }
    Ok(ControlFlow::Continue(()))
}

#[cfg(test)]
mod tests;
