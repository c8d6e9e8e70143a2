//! Connection limits and timeouts, tested over real sockets.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::fake_broker::{FakeBroker, Healthy, Pause, parts};
use crate::listener::{CONNECTIONS_MAX, READ_TIMEOUT};
use crate::*;

/// The timeout for a response that should arrive immediately.
const TIMEOUT: Duration = Duration::from_mins(2);

#[allow(clippy::disallowed_methods, reason = "ends with the test")]
fn start_server(broker: FakeBroker) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let parts = Dependencies {
        txns: Arc::new(broker),
        ..parts(Arc::new(Healthy))
    };
    drop(tokio::spawn(serve(listener, parts, std::future::pending())));
    address
}

async fn connect_and_send(address: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

async fn read_until_closed(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    let read = timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
    // A connection reset also counts as a close.
    read.unwrap().ok();
    String::from_utf8(response).unwrap()
}

async fn probe(address: SocketAddr) -> String {
    let request = "GET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    read_until_closed(connect_and_send(address, request).await).await
}

#[tokio::test]
async fn stalled_connections_do_not_block_probes() {
    for partial_request in [
        "",
        "GET /livez HTTP/1.1\r\nHost: a\r\nX: ",
        "POST /api/v1/reaper/run HTTP/1.1\r\nHost: localhost\r\n\
         Content-Type: application/json\r\nContent-Length: 9\r\n\r\n{",
    ] {
        let address = start_server(FakeBroker::new());
        let mut held = Vec::new();
        for _ in 0..2 * CONNECTIONS_MAX {
            held.push(connect_and_send(address, partial_request).await);
        }
        for _ in 0..3 {
            let response = probe(address).await;
            assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
        }
    }
}

#[tokio::test]
async fn oversized_content_length_is_rejected_without_reading_body() {
    let request = "POST /api/v1/reaper/run HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
        Content-Type: application/json\r\nContent-Length: 10000000000\r\n\r\n{";
    let response =
        read_until_closed(connect_and_send(start_server(FakeBroker::new()), request).await).await;
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
}

#[tokio::test]
async fn connection_with_request_in_flight_is_not_evicted() {
    let pause = Arc::new(Pause::default());
    let address = start_server(FakeBroker {
        pause: Some(Arc::clone(&pause)),
        ..FakeBroker::new()
    });
    let body = r#"{"reason":"x"}"#;
    let request = format!(
        "POST /api/v1/transactions/open/abort HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let abort = connect_and_send(address, &request).await;
    pause.begun.notified().await;
    let mut others = Vec::new();
    for _ in 0..2 * CONNECTIONS_MAX {
        others.push(connect_and_send(address, "GET / HTTP/1.1\r\n").await);
    }
    assert!(probe(address).await.starts_with("HTTP/1.1 200 OK"));
    pause.resume.notify_one();
    let response = read_until_closed(abort).await;
    assert!(
        response.starts_with("HTTP/1.1 200 OK") && response.contains("aborted"),
        "{response}"
    );
}

#[tokio::test]
async fn incomplete_request_is_closed_at_read_timeout() {
    let address = start_server(FakeBroker {
        skipped_sleep: Some(READ_TIMEOUT),
        ..FakeBroker::new()
    });
    for partial_request in [
        "G",
        "GET /livez HTTP/1.1\r\nX: ",
        "GET /livez HTTP/1.1\r\n\r",
    ] {
        assert_eq!(
            read_until_closed(connect_and_send(address, partial_request).await).await,
            ""
        );
    }
}
