//! Browser sessions. That of a person lasts only while the provider confirms the person's role.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::http::HeaderMap;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use subtle::ConstantTimeEq as _;

use crate::cookies::{Cookie, secret};
use crate::problem::Problem;
use crate::provider::{Denial, Person, Provider, Renewal};
use crate::tokens::Grant;

const LIFETIME_S: i64 = 12 * 60 * 60;
const SESSIONS_MAX: usize = 4096;
/// For each person, and for each kind of token. A further sign-in ends the oldest of them.
const PERSON_SESSIONS_MAX: usize = 16;
const TOKEN_SESSIONS_MAX: usize = 256;
/// From the start of a renewal that the provider did not respond to, until the next.
const RETRY_MS: i64 = 30_000;

type Renewing = Shared<BoxFuture<'static, ()>>;

struct Session {
    secret: String,
    expires_ms: i64,
    state: Mutex<State>,
}

struct State {
    grant: Grant,
    renewal: Option<Renewal>,
    renew_at_ms: i64,
    /// A provider may end a session whose refresh token is used twice, so requests share this.
    renewing: Option<Renewing>,
}

/// After two thirds of the time for which a role holds.
fn renew_at_ms(grant: &Grant, now_ms: i64) -> i64 {
    (grant.until_ms).map_or(i64::MAX, |until_ms| now_ms + (until_ms - now_ms) / 3 * 2)
}

impl State {
    /// `now_ms` is when the renewal began.
    fn apply(&mut self, outcome: Result<Person, Denial>, now_ms: i64) {
        self.renewing = None;
        let reason = match outcome {
            Ok(Person {
                role: Ok(role),
                until_ms,
                ..
            }) => {
                self.grant.role = role;
                self.grant.until_ms = Some(until_ms);
                self.renew_at_ms = renew_at_ms(&self.grant, now_ms);
                return;
            }
            Ok(Person {
                role: Err(reason), ..
            })
            | Err(Denial::Invalid(reason)) => reason,
            Err(error) => {
                tracing::warn!(principal = self.grant.person.as_deref(), "{error}");
                self.renew_at_ms = now_ms + RETRY_MS;
                return;
            }
        };
        tracing::info!(
            principal = self.grant.person.as_deref(),
            reason,
            "ended a session"
        );
        self.grant.revoked.cancel();
    }
}

impl Session {
    fn is_named(&self, cookies: &[&[u8]]) -> bool {
        (cookies.iter()).any(|it| it.ct_eq(self.secret.as_bytes()).into())
    }

    fn grant(&self, now_ms: i64) -> Option<Grant> {
        let grant = self.state.lock().grant.clone();
        let is_confirmed = grant.until_ms.is_none_or(|it| now_ms < it);
        (is_confirmed && !grant.revoked.is_cancelled()).then_some(grant)
    }

    fn has_ended(&self, now_ms: i64) -> bool {
        now_ms >= self.expires_ms || self.state.lock().grant.revoked.is_cancelled()
    }

    /// The renewal that is under way, or one that is due. It is spawned, since its new token would
    /// be lost with a canceled request.
    fn renew(
        self: &Arc<Self>,
        provider: &Arc<dyn Provider>,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
        now_ms: i64,
    ) -> Option<Renewing> {
        let mut state = self.state.lock();
        if state.renewing.is_none() && now_ms >= state.renew_at_ms {
            let mut renewal = state.renewal.take()?;
            let session = Arc::clone(self);
            let provider = Arc::clone(provider);
            let task = async move {
                let outcome = provider.renew(&mut renewal).await;
                let mut state = session.state.lock();
                state.renewal = Some(renewal);
                state.apply(outcome, now_ms);
            };
            spawn(Box::pin(
                state.renewing.insert(task.boxed().shared()).clone(),
            ));
        }
        state.renewing.clone()
    }
}

/// Newest first.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<VecDeque<Arc<Session>>>);

impl Sessions {
    /// Begins a session with the console at `url`, and returns the value of its `Set-Cookie`.
    pub(crate) fn begin(
        &self,
        (headers, url): (&HeaderMap, &str),
        mut grant: Grant,
        renewal: Option<Renewal>,
        now_ms: i64,
    ) -> Result<String, Problem> {
        let secret = secret()?;
        let cookie = Cookie::Session.set(headers, url, &secret, LIFETIME_S);
        grant.revoked = grant.revoked.child_token();
        let is_same_owner = |it: &Session| {
            let other = &it.state.lock().grant;
            other.person == grant.person && (grant.person.is_some() || other.role == grant.role)
        };
        let max = grant
            .person
            .as_ref()
            .map_or(TOKEN_SESSIONS_MAX, |_| PERSON_SESSIONS_MAX);
        let mut sessions = self.0.lock();
        sessions.retain(|it| !it.has_ended(now_ms));
        let mut own = (0..sessions.len()).filter(|at| is_same_owner(&sessions[*at]));
        let oldest = own.nth(max - 1).unwrap_or(SESSIONS_MAX - 1);
        sessions.remove(oldest);
        let state = State {
            renew_at_ms: renew_at_ms(&grant, now_ms),
            grant,
            renewal,
            renewing: None,
        };
        sessions.push_front(Arc::new(Session {
            secret,
            expires_ms: now_ms + LIFETIME_S * 1000,
            state: state.into(),
        }));
        Ok(cookie)
    }

    fn find(&self, headers: &HeaderMap) -> Option<Arc<Session>> {
        let cookies = Cookie::Session.values(headers);
        cookies.first()?;
        self.0
            .lock()
            .iter()
            .find(|it| it.is_named(&cookies))
            .cloned()
    }

    /// Ends the request's session, and returns a `Set-Cookie` value that removes its cookie.
    pub(crate) fn end(&self, headers: &HeaderMap) -> String {
        if let Some(session) = self.find(headers) {
            session.state.lock().grant.revoked.cancel();
        }
        Cookie::Session.remove(headers)
    }

    /// Waits for the provider only if the role is no longer confirmed.
    pub(crate) async fn grant(
        &self,
        headers: &HeaderMap,
        provider: Option<&Arc<dyn Provider>>,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
        now_ms: i64,
    ) -> Option<Grant> {
        let session = self.find(headers).filter(|it| !it.has_ended(now_ms))?;
        if let Some(renewing) = provider.and_then(|it| session.renew(it, spawn, now_ms))
            && session.grant(now_ms).is_none()
        {
            renewing.await;
        }
        session.grant(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use axum::http::header::COOKIE;

    use super::*;
    use crate::tokens::Role;

    #[tokio::test]
    async fn a_session_expires_after_twelve_hours() {
        let sessions = Sessions::default();
        let mut headers = HeaderMap::new();
        let cookie = sessions.begin((&headers, ""), Grant::new(Role::Admin), None, 0);
        let cookie = format!("other=1; {}", cookie.unwrap().split(';').next().unwrap());
        headers.insert(COOKIE, cookie.parse().unwrap());
        assert!(
            sessions
                .grant(&headers, None, drop, 43_199_999)
                .await
                .is_some()
        );
        assert!(
            sessions
                .grant(&headers, None, drop, 43_200_000)
                .await
                .is_none()
        );
    }
}
