//! The versions that `kafka-protocol` lacks, as patches of the preceding version's bytes. Other
//! messages are encoded and decoded as usual.

use blackbox::raw::{CLIENT_ID, decode_response, encode_request};
use bytes::{Buf as _, Bytes};
use kafka_protocol::protocol::Request;

/// The request fields that version 2 adds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flags {
    pub(super) record_limit: bool,
    pub(super) renew: bool,
}

/// The newest version up to `version` that the library has a schema for.
pub(crate) fn known(key: i16, version: i16) -> i16 {
    version - i16::from(matches!((key, version), (78 | 79, 2) | (90, 1)))
}

/// Reads the length of a compact string or array. Null counts as empty.
fn length(rest: &mut &[u8]) -> usize {
    let last = rest.iter().position(|byte| *byte < 128).unwrap();
    let bytes = rest.split_off(..=last).unwrap().iter();
    let value = bytes.rfold(0, |sum, byte| sum << 7 | usize::from(byte & 127));
    value.saturating_sub(1)
}

/// Skips `before` bytes, a compact string, and `after` bytes.
fn skip(rest: &mut &[u8], before: usize, after: usize) {
    rest.advance(before);
    let len = length(rest);
    rest.advance(len + after);
}

/// A request with correlation id 7, without its length.
pub(crate) fn encode<R: Request>(request: &R, version: i16, flags: Flags) -> Vec<u8> {
    let mut frame = encode_request(request, known(R::KEY, version), 7).unwrap()[4..].to_vec();
    frame[2..4].copy_from_slice(&version.to_be_bytes());
    let (after_member, added) = match (R::KEY, version) {
        (78, 2) => (24, vec![flags.record_limit, flags.renew]),
        (79, 2) => (4, vec![flags.renew]),
        _ => return frame,
    };
    let rest = &mut &frame[..];
    skip(rest, 11 + CLIENT_ID.len(), 0);
    skip(rest, 0, after_member);
    let at = frame.len() - rest.len();
    frame.splice(at..at, added.into_iter().map(u8::from));
    frame
}

/// A response and its added fields: the lock timeout, or the lag of each partition.
pub(crate) fn decode<R: Request>(frame: &[u8], version: i16) -> (R::Response, Vec<i64>) {
    let (mut kept, mut added, rest) = (frame.to_vec(), Vec::new(), &mut &*frame);
    let mut cut = |rest: &mut &[u8], len: usize| {
        let at = kept.len() - rest.len();
        kept.drain(at..at + len);
        added.push(rest.get_int(len));
    };
    if (R::KEY, version) == (79, 2) {
        skip(rest, 11, 0);
        cut(rest, 4);
    } else if (R::KEY, version) == (90, 1) {
        rest.advance(9);
        for _group in 0..length(rest) {
            skip(rest, 0, 0);
            for _topic in 0..length(rest) {
                skip(rest, 0, 16);
                for _partition in 0..length(rest) {
                    rest.advance(16);
                    cut(rest, 8);
                    skip(rest, 2, 1);
                }
                rest.advance(1);
            }
            skip(rest, 2, 1);
        }
    }
    let decoded = decode_response::<R>(Bytes::from(kept), known(R::KEY, version));
    (decoded.unwrap().1, added)
}
