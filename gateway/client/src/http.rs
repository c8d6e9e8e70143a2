//! A minimal HTTP client for admin ports and identity providers, with one connection per request.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::Context as _;
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request, Uri};
use hyper_util::rt::TokioIo;
use store_adapter::runtime::{BoxFuture, Env};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use super::CLIENT_ID;
use super::connection::connect_error;
use super::error::ClientError;
use super::security::Tls;
use crate::exchange::with_timeout;

/// Longest response that is read, bytes.
const RESPONSE_LEN_MAX: u64 = 8 << 20;
/// As in Java.
const REDIRECTS_MAX: usize = 20;

/// An HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    /// HTTP's status code.
    pub status: u16,
    /// The response headers.
    headers: HeaderMap,
    /// The response body, truncated where the response exceeds the size limit.
    pub body: String,
}

impl HttpResponse {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Sends a GET for `path` to `address`, with `timeout` as the timeout.
pub async fn get(
    address: &str,
    path: &str,
    timeout: Duration,
) -> Result<HttpResponse, ClientError> {
    send(address, Request::get(path), String::new(), timeout).await
}

/// Like [`get`], for any request.
pub(super) fn send(
    address: &str,
    head: Builder,
    body: String,
    timeout: Duration,
) -> BoxFuture<'_, Result<HttpResponse, ClientError>> {
    Box::pin(async move {
        let mut text = Vec::new();
        let collect = |chunk: &[u8]| {
            text.extend_from_slice(chunk);
            ControlFlow::Continue(())
        };
        let response = Box::pin(stream(address, (head, body), RESPONSE_LEN_MAX, collect));
        let (status, headers) =
            with_timeout(&Env::real().clock, timeout, address, response).await?;
        Ok(HttpResponse {
            status,
            headers,
            body: String::from_utf8_lossy(&text).into_owned(),
        })
    })
}

/// Passes the body of a response to `on_chunk` as it arrives, and returns its status and headers.
/// At most `len_max` bytes are read.
pub async fn stream(
    address: &str,
    (head, body): (Builder, String),
    len_max: u64,
    on_chunk: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(u16, HeaderMap), ClientError> {
    let failed = |reason: &dyn std::fmt::Display| {
        ClientError::Unreachable(format!(
            "failed to reach the admin port {address}: {reason}"
        ))
    };
    let tls_address = address.strip_prefix("https://");
    let address = tls_address.unwrap_or(address);
    let stream = TcpStream::connect(address).await;
    let stream = stream.map_err(|error| failed(&connect_error(&error)))?;
    let stream = if tls_address.is_some() {
        let is_local = stream.peer_addr().is_ok_and(|it| it.ip().is_loopback());
        let tls = Tls::for_admin_port(is_local).map_err(|error| failed(&error))?;
        Either::Right(tls.connect(address, stream).await?)
    } else {
        Either::Left(stream)
    };
    let request = head
        .header(HOST, address)
        .header(CONNECTION, "close")
        .body(body)
        .map_err(|error| failed(&error))?;
    let (reader, writer) = tokio::io::split(stream);
    let limited = tokio::io::join(reader.take(len_max), writer);
    let result = exchange(limited, request, on_chunk).await;
    result.map_err(|error| match io_cause(&error) {
        Some(cause) => failed(cause),
        None => failed(&"not an HTTP response; check that this is the admin port, or try https://"),
    })
}

/// Parses an HTTP or HTTPS URL. The error omits the URL, which may contain a secret.
pub(super) fn parse_url(text: &str) -> anyhow::Result<Uri> {
    let is_valid = |url: &Uri| {
        let port = url.port().map(|it| format!(":{it}")).unwrap_or_default();
        let address = format!("{}{port}", url.host().unwrap_or_default());
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|it| it.as_str() == address)
    };
    let url = text.parse().ok().filter(is_valid);
    url.context("expected https://HOST[:PORT]/PATH or http://..., without quotes or a user")
}

/// Resolves the `Location` of a redirect against the URL that was requested (RFC 3986).
fn redirect_target(from: &Uri, location: &str) -> anyhow::Result<Uri> {
    let scheme = from.scheme_str().unwrap_or_default();
    let origin = format!(
        "{scheme}://{}",
        from.authority().context("the URL has no host")?
    );
    let (path, query) = location.split_at(location.find(['?', '#']).unwrap_or(location.len()));
    let base = if path.split('/').next().is_some_and(|it| it.contains(':')) {
        path.to_owned()
    } else if path.starts_with("//") {
        format!("{scheme}:{path}")
    } else if path.starts_with('/') {
        origin + path
    } else if path.is_empty() {
        origin + from.path()
    } else {
        let mut segments: Vec<_> = from.path().split('/').skip(1).collect();
        segments.pop();
        for segment in path.split('/').filter(|it| *it != ".") {
            if segment == ".." {
                segments.pop();
            } else {
                segments.push(segment);
            }
        }
        format!("{origin}/{}", segments.join("/"))
    };
    let target = parse_url(&(base + query)).context("it redirects to an invalid URL")?;
    anyhow::ensure!(
        scheme == "http" || target.scheme_str() == Some("https"),
        "it redirects from HTTPS to HTTP"
    );
    Ok(target)
}

/// The body at a URL, after redirects and without a timeout. `ssl` has the settings for HTTPS.
pub async fn download(url: &str, ssl: &BTreeMap<String, String>) -> anyhow::Result<String> {
    let mut url = parse_url(url)?;
    for _ in 0..=REDIRECTS_MAX {
        let tls = (url.scheme_str() == Some("https")).then(|| Tls::for_https(ssl.clone()));
        let tls = tls.transpose().map_err(anyhow::Error::msg)?;
        let response = send_to_url(&url, tls.as_ref(), (Request::get("/"), String::new())).await?;
        match (response.status, response.header("location")) {
            (200, _) => return Ok(response.body),
            (300..=303 | 307 | 308, Some(location)) => url = redirect_target(&url, location)?,
            (status, _) => anyhow::bail!("HTTP status {status}"),
        }
    }
    anyhow::bail!("it redirects more than {REDIRECTS_MAX} times")
}

/// Sends a request to a URL from [`parse_url`], without a timeout, and follows no redirect. Without
/// `tls`, HTTPS trusts the system's certificates.
pub(super) fn send_to_url<'a>(
    url: &'a Uri,
    tls: Option<&'a Tls>,
    (head, body): (Builder, String),
) -> BoxFuture<'a, anyhow::Result<HttpResponse>> {
    Box::pin(async move {
        let is_https = url.scheme_str() == Some("https");
        let authority = url.authority().context("the URL has no host")?;
        let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let address = format!("{}:{port}", authority.host());
        let query = url.query().map(|it| format!("?{it}")).unwrap_or_default();
        let request = head
            .uri(format!("{}{query}", url.path()))
            .header(HOST, authority.as_str())
            .header(USER_AGENT, CLIENT_ID)
            .header(CONNECTION, "close")
            .header(CONTENT_LENGTH, body.len())
            .body(body)?;
        let stream = TcpStream::connect(&address).await;
        let stream = stream.with_context(|| format!("cannot connect to {address}"))?;
        let stream = if is_https {
            let tls = tls.cloned().map_or_else(|| Tls::for_https([]), Ok);
            let tls = tls.map_err(anyhow::Error::msg)?;
            Either::Right(Box::new(tls.connect(&address, stream).await?))
        } else {
            Either::Left(stream)
        };
        let (reader, writer) = tokio::io::split(stream);
        let limited = tokio::io::join(reader.take(RESPONSE_LEN_MAX), writer);
        let mut text = Vec::new();
        let collect = |chunk: &[u8]| {
            text.extend_from_slice(chunk);
            ControlFlow::Continue(())
        };
        let head = exchange(limited, request, collect).await;
        let (status, headers) = head.with_context(|| format!("no HTTP response from {address}"))?;
        Ok(HttpResponse {
            status,
            headers,
            body: String::from_utf8_lossy(&text).into_owned(),
        })
    })
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<String>,
    mut on_chunk: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> hyper::Result<(u16, HeaderMap)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = async move {
        let (head, mut frames) = sender.send_request(request).await?.into_parts();
        while let Some(frame) = frames.frame().await {
            match frame.map(|frame| on_chunk(&frame.into_data().unwrap_or_default())) {
                Ok(ControlFlow::Continue(())) => {}
                // The status is still valid if the size limit or the server cut the body short.
                Err(error) if !is_truncation(&error) => return Err(error),
                _ => break,
            }
        }
        Ok((head.status.as_u16(), head.headers))
    };
    // Connection errors also fail the response, so the connection's own result is redundant.
    let (result, _closed) = tokio::join!(response, connection);
    result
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
    async fn get_from_mock(response: &str) -> Result<HttpResponse, ClientError> {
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
        let result = get_from_mock(response).await.unwrap();
        assert_eq!((result.status, result.body.as_str()), (503, "hm\n"));
        assert_eq!(result.header("date"), Some("x"));
        assert_eq!(result.header("a"), Some("b"));
        assert_eq!(result.header("b"), None);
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
            let expected =
                ": not an HTTP response; check that this is the admin port, or try https://";
            assert!(
                matches!(&failure, ClientError::Unreachable(text) if text.ends_with(expected)),
                "{response:?}: {failure:?}"
            );
        }
    }

    #[tokio::test]
    async fn long_response_is_truncated() {
        let head = "HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n";
        let response = head.to_owned() + &"x".repeat(9_000_000);
        let result = get_from_mock(&response).await.unwrap();
        assert_eq!((head.len() + result.body.len()) as u64, RESPONSE_LEN_MAX);
    }

    #[tokio::test]
    async fn silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let result = get(&address, "/livez", Duration::from_millis(20)).await;
        assert!(
            matches!(result, Err(ClientError::TimedOut(_))),
            "{result:?}"
        );
    }

    #[test]
    fn redirects_are_resolved_and_never_leave_https() {
        let from = parse_url("https://a:1/b/c?d").unwrap();
        for (location, expected) in [
            ("https://x/y#z", Some("https://x/y")),
            ("//x:2/y", Some("https://x:2/y")),
            ("/y?u=http://z", Some("https://a:1/y?u=http://z")),
            ("y/", Some("https://a:1/b/y/")),
            ("./../../y", Some("https://a:1/y")),
            ("?y", Some("https://a:1/b/c?y")),
            ("http://a/b", None),
            ("HTTP://a/b", None),
            ("file:/b", None),
        ] {
            let target = redirect_target(&from, location).map(|it| it.to_string());
            assert_eq!(target.ok().as_deref(), expected, "{location}");
        }
    }
}
