//! The SASL exchange, and which requests a connection may send before and after it.

use std::fs;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use blackbox::process::output;
use blackbox::raw::{RawClient, ops};
use blackbox::secured::{PASSWORD, Secured, plain};
use blackbox::wallclock::pause;
use kafka_protocol::messages::MetadataRequest;
use serde_json::json;

use super::{n, start};
use crate::kit::{on_kafka, skipped_on_kafka};

async fn unauthenticated(secured: &Secured) -> RawClient {
    let client = RawClient::connect(secured.address("SASL_PLAINTEXT")).await;
    client.unwrap().with_timeout(Duration::from_mins(1))
}

async fn is_closed(mut client: RawClient) -> bool {
    match client.receive_frame().await {
        Ok(frame) => frame.is_none(),
        Err(error) => format!("{error:#}").contains("reset"),
    }
}

#[tokio::test]
async fn unauthenticated_client_is_disconnected() {
    let (target, secured) = start(&["ann"], &[]);
    let mut client = unauthenticated(&secured).await;
    assert!(!ops::api_versions(&mut client).await.unwrap().is_empty());
    client.send(&MetadataRequest::default(), 1).await.unwrap();
    assert!(is_closed(client).await);

    let mut client = unauthenticated(&secured).await;
    client.send_bytes(&600_000_u32.to_be_bytes()).await.unwrap();
    assert!(is_closed(client).await);

    let mut client = unauthenticated(&secured).await;
    let unknown = request!(SaslHandshakeRequest: mechanism = n("GSSAPI"));
    let response = client.call(&unknown, 1).await.unwrap();
    assert_eq!(
        (response.error_code, response.mechanisms),
        (33, vec![n("PLAIN")])
    );
    assert!(is_closed(client).await);

    let mut responses = Vec::new();
    for (user, password) in [("ann", "wr0ng"), ("bob", PASSWORD)] {
        let (mut client, (handshake, token)) =
            (unauthenticated(&secured).await, plain(user, password));
        client.call(&handshake, 1).await.unwrap();
        responses.push(client.call(&token, 2).await.unwrap());
        assert!(is_closed(client).await);
    }
    assert_eq!(
        (responses[0].error_code, &responses[0]),
        (58, &responses[1])
    );
    if !on_kafka() {
        let log = target.gateway(|it, _| it.log().unwrap());
        let is_logged = |line: &str| line.contains("User:bob") && line.contains("127.0.0.1:");
        assert!(
            log.lines().any(is_logged) && !log.contains("wr0ng"),
            "{log}"
        );
        let failures =
            target.gateway(|it, _| it.counter("fencepost_authentication_failures_total"));
        assert_eq!(failures.unwrap(), 5);
    }
}

#[tokio::test]
async fn tokens_follow_handshake_v0_without_a_header() {
    let (_target, secured) = start(&["ann"], &[]);
    for password in [PASSWORD, "wrong"] {
        let (mut client, (handshake, token)) =
            (unauthenticated(&secured).await, plain("ann", password));
        assert_eq!(client.call(&handshake, 0).await.unwrap().error_code, 0);
        client.send_frame(&token.auth_bytes).await.unwrap();
        if password == PASSWORD {
            assert_eq!(client.receive_frame().await.unwrap().unwrap(), "");
            assert_eq!(
                ops::metadata(&mut client, "t").await.unwrap().brokers.len(),
                1
            );
        } else {
            assert!(is_closed(client).await);
        }
    }
}

#[tokio::test]
async fn session_expires_unless_the_same_user_reauthenticates() {
    let (_target, secured) = start(&["ann", "bob"], &[("connections.max.reauth.ms", "2000")]);
    let mut idle = secured.connect("ann").await;
    let (mut renewed, mut changed) = (secured.connect("ann").await, secured.connect("ann").await);
    pause(Duration::from_millis(2100));
    idle.send(&MetadataRequest::default(), 1).await.unwrap();
    assert!(is_closed(idle).await);
    for (client, user, code) in [(&mut changed, "bob", 58), (&mut renewed, "ann", 0)] {
        let (handshake, token) = plain(user, PASSWORD);
        assert_eq!(client.call(&handshake, 1).await.unwrap().error_code, 0);
        let response = client.call(&token, 2).await.unwrap();
        assert_eq!(response.error_code, code);
        assert!(code != 0 || response.session_lifetime_ms == 2000);
    }
    assert!(renewed.call(&MetadataRequest::default(), 1).await.is_ok());
    assert!(changed.call(&MetadataRequest::default(), 1).await.is_err());
}

#[tokio::test]
async fn stalled_unauthenticated_client_is_closed_while_others_are_served() {
    if skipped_on_kafka() {
        return;
    }
    let (_target, secured) = start(&["ann"], &[]);
    let mut stalled = unauthenticated(&secured).await;
    stalled.send_bytes(&[0, 0, 0, 100, 0]).await.unwrap();
    let mut ann = secured.connect("ann").await;
    assert!(is_closed(stalled).await);
    assert!(ann.call(&MetadataRequest::default(), 1).await.is_ok());
}

/// Writes a key to `key`, and prints its modulus and the signature of the file `claims`.
const SIGN: &str = "openssl genrsa -out key 2048 &&
    openssl rsa -in key -noout -modulus | cut -d= -f2 | basenc -d --base16 |
    basenc -w0 --base64url &&
    echo && openssl dgst -sha256 -sign key claims | basenc -w0 --base64url";

#[tokio::test]
#[ignore = "stage security: needs openssl"]
async fn large_token_is_admitted_up_to_the_configured_size() {
    let dir = tempfile::tempdir().unwrap();
    let claims = json!({
        "sub": "ann", "iss": "i", "aud": "a", "iat": 1, "exp": u32::MAX,
        "groups": "g".repeat(16_500),
    });
    let parts = [json!({"alg": "RS256"}), claims];
    let signed = parts
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    fs::write(dir.path().join("claims"), &signed).unwrap();
    let printed = output(Command::new("sh").args(["-c", SIGN]).current_dir(&dir));
    let printed = printed.unwrap().replace('=', "");
    let (modulus, signature) = printed.trim().split_once('\n').unwrap();
    let keys = json!({"keys": [{"kty": "RSA", "n": modulus, "e": "AQAB"}]});
    fs::write(dir.path().join("keys"), keys.to_string()).unwrap();
    let url = format!("file:{}/keys", dir.path().display());
    let handshake = request!(SaslHandshakeRequest: mechanism = n("OAUTHBEARER"));
    let token = format!("n,,\x01auth=Bearer {signed}.{signature}\x01\x01");
    let token = request!(SaslAuthenticateRequest: auth_bytes = token.into());
    for (size, is_admitted) in [(Some("65536"), true), (None, true), (Some("20000"), false)] {
        let mut settings = vec![
            ("sasl.enabled.mechanisms", "OAUTHBEARER"),
            ("sasl.oauthbearer.jwks.endpoint.url", &url),
            ("sasl.oauthbearer.expected.issuer", "i"),
            ("sasl.oauthbearer.expected.audience", "a"),
        ];
        settings.extend(size.map(|it| ("sasl.server.max.receive.size", it)));
        let (_target, secured) = start(&["unused"], &settings);
        let mut client = unauthenticated(&secured).await;
        client.call(&handshake, 1).await.unwrap();
        let is_served = client.call(&token, 2).await.is_ok()
            && client.call(&MetadataRequest::default(), 1).await.is_ok();
        assert_eq!(is_served, is_admitted, "{size:?}");
    }
}

#[tokio::test]
async fn large_requests_before_authentication_share_bounded_memory() {
    if skipped_on_kafka() {
        return;
    }
    let (target, secured) = start(&["ann"], &[("sasl.server.max.receive.size", "8000000")]);
    let incomplete = [&8_000_000_u32.to_be_bytes()[..], &vec![0; 7_900_000]].concat();
    let mut clients = Vec::new();
    let is_full = || target.gateway(|it, _| it.log().unwrap().contains("too many large requests"));
    while !is_full() {
        assert!(clients.len() < 20);
        let mut client = unauthenticated(&secured).await;
        client.send_bytes(&incomplete).await.unwrap_or_default();
        clients.push(client);
    }
    assert!(clients.len() > 4);
    secured.connect("ann").await;
}
