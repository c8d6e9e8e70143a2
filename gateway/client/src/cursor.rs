//! Reads an offset range of one partition record by record, and marks those of aborted
//! transactions. Commands use it to count records and to compare the logs of two clusters.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use gateway_schemas::{Field, id_headers};
use store_adapter::batch::{Batch, BatchHeader, HEADER_LEN};
use store_adapter::compression::{DECOMPRESSED_MAX, decompress};
use store_adapter::records::Records;
use twox_hash::XxHash3_128;

use super::batch_builder::Header;
use super::batches::{self, TxnStatus, TxnTracker};
use super::error::{ClientError, check};
use super::list_offsets::Isolation;
use super::remote::ClusterClient;
use super::topics::PartitionId;

/// The advice for a broker that returns no records below the end of a log.
pub const SLOW_STORAGE_HINT: &str =
    "if tiered storage is slow, raise --timeout and the broker's remote.fetch.max.wait.ms";

/// A record. Its bytes are shared with its batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    /// A hash of the headers, in their order.
    pub headers_hash: u128,
    /// Empty, except [`Cursor::with_headers`].
    pub headers: Vec<Header>,
    /// The compression codec of its batch.
    pub codec: u8,
    pub is_aborted: bool,
    id_headers: [Option<Bytes>; 2],
}

impl Entry {
    /// The key and the value.
    pub fn fields(&self) -> [Option<Field<'_>>; 2] {
        let id_headers = self.id_headers.each_ref().map(Option::as_deref);
        Field::pair(self.key.as_deref(), self.value.as_deref(), id_headers)
    }
}

/// A hash of several fields that distinguishes null from empty.
pub fn hash<'a>(fields: impl IntoIterator<Item = Option<&'a [u8]>>) -> u128 {
    fields.into_iter().fold(0, |before: u128, field| {
        let both = [before, field.map_or(0, XxHash3_128::oneshot)].map(u128::to_le_bytes);
        XxHash3_128::oneshot(both.as_flattened())
    })
}

#[derive(Debug)]
pub struct Cursor<'a> {
    remote: &'a mut ClusterClient,
    partition: &'a PartitionId,
    /// Its end must not exceed the last stable offset.
    range: Range<i64>,
    /// Where the next fetch starts.
    fetch_offset: i64,
    is_compacted: bool,
    keeps_headers: bool,
    has_passed_commit: bool,
    /// The offset of the last aborted record that has been fetched.
    pub last_aborted: Option<i64>,
    /// Data batches that are not checked and decoded yet, and whether each was aborted.
    batches: VecDeque<(BatchHeader, Bytes, bool)>,
    entries: VecDeque<Entry>,
}

impl<'a> Cursor<'a> {
    pub fn new(
        remote: &'a mut ClusterClient,
        partition: &'a PartitionId,
        range: Range<i64>,
        is_compacted: bool,
    ) -> Self {
        Self {
            remote,
            partition,
            fetch_offset: range.start,
            range,
            is_compacted,
            keeps_headers: false,
            has_passed_commit: false,
            last_aborted: None,
            batches: VecDeque::new(),
            entries: VecDeque::new(),
        }
    }

    /// Also returns the headers of each record.
    pub fn with_headers(mut self) -> Self {
        self.keeps_headers = true;
        self
    }

    /// Whether a commit marker in the range has been fetched.
    pub fn has_passed_commit(&self) -> bool {
        self.has_passed_commit
    }

    /// The next record, even if it was aborted.
    pub async fn next(&mut self) -> Result<Option<Entry>, ClientError> {
        while self.entries.is_empty() {
            self.fetch().await?;
            let Some((header, bytes, is_aborted)) = self.batches.pop_front() else {
                break;
            };
            let batch =
                batches::check_crc((header, bytes)).map_err(|reason| self.read_error(&reason))?;
            let offset = header.base_offset;
            let decoded = self.decode(&batch, is_aborted);
            decoded.map_err(|reason| self.read_error(&format!("offset {offset}: {reason}")))?;
        }
        Ok(self.entries.pop_front())
    }

    /// Makes a record the next one again.
    pub fn put_back(&mut self, entry: Option<Entry>) {
        if let Some(entry) = entry {
            self.entries.push_front(entry);
        }
    }

    /// The next record that a `read_committed` consumer sees.
    pub async fn next_committed(&mut self) -> Result<Option<Entry>, ClientError> {
        // Most records need no second future, which would copy them twice more.
        while self.entries.front().is_none_or(|it| it.is_aborted) {
            match self.next().await? {
                Some(entry) if entry.is_aborted => {}
                entry => return Ok(entry),
            }
        }
        Ok(self.entries.pop_front())
    }

    /// How many records a `read_committed` consumer sees in the rest of the range.
    pub async fn count(mut self) -> Result<u64, ClientError> {
        let mut count = 0;
        while self.next_committed().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Skips the next batch of both cursors, without decoding it, if it has the same offsets, bytes
    /// and outcome. Returns how many committed records it has.
    pub async fn skip_same(&mut self, other: &mut Cursor<'_>) -> Result<Option<u64>, ClientError> {
        if !self.entries.is_empty() || !other.entries.is_empty() {
            return Ok(None);
        }
        let (ours, theirs) = tokio::join!(self.fetch(), other.fetch());
        ours.and(theirs)?;
        let (Some((header, ours, aborted)), Some(theirs)) =
            (self.batches.front(), other.batches.front())
        else {
            return Ok(None);
        };
        let inside =
            |it: &Range<i64>| it.start <= header.base_offset && header.last_offset() < it.end;
        // The leader epoch, which may differ, ends at byte 16.
        let is_same = (header.base_offset, *aborted) == (theirs.0.base_offset, theirs.2)
            && ours[16..] == theirs.1[16..];
        if !(is_same && inside(&self.range) && inside(&other.range)) {
            return Ok(None);
        }
        let count = if *aborted {
            0
        } else {
            header.records_count.unsigned_abs()
        };
        self.batches.pop_front();
        other.batches.pop_front();
        Ok(Some(count.into()))
    }

    fn read_error(&self, reason: &str) -> ClientError {
        ClientError::Rejected(format!("failed to read {}: {reason}", self.partition))
    }

    fn stalled_error(&self) -> ClientError {
        let (next, end) = (self.fetch_offset, self.range.end);
        let compacted = if self.is_compacted {
            "; if compaction removed the last records, write one more to the partition"
        } else {
            ""
        };
        self.read_error(&format!(
            "the broker returns no records from offset {next}, below the end at {end}; \
             {SLOW_STORAGE_HINT}{compacted}"
        ))
    }

    /// Fetches until there is a batch, or a batch shows that the range has ended.
    async fn fetch(&mut self) -> Result<(), ClientError> {
        let mut retry = None;
        while self.batches.is_empty() && self.fetch_offset < self.range.end {
            match &mut retry {
                None => retry = Some(self.remote.client.retry()),
                Some(retry) if retry.is_expired() => return Err(self.stalled_error()),
                Some(retry) => retry.back_off().await,
            }
            let fetch = (self.remote).fetch_one(
                self.partition,
                self.fetch_offset,
                Isolation::ReadCommitted,
            );
            let Some(fetched) = fetch.await? else {
                continue;
            };
            let data = fetched.data;
            check(data.error_code, || {
                format!("offset {} of {}", self.fetch_offset, self.partition)
            })?;
            let aborted = batches::aborted_transactions(&data);
            let mut tracker = TxnTracker::new(&aborted, data.last_stable_offset);
            let mut rest = data.records.unwrap_or_default();
            while let Some((header, bytes)) =
                batches::split_unchecked(&mut rest).map_err(|reason| self.read_error(&reason))?
            {
                if header.is_control() || header.records_count == 0 {
                    // `next` never sees this batch, so its CRC is checked here.
                    batches::check_crc((header, bytes.clone()))
                        .map_err(|reason| self.read_error(&reason))?;
                }
                let (txn_status, marker) = tracker.next_status(&header, &bytes);
                if header.last_offset() < self.fetch_offset {
                    continue;
                }
                (self.fetch_offset, retry) = (header.last_offset().saturating_add(1), None);
                self.has_passed_commit |=
                    marker == Some(true) && header.base_offset < self.range.end;
                let has_data = !header.is_control() && header.records_count != 0;
                if has_data && header.base_offset < self.range.end {
                    if txn_status == TxnStatus::Aborted {
                        self.last_aborted = Some(header.last_offset());
                    }
                    self.batches
                        .push_back((header, bytes, txn_status == TxnStatus::Aborted));
                }
            }
        }
        Ok(())
    }

    fn decode(&mut self, batch: &Batch, is_aborted: bool) -> anyhow::Result<()> {
        let header = batch.header();
        let decompressed =
            decompress(header, &batch.bytes().slice(HEADER_LEN..), DECOMPRESSED_MAX)?;
        for record in Records::decompressed(header, &decompressed)? {
            let record = record?;
            let offset = header
                .base_offset
                .saturating_add(record.offset_delta.into());
            if self.range.contains(&offset) {
                self.entries.push_back(Entry {
                    offset,
                    timestamp: record.timestamp,
                    key: record.key.map(|key| decompressed.slice_ref(key)),
                    value: record.value.map(|value| decompressed.slice_ref(value)),
                    headers_hash: hash(
                        record.headers().flat_map(|(key, value)| [Some(key), value]),
                    ),
                    headers: (record.headers().take_while(|_| self.keeps_headers))
                        .map(|(name, value)| (name.to_vec(), value.map(<[u8]>::to_vec)))
                        .collect(),
                    id_headers: id_headers(record.headers())
                        .map(|it| it.map(|it| decompressed.slice_ref(it))),
                    codec: header.compression(),
                    is_aborted,
                });
            }
        }
        Ok(())
    }
}
