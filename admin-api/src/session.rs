//! Browser sessions, and the check that a request does not come from another site.

use std::collections::VecDeque;

use axum::http::HeaderMap;
use axum::http::header::{COOKIE, HOST, ORIGIN};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;

use crate::tokens::Grant;

const LIFETIME_S: i64 = 12 * 60 * 60;
/// Maximum sessions per role. A further sign-in ends the oldest session of its role.
const SESSIONS_MAX: usize = 256;

/// The secret, expiry (ms since the Unix epoch) and grant of each session, newest first. A grant
/// has the role of the token used to sign in, and is revoked with that token.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<VecDeque<(String, i64, Grant)>>);

fn header(headers: &HeaderMap, name: impl axum::http::header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Browsers share cookies between the ports of a host, so each port has its own name.
fn cookie_name(headers: &HeaderMap) -> String {
    let port = header(headers, HOST).and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("fencepost-{}", port.unwrap_or(0))
}

fn set_cookie(headers: &HeaderMap, secret: &str, seconds: i64) -> String {
    let is_https = header(headers, ORIGIN).is_some_and(|it| it.starts_with("https:"));
    let (name, secure) = (cookie_name(headers), if is_https { "; Secure" } else { "" });
    format!("{name}={secret}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
}

fn has_cookie(headers: &HeaderMap, secret: &str) -> bool {
    let cookie = format!("{}={secret}", cookie_name(headers));
    let lines = headers.get_all(COOKIE).into_iter();
    let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.any(|it| it.trim_ascii().ct_eq(cookie.as_bytes()).into())
}

impl Sessions {
    /// Begins a session, and returns the value of its `Set-Cookie` header.
    pub(crate) fn begin(
        &self,
        headers: &HeaderMap,
        grant: Grant,
        now_ms: i64,
    ) -> Result<String, String> {
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(|error| error.to_string())?;
        let secret = URL_SAFE_NO_PAD.encode(random);
        let cookie = set_cookie(headers, &secret, LIFETIME_S);
        let mut sessions = self.0.lock();
        sessions.retain(|it| !it.2.revoked.is_cancelled());
        let mut same_role = (0..sessions.len()).filter(|at| sessions[*at].2.role == grant.role);
        if let Some(oldest) = same_role.nth(SESSIONS_MAX - 1) {
            sessions.remove(oldest);
        }
        sessions.push_front((secret, now_ms + LIFETIME_S * 1000, grant));
        Ok(cookie)
    }

    /// Ends the request's session, and returns a `Set-Cookie` value that removes its cookie.
    pub(crate) fn end(&self, headers: &HeaderMap) -> String {
        self.0
            .lock()
            .retain(|(secret, ..)| !has_cookie(headers, secret));
        set_cookie(headers, "", 0)
    }

    pub(crate) fn grant(&self, headers: &HeaderMap, now_ms: i64) -> Option<Grant> {
        headers.get(COOKIE)?;
        let is_valid = |it: &&(String, i64, Grant)| now_ms < it.1 && has_cookie(headers, &it.0);
        let grant = self.0.lock().iter().find(is_valid)?.2.clone();
        (!grant.revoked.is_cancelled()).then_some(grant)
    }
}

/// Whether a browser vouches that the request comes from a page of this port. `SameSite` is not
/// enough: it treats other ports and sibling domains as the same site.
pub(crate) fn is_same_origin(headers: &HeaderMap) -> bool {
    // Browsers send this only to HTTPS and loopback addresses.
    if let Some(site) = header(headers, "sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = header(headers, ORIGIN).and_then(|it| it.split_once("://"));
    origin.is_some_and(|(_, host)| Some(host) == header(headers, HOST))
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::tokens::Role;

    #[test]
    fn a_session_expires_after_twelve_hours() {
        let (sessions, mut headers) = (Sessions::default(), HeaderMap::new());
        let (role, revoked) = (Role::Admin, CancellationToken::new());
        let cookie = sessions
            .begin(&headers, Grant { role, revoked }, 0)
            .unwrap();
        let cookie = format!("other=1; {}", cookie.split(';').next().unwrap());
        headers.insert(COOKIE, cookie.parse().unwrap());
        let role_at = |now_ms| sessions.grant(&headers, now_ms).map(|it| it.role);
        assert_eq!(role_at(43_199_999), Some(Role::Admin));
        assert_eq!(role_at(43_200_000), None);
    }
}
