//! Raw frames: ApiVersions, and frames that close the connection.

use anyhow::Result;
use bytes::BufMut as _;
use kafka_protocol::messages::ApiVersionsRequest;

use super::super::play::Play;

/// A request frame without a body. `header_tail` follows the client ID in the header.
fn frame(key: i16, version: i16, header_tail: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i16(key);
    body.put_i16(version);
    body.put_i32(5);
    body.put_i16(2);
    body.put_slice(b"me");
    body.put_slice(header_tail);
    let mut bytes = Vec::new();
    bytes.put_i32(i32::try_from(body.len()).unwrap_or(0));
    bytes.put_slice(&body);
    bytes
}

/// The correlation ID, UNSUPPORTED_VERSION (35), and one API: ApiVersions, versions 0 to 5.
const UNSUPPORTED_VERSION_RESPONSE: &str = "00000005002300000001001200000005";

pub(super) async fn unsupported_api_versions(play: &mut Play) -> Result<()> {
    for version in [99, 6, -1] {
        let what = format!("ApiVersions v{version}");
        play.send_raw(
            &what,
            &frame(18, version, &[0]),
            UNSUPPORTED_VERSION_RESPONSE,
        )
        .await?;
    }
    // The list of supported APIs differs from Kafka's, and another test compares it.
    let response = play
        .call_unrecorded(&ApiVersionsRequest::default(), 0)
        .await?;
    play.expect("ApiVersions v0", response.error_code, 0);
    Ok(())
}

pub(super) async fn invalid_frames(play: &mut Play) -> Result<()> {
    for (key, version) in [(0, 2), (0, 14), (9999, 0), (4, 0), (-1, 0), (1, 3), (22, 6)] {
        let what = format!("key {key} v{version}");
        play.send_raw(&what, &frame(key, version, &[]), "closed")
            .await?;
    }
    for (what, bytes) in [
        ("size 0", 0_i32.to_be_bytes()),
        ("size -1", (-1_i32).to_be_bytes()),
        ("a size over the limit", 104_857_601_i32.to_be_bytes()),
        ("HTTP", *b"GET "),
    ] {
        play.send_raw(what, &bytes, "closed").await?;
    }
    Ok(())
}
