//! Helpers for the tables of malformed input: raw frames and their expected outcomes.
//!
//! Every table runs on its own broker. After each row, another connection must still work. At the
//! end, memory must not have grown with the declared sizes, and the log must have no panic.

use std::io;
use std::time::Duration;

use blackbox::raw::{RawClient, ops};
use bytes::{BufMut, Bytes};

use crate::differences::KNOWN_DIFFERENCES;
use crate::kit::{Target, on_kafka};

/// How long a broker must stay silent to count as waiting.
const QUIET: Duration = Duration::from_millis(300);
/// How much a table may add to peak resident memory, in bytes.
const GROWTH_MAX: u64 = 48 << 20;

/// How the broker reacts to the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The connection is closed without a response.
    Closed,
    /// Responses with these correlation IDs. The connection stays usable.
    Responses(Vec<i32>),
    /// One response with this correlation ID, then the connection is closed.
    ResponseThenClosed(i32),
    /// One response with exactly these bytes. The connection stays usable.
    Bytes(Vec<u8>),
    /// No response, and the connection stays open.
    Waits,
}

/// One row of a table.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// Sent verbatim, including size prefixes.
    pub(crate) bytes: Vec<u8>,
    /// Whether the client shuts down its sending side afterwards.
    pub(crate) fin: bool,
    /// Whether to write one byte at a time.
    pub(crate) bytewise: bool,
    pub(crate) kafka: Outcome,
    /// Name of the known difference, and Fencepost's outcome.
    pub(crate) ours: Option<(&'static str, Outcome)>,
}

impl Row {
    pub(crate) fn new(name: &'static str, bytes: Vec<u8>, kafka: Outcome) -> Self {
        Self {
            name,
            bytes,
            fin: false,
            bytewise: false,
            kafka,
            ours: None,
        }
    }

    pub(crate) fn ours(mut self, difference: &'static str, outcome: Outcome) -> Self {
        self.ours = Some((difference, outcome));
        self
    }

    pub(crate) fn expected(&self) -> &Outcome {
        match &self.ours {
            Some((id, outcome)) => {
                let known = KNOWN_DIFFERENCES.iter().any(|(name, _)| name == id);
                assert!(known, "{id} is not in the list of differences");
                if on_kafka() { &self.kafka } else { outcome }
            }
            None => &self.kafka,
        }
    }
}

/// Adds the length in front of a frame's body.
pub(crate) fn framed(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_i32(i32::try_from(body.len()).unwrap());
    bytes.put_slice(body);
    bytes
}

/// A request header with a client id; flexible ones have an empty tag section.
pub(crate) fn header(key: i16, version: i16, correlation_id: i32, flexible: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_i16(key);
    bytes.put_i16(version);
    bytes.put_i32(correlation_id);
    bytes.put_i16(2);
    bytes.put_slice(b"me");
    if flexible {
        bytes.put_u8(0);
    }
    bytes
}

/// A frame: header and body.
pub(crate) fn request(key: i16, version: i16, flexible: bool, body: &[u8]) -> Vec<u8> {
    let mut bytes = header(key, version, 77, flexible);
    bytes.put_slice(body);
    framed(&bytes)
}

fn is_reset(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| {
        matches!(
            error.kind(),
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        )
    })
}

/// The next frame, or `None` if the connection was closed or reset.
async fn next(client: &mut RawClient) -> Option<Bytes> {
    match client.receive_frame().await {
        Ok(frame) => frame,
        Err(error) if is_reset(&error) => None,
        Err(error) => panic!("{error:#}"),
    }
}

fn correlation_id(frame: &Bytes) -> i32 {
    i32::from_be_bytes(frame[..4].try_into().unwrap())
}

/// Sends a row's bytes on a new connection and checks the outcome.
pub(crate) async fn check(target: &Target, row: &Row) {
    let mut client = target.connect().await;
    let sent = if row.bytewise {
        let mut sent = Ok(());
        for byte in &row.bytes {
            sent = client.send_bytes(&[*byte]).await;
        }
        sent
    } else {
        client.send_bytes(&row.bytes).await
    };
    // The broker may close the connection before it has read everything.
    if let Err(error) = sent {
        assert!(is_reset(&error), "{}: {error:#}", row.name);
    }
    if row.fin {
        client.shutdown_write().await.unwrap();
    }
    match row.expected() {
        Outcome::Closed => {
            let got = next(&mut client).await;
            assert!(got.is_none(), "{}: returned {got:?}", row.name);
        }
        Outcome::Responses(ids) => {
            for id in ids {
                let frame = next(&mut client).await;
                let frame = frame.unwrap_or_else(|| panic!("{}: closed", row.name));
                assert_eq!(correlation_id(&frame), *id, "{}", row.name);
            }
            assert_still_usable(&mut client, row).await;
        }
        Outcome::ResponseThenClosed(id) => {
            let frame = next(&mut client).await;
            let frame = frame.unwrap_or_else(|| panic!("{}: closed", row.name));
            assert_eq!(correlation_id(&frame), *id, "{}", row.name);
            assert!(next(&mut client).await.is_none(), "{}", row.name);
        }
        Outcome::Bytes(expected) => {
            let frame = next(&mut client).await;
            let frame = frame.unwrap_or_else(|| panic!("{}: closed", row.name));
            assert_eq!(frame[..], expected[..], "{}", row.name);
            assert_still_usable(&mut client, row).await;
        }
        Outcome::Waits => {
            let silent = client.is_silent_for(QUIET).await;
            assert!(silent, "{}: something came", row.name);
        }
    }
}

async fn assert_still_usable(client: &mut RawClient, row: &Row) {
    if !row.fin {
        let response = ops::api_versions(client).await;
        assert!(response.is_ok(), "{}: {response:?}", row.name);
    }
}

/// Runs a table.
pub(crate) async fn run(target: &Target, rows: &[Row]) {
    let mut bystander = target.connect().await;
    ops::api_versions(&mut bystander).await.unwrap();
    let before = target.process(|process| process.rss_peak_bytes().unwrap());
    for row in rows {
        check(target, row).await;
        let served = ops::api_versions(&mut bystander).await;
        assert!(served.is_ok(), "after {}: {served:?}", row.name);
    }
    assert_bounded(target, before);
    assert!(crate::kit::is_serving(target).await);
}

/// Asserts that peak resident memory grew little since `before`, and that the log is clean.
pub(crate) fn assert_bounded(target: &Target, before: u64) {
    let after = target.process(|process| process.rss_peak_bytes().unwrap());
    if !on_kafka() {
        assert!(
            after.saturating_sub(before) < GROWTH_MAX,
            "memory went from {before} to {after}"
        );
    }
    target.assert_log_clean(&[]);
}
