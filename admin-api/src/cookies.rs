//! The console's cookies, and the check that a request does not come from another site.

use axum::http::HeaderMap;
use axum::http::header::{AsHeaderName, COOKIE, HOST, ORIGIN};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::problem::Problem;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Cookie<'a> {
    Session,
    /// With its state, so that each tab has its own.
    Attempt(&'a str),
}

fn header(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The scheme and address of the page that sent a request.
pub(crate) fn origin(headers: &HeaderMap) -> &str {
    header(headers, ORIGIN).unwrap_or_default()
}

/// 256 random bits.
pub(crate) fn secret() -> Result<String, Problem> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|it| Problem::internal(it.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(random))
}

impl Cookie<'_> {
    /// Browsers share cookies between the ports of a host, so each port has its own name.
    fn prefix(self, headers: &HeaderMap) -> String {
        let port = header(headers, HOST).and_then(|it| it.rsplit_once(':')?.1.parse::<u16>().ok());
        let port = port.unwrap_or(0);
        match self {
            Self::Session => format!("fencepost-{port}="),
            Self::Attempt(state) => format!("fencepost-{port}-{state}="),
        }
    }

    /// The value of a `Set-Cookie` header, for the console at `url`.
    pub(crate) fn set(self, headers: &HeaderMap, url: &str, value: &str, seconds: i64) -> String {
        let secure = if url.starts_with("https:") {
            "; Secure"
        } else {
            ""
        };
        let prefix = self.prefix(headers);
        format!("{prefix}{value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
    }

    pub(crate) fn remove(self, headers: &HeaderMap) -> String {
        self.set(headers, origin(headers), "", 0)
    }

    pub(crate) fn values(self, headers: &HeaderMap) -> Vec<&[u8]> {
        let prefix = self.prefix(headers);
        let lines = headers.get_all(COOKIE).into_iter();
        let all = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        all.filter_map(|it| it.trim_ascii().strip_prefix(prefix.as_bytes()))
            .take(8)
            .collect()
    }
}

/// Whether a browser vouches that the request comes from a page of this port. `SameSite` is not
/// enough: it treats other ports and sibling domains as the same site.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
    // Browsers send this only to HTTPS and loopback addresses.
    if let Some(site) = header(headers, "sec-fetch-site") {
        return site == "same-origin";
    }
    let host = origin(headers).split_once("://").map(|it| it.1);
    host.is_some() && host == header(headers, HOST)
}
