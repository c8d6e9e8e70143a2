//! Streams the records of `fencepost produce` from standard input or a file. Reads block, so they
//! run on a separate thread, and a bounded queue applies backpressure.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use store_adapter::runtime::Env;
use tokio::sync::mpsc;

use super::utf16::{self, Utf16};
use crate::output::print_diagnostic;

/// Maximum size of one read, in bytes.
const READ_LEN: usize = 64 << 10;
/// Maximum size of a record, in bytes.
const RECORD_LEN_MAX: usize = 32 << 20;
/// Maximum number of queued [`Chunk`]s.
const QUEUE_LEN: usize = 4;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A chunk of consecutive input records, or an input error.
pub(super) type Chunk = Result<Vec<Bytes>, String>;

/// A handle to the reader thread.
#[derive(Debug)]
pub(super) struct Input {
    chunks: mpsc::Receiver<Chunk>,
    shared: Arc<ReaderFlags>,
}

#[derive(Debug, Default)]
struct ReaderFlags {
    stop: AtomicBool,
    /// Whether the reader holds data that it has not queued yet.
    has_unqueued: AtomicBool,
}

impl Input {
    /// Starts reading `source`. A record ends at `delimiter` or at the end of the input.
    pub(super) fn begin(env: &Env, source: Box<dyn Read + Send>, delimiter: Vec<u8>) -> Self {
        let (sender, chunks) = mpsc::channel(QUEUE_LEN);
        let shared = Arc::new(ReaderFlags::default());
        let task = Box::pin(read(source, delimiter, sender, Arc::clone(&shared)));
        // Not awaited: it may be in the middle of a read that never ends.
        drop(env.runtime.spawn_io("input", task));
        Self { chunks, shared }
    }

    /// The next chunk; `None` at the end.
    pub(super) async fn next(&mut self) -> Option<Chunk> {
        self.chunks.recv().await
    }

    /// The next chunk, if one has been read already.
    pub(super) fn try_next(&mut self) -> Option<Chunk> {
        self.chunks.try_recv().ok()
    }

    /// Stops reading. Records already read remain available.
    pub(super) fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
    }

    /// The next remaining chunk after [`Input::stop`].
    pub(super) async fn next_remaining(&mut self) -> Option<Chunk> {
        match self.try_next() {
            Some(chunk) => Some(chunk),
            // The reader is about to queue its last chunk.
            None if self.shared.has_unqueued.load(Ordering::SeqCst) => self.next().await,
            None => None,
        }
    }
}

async fn read(
    mut source: Box<dyn Read + Send>,
    delimiter: Vec<u8>,
    sender: mpsc::Sender<Chunk>,
    shared: Arc<ReaderFlags>,
) {
    let mut splitter = Splitter::new(delimiter);
    let mut buffer = vec![0; READ_LEN];
    while !shared.stop.load(Ordering::SeqCst) {
        let chunk = match source.read(&mut buffer) {
            Ok(0) => break,
            Ok(len) => {
                shared.has_unqueued.store(true, Ordering::SeqCst);
                splitter.push(buffer.get(..len).unwrap_or_default())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(format!("failed to read the input: {error}")),
        };
        let failed = chunk.is_err();
        let is_empty = chunk.as_ref().is_ok_and(Vec::is_empty);
        if !is_empty && sender.send(chunk).await.is_err() || failed {
            return;
        }
        shared.has_unqueued.store(false, Ordering::SeqCst);
    }
    if !shared.stop.load(Ordering::SeqCst)
        && let Some(last) = splitter.finish()
    {
        // The receiver may have closed the channel.
        sender.send(Ok(vec![last])).await.unwrap_or_default();
    }
}

/// Splits a byte stream into records.
#[derive(Debug)]
struct Splitter {
    delimiter: Vec<u8>,
    /// The bytes of the incomplete record.
    rest: BytesMut,
    /// Length of the prefix of `rest` in which no delimiter begins.
    searched_len: usize,
    /// The input is lines of text, and a byte order mark may still come.
    at_start: bool,
    /// The input is lines of text, and the first one may still turn out to be UTF-16.
    checks_encoding: bool,
}

impl Splitter {
    fn new(delimiter: Vec<u8>) -> Self {
        Self {
            at_start: delimiter.ends_with(b"\n"),
            checks_encoding: delimiter.ends_with(b"\n"),
            delimiter,
            rest: BytesMut::new(),
            searched_len: 0,
        }
    }

    /// The records that `bytes` completes.
    fn push(&mut self, bytes: &[u8]) -> Chunk {
        self.rest.extend_from_slice(bytes);
        if self.checks_encoding {
            self.checks_encoding = !bytes.contains(&b'\n');
            let advice = utf16::ADVICE;
            match utf16::detect(&self.rest) {
                Some(Utf16::Certain) => return Err(format!("the input is UTF-16; {advice}")),
                Some(Utf16::Likely) => {
                    print_diagnostic(&format!("warning: the input looks like UTF-16; {advice}"));
                }
                None => {}
            }
        }
        if self.at_start && self.rest.starts_with(BYTE_ORDER_MARK) {
            self.rest.advance(BYTE_ORDER_MARK.len());
            (self.at_start, self.searched_len) = (false, 0);
        }
        self.at_start &= BYTE_ORDER_MARK.starts_with(&self.rest);
        let mut records = Vec::new();
        while let Some(end) = self.find() {
            let mut record = self.rest.split_to(end + self.delimiter.len());
            record.truncate(end);
            records.push(record.freeze());
            self.searched_len = 0;
        }
        if self.rest.len() > RECORD_LEN_MAX {
            return Err(format!(
                "an input record exceeds {RECORD_LEN_MAX} bytes; check that records end with {:?}",
                String::from_utf8_lossy(&self.delimiter)
            ));
        }
        Ok(records)
    }

    fn find(&mut self) -> Option<usize> {
        let unsearched = self.rest.get(self.searched_len..)?;
        let found = match self.delimiter.as_slice() {
            [byte] => unsearched.iter().position(|b| b == byte),
            delimiter => unsearched
                .windows(delimiter.len())
                .position(|window| window == delimiter),
        };
        if found.is_none() {
            // The buffer may end with a partial delimiter.
            let overlap = self.delimiter.len().saturating_sub(1);
            self.searched_len = self.rest.len().saturating_sub(overlap);
        }
        found.map(|at| at + self.searched_len)
    }

    /// The last record, if the input does not end with a delimiter.
    fn finish(self) -> Option<Bytes> {
        (!self.rest.is_empty()).then(|| self.rest.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(delimiter: &[u8], pieces: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut splitter = Splitter::new(delimiter.to_vec());
        let mut records = Vec::new();
        for piece in pieces {
            records.extend(splitter.push(piece).unwrap());
        }
        records.extend(splitter.finish());
        records.iter().map(|record| record.to_vec()).collect()
    }

    #[test]
    fn splitting_is_independent_of_read_boundaries() {
        let text = b"a||bb|c||||last|";
        let expected: [&[u8]; 4] = [b"a", b"bb|c", b"", b"last|"];
        for cut in 0..text.len() {
            let (one, two) = text.split_at(cut);
            assert_eq!(split(b"||", &[one, two]), expected, "cut at {cut}");
        }
        let single: Vec<&[u8]> = text.chunks(1).collect();
        assert_eq!(split(b"||", &single), expected);
        assert_eq!(split(b"\n", &[b"a\n", b"b\n"]), [b"a", b"b"]);
        assert_eq!(split(b"\n", &[b""]), [] as [&[u8]; 0]);
    }

    #[test]
    fn oversized_record_is_rejected() {
        let mut splitter = Splitter::new(b"\n".to_vec());
        let piece = vec![b'x'; RECORD_LEN_MAX / 2];
        assert!(splitter.push(&piece).is_ok());
        assert!(splitter.push(&piece).is_ok());
        assert!(splitter.push(b"x").unwrap_err().contains("33554432"));
    }
}
