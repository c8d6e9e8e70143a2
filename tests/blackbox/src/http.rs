//! A blocking HTTP client for the admin port and Kafka Connect. Tests of malformed HTTP write their
//! own bytes instead.

use anyhow::Result;
use ureq::Agent;
use ureq::http::{HeaderMap, Request};

/// A response with any status.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: String,
}

impl Response {
    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Text with every byte percent-encoded.
pub fn encoded(text: &str) -> String {
    let bytes: Vec<_> = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
    bytes.concat()
}

/// Sends a GET to `HOST:PORT`.
pub fn get(address: &str, path: &str) -> Result<Response> {
    call(address, "GET", path, None, &[])
}

/// Submits a form as a page of the console does.
pub fn submit(address: &str, path: &str, form: &str, cookie: &str) -> Result<Response> {
    let headers = [
        ("Content-Type", "application/x-www-form-urlencoded"),
        ("Origin", &format!("http://{address}")),
        ("Cookie", cookie),
    ];
    call(address, "POST", path, Some(form), &headers)
}

/// Sends a request on a new connection. A body is declared as JSON unless `headers` say otherwise.
pub fn call(
    address: &str,
    method: &str,
    path: &str,
    body: Option<&str>,
    headers: &[(&str, &str)],
) -> Result<Response> {
    let config = Agent::config_builder().http_status_as_error(false);
    let agent = config.proxy(None).max_redirects(0).build().new_agent();
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{address}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = match body {
        Some(body) if headers.iter().any(|it| it.0 == "Content-Type") => {
            agent.run(request.body(body)?)
        }
        Some(body) => agent.run(
            request
                .header("Content-Type", "application/json")
                .body(body)?,
        ),
        None => agent.run(request.body(())?),
    };
    let (head, mut body) = response?.into_parts();
    Ok(Response {
        status: head.status.as_u16(),
        headers: head.headers,
        body: body.with_config().read_to_string()?,
    })
}
