//! One question to an admin port.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST};
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request};
use hyper_util::rt::TokioIo;
use store_adapter::runtime::Env;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use crate::output::Failure;

/// Longest answer that is read, bytes.
const ANSWER_LEN_MAX: u64 = 1 << 20;

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// HTTP's status code.
    pub(crate) status: u16,
    /// The response headers.
    headers: HeaderMap,
    /// The response body, truncated where the response exceeds the size limit.
    pub(crate) body: String,
}

impl Answer {
    /// The value of a header.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// What `address` answers to a GET of `path`, within `patience`.
pub(crate) async fn get(address: &str, path: &str, patience: Duration) -> Result<Answer, Failure> {
    send(address, Request::get(path), String::new(), patience).await
}

/// The same for any request.
pub(crate) async fn send(
    address: &str,
    head: Builder,
    body: String,
    patience: Duration,
) -> Result<Answer, Failure> {
    let env = Env::real();
    let late = env.clock.sleep(patience);
    tokio::select! {
        biased;
        answer = Box::pin(ask(address, head, body)) => answer,
        () = late => Err(Failure::TimedOut(format!("{address}: no response within {patience:?}"))),
    }
}

async fn ask(address: &str, head: Builder, body: String) -> Result<Answer, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::Unreachable(format!("failed to reach the admin port {address}: {why}"))
    };
    let stream = TcpStream::connect(address).await;
    let stream = stream.map_err(|error| failed(&error))?;
    let request = head
        .header(HOST, address)
        .header(CONNECTION, "close")
        .body(body)
        .map_err(|error| failed(&error))?;
    let answer = exchange(stream, request).await;
    answer.map_err(|error| match io_cause(&error) {
        Some(cause) => failed(cause),
        None => failed(&"not an HTTP response; check that this is the admin port"),
    })
}

/// Sends `request` and reads at most [`ANSWER_LEN_MAX`] bytes of the response.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite,
    request: Request<String>,
) -> hyper::Result<Answer> {
    let (reader, writer) = tokio::io::split(stream);
    let limited = TokioIo::new(tokio::io::join(reader.take(ANSWER_LEN_MAX), writer));
    let (mut sender, connection) = http1::handshake(limited).await?;
    let response = async move {
        let (head, mut frames) = sender.send_request(request).await?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            match frame {
                Ok(frame) => body.extend_from_slice(&frame.into_data().unwrap_or_default()),
                // The status is still valid if the size limit or the server cut the body short.
                Err(error) if is_truncation(&error) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    };
    // Connection errors also fail the response, so the connection's own result is redundant.
    let (answer, _closed) = tokio::join!(response, connection);
    answer
}

fn io_cause(error: &hyper::Error) -> Option<&io::Error> {
    error.source()?.downcast_ref()
}

fn is_truncation(error: &hyper::Error) -> bool {
    io_cause(error).is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Sends a request to a server that writes `response` and closes the connection.
    async fn get_from_mock(response: &str) -> Result<Answer, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = async {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut request).await.unwrap(), 0);
            }
            assert!(request.starts_with("GET /readyz?verbose HTTP/1.1\r\n"));
            assert!(request.contains(&format!("host: {address}\r\n")));
            // The client closes the connection early if the response is too long.
            stream.write_all(response.as_bytes()).await.ok();
        };
        let client = get(&address, "/readyz?verbose", Duration::from_mins(1));
        tokio::join!(client, server).0
    }

    #[tokio::test]
    async fn response_has_status_headers_and_body() {
        let response = "HTTP/1.1 503 Service Unavailable\r\nDate: x\r\nA:b\r\n\r\nhm\n";
        let answer = get_from_mock(response).await.unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (503, "hm\n"));
        assert_eq!(answer.header("date"), Some("x"));
        assert_eq!(answer.header("a"), Some("b"));
        assert_eq!(answer.header("b"), None);
    }

    #[tokio::test]
    async fn other_protocols_are_reported_as_unreachable() {
        for response in [
            "",
            "HTTP/1.1 200 OK",
            "SSH-2.0\r\n\r\n",
            "HTTP/1.1 x\r\n\r\n",
        ] {
            let failure = get_from_mock(response).await.unwrap_err();
            let expected = ": not an HTTP response; check that this is the admin port";
            assert!(
                matches!(&failure, Failure::Unreachable(text) if text.ends_with(expected)),
                "{response:?}: {failure:?}"
            );
        }
    }

    #[tokio::test]
    async fn long_response_is_truncated() {
        let head = "HTTP/1.1 200 OK\r\nContent-Length: 2000000\r\n\r\n";
        let response = head.to_owned() + &"x".repeat(2_000_000);
        let answer = get_from_mock(&response).await.unwrap();
        assert_eq!((head.len() + answer.body.len()) as u64, ANSWER_LEN_MAX);
    }

    #[tokio::test]
    async fn silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let answer = get(&address, "/livez", Duration::from_millis(20)).await;
        assert!(matches!(answer, Err(Failure::TimedOut(_))), "{answer:?}");
    }
}
