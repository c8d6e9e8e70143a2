//! A client of the admin API.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use gateway::config::{Settings, read_environment, read_text};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::http;
use crate::output::Failure;

/// A little longer than the broker lets a request take.
const PATIENCE: Duration = Duration::from_secs(35);

/// Which admin port, and its token.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    /// Admin address of a broker, with https:// if it uses TLS [default: admin.listen from the
    /// environment, or 127.0.0.1:9644]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    admin: Option<String>,
    /// File containing the admin API token
    // clap hands a global flag to the top-level flag of the same name, so their types must match.
    #[arg(long, global = true, value_name = "FILE")]
    admin_token_file: Option<String>,
}

impl AdminArgs {
    pub(crate) fn open(&self) -> Result<Admin, Failure> {
        let read = |path: &str| match read_text(Path::new(path), 1) {
            Ok(token) => Ok(token.trim().to_owned()),
            Err(error) => Err(Failure::Usage(format!("{path}: {error}"))),
        };
        let address = self.admin.clone().unwrap_or_else(own_address);
        // People paste the address of the console.
        let address = address.trim_start_matches("http://").trim_end_matches('/');
        Ok(Admin {
            address: address.to_owned(),
            token: self.admin_token_file.as_deref().map(read).transpose()?,
        })
    }
}

/// The admin port of a broker with this environment.
pub(crate) fn own_address() -> String {
    let mut settings = Settings::default();
    read_environment(&mut settings, crate::arguments::environment());
    let bound = settings.get("admin.listen").value;
    let is_https = (settings.get("admin.tls.enable").value).eq_ignore_ascii_case("true");
    let scheme = if is_https { "https://" } else { "" };
    // An address that is bound, but names no host.
    for (any, loopback) in [("0.0.0.0:", "127.0.0.1:"), ("[::]:", "[::1]:")] {
        if let Some(port) = bound.strip_prefix(any) {
            return format!("{scheme}{loopback}{port}");
        }
    }
    format!("{scheme}{bound}")
}

/// Text as one segment of a path, or as the value of a parameter.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).collect()
}

#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) address: String,
    pub(crate) token: Option<String>,
}

impl Admin {
    /// The head of a request for a path under `/api/v1/`.
    pub(crate) fn head(&self, method: Method, path: &str) -> Builder {
        let head = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"));
        let head = head.header(CONTENT_TYPE, "application/json");
        match &self.token {
            Some(token) => head.header(AUTHORIZATION, format!("Bearer {token}")),
            None => head,
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.call(Method::GET, path, String::new()).await
    }

    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Value, Failure> {
        let response = http::send(&self.address, self.head(method, path), body, PATIENCE).await?;
        match response.status {
            200..300 => Ok(serde_json::from_str(&response.body).unwrap_or_default()),
            status => Err(self.failure(status, response.body.as_bytes())),
        }
    }

    pub(crate) fn failure(&self, status: u16, body: &[u8]) -> Failure {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let detail = match status {
            401 => "missing or invalid token; pass --admin-token-file",
            _ => body["detail"].as_str().unwrap_or("unexpected response"),
        };
        match status {
            400 => Failure::Usage(detail.to_owned()),
            _ => Failure::Refused(format!("{}: {detail} ({status})", self.address)),
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, body: Value) -> Result<T, Failure> {
        serde_json::from_value(body).map_err(|error| {
            Failure::Refused(format!(
                "unexpected response from {}: {error}",
                self.address
            ))
        })
    }
}
