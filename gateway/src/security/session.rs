//! The SASL state of a connection, as a pure state machine.

use std::sync::Arc;
use std::time::Duration;

use coordinator::volume::format::Credential;
use kafka_protocol::messages::ApiKey;

use crate::config::security::Mechanism;
use crate::config::security::oauth::OAUTHBEARER;
use crate::protocol::sasl::{Exchange, Step, Users};

pub(crate) const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;
/// Minimum interval between two re-authentications.
const REAUTHENTICATION_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Session {
    principal: Option<Arc<str>>,
    mechanism: Option<Mechanism>,
    /// When the session expires, on the monotonic clock.
    expires: Option<Duration>,
    /// The earliest time at which the client may re-authenticate (KIP-368).
    renewable_from: Duration,
    phase: Phase,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Exchanging(Mechanism, Exchange),
    /// OAUTHBEARER has reported an invalid token, and awaits the acknowledgement (RFC 7628).
    Rejecting(Mechanism),
    Failed,
}

/// How the session's state routes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Allow,
    /// The request is part of the SASL exchange.
    Sasl,
    /// The connection is closed, for this reason.
    Close(&'static str),
}

impl Session {
    pub(super) fn new(principal: Option<Arc<str>>) -> Self {
        Self {
            principal,
            ..Self::default()
        }
    }

    pub(crate) fn principal(&self) -> Option<&Arc<str>> {
        self.principal.as_ref()
    }

    pub(crate) fn mechanism(&self) -> &'static str {
        self.mechanism.map_or("", |it| it.name)
    }

    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.phase, Phase::Failed)
    }

    /// Routes a request with this API key and version. SaslHandshake v0 cannot re-authenticate.
    pub(crate) fn admit(&self, key: i16, version: i16, now: Duration) -> Admission {
        let is = |api: ApiKey| key == api as i16;
        let is_renewable = self.expires.is_some() && version > 0 && now >= self.renewable_from;
        match (&self.phase, &self.principal) {
            (Phase::Exchanging(..) | Phase::Rejecting(_), _) if is(ApiKey::SaslAuthenticate) => {
                Admission::Sasl
            }
            (Phase::Exchanging(..) | Phase::Rejecting(_), _) => {
                Admission::Close("the SASL exchange was interrupted")
            }
            (Phase::Failed, _) => Admission::Close("authentication had already failed"),
            (_, None) if is(ApiKey::SaslHandshake) => Admission::Sasl,
            (_, None) if is(ApiKey::ApiVersions) => Admission::Allow,
            (_, None) => Admission::Close("the client did not use SASL; check security.protocol"),
            _ if is(ApiKey::SaslHandshake) && is_renewable => Admission::Sasl,
            _ if self.expires.is_some_and(|end| now >= end) => {
                Admission::Close("the session expired (connections.max.reauth.ms, or its token)")
            }
            _ => Admission::Allow,
        }
    }

    /// Begins an exchange with the requested mechanism. `None` (not enabled) fails the session. An
    /// unknown user's exchange imitates `decoy`, so that clients cannot tell which users exist.
    pub(crate) fn begin(&mut self, mechanism: Option<Mechanism>, decoy: Option<Arc<Credential>>) {
        self.phase = mechanism.map_or(Phase::Failed, |it| {
            Phase::Exchanging(it, Exchange::new(it.scram).with_decoy(decoy))
        });
    }

    /// Processes a client token; returns `None` outside an exchange. Re-authentication must change
    /// neither the principal nor the mechanism. `bearer` validates an OAUTHBEARER token, and
    /// returns its user and lifetime.
    pub(crate) fn step(
        &mut self,
        (token, nonce): (&[u8], &str),
        users: Users<'_>,
        bearer: impl FnOnce() -> Option<(String, Duration)>,
        now: Duration,
    ) -> Option<(Mechanism, Step)> {
        let (mechanism, mut step) = match self.phase {
            Phase::Exchanging(mut mechanism, _) if mechanism.name == OAUTHBEARER => {
                let Some((user, remaining)) = bearer() else {
                    self.phase = Phase::Rejecting(mechanism);
                    return Some((mechanism, Step::Challenge(INVALID_TOKEN.to_owned())));
                };
                mechanism.lifetime = Some(remaining.min(mechanism.lifetime.unwrap_or(remaining)));
                (mechanism, Step::Done(user, String::new()))
            }
            Phase::Exchanging(mechanism, ref mut exchange) => {
                (mechanism, exchange.step(token, users, nonce))
            }
            Phase::Rejecting(mechanism) => (mechanism, Step::Failed(String::new())),
            Phase::Idle | Phase::Failed => return None,
        };
        if let Step::Done(user, _) = &step {
            let principal: Arc<str> = format!("User:{user}").into();
            match self
                .principal
                .as_ref()
                .zip(self.mechanism.map(|it| it.name))
            {
                Some(old) if old != (&principal, mechanism.name) => {
                    step = Step::Failed(user.clone());
                }
                old => {
                    self.renewable_from = old.map_or(now, |_| now + REAUTHENTICATION_PAUSE);
                    self.expires = mechanism.lifetime.map(|it| now.saturating_add(it));
                    (self.principal, self.mechanism) = (Some(principal), Some(mechanism));
                    self.phase = Phase::Idle;
                }
            }
        }
        if matches!(step, Step::Failed(_)) {
            self.phase = Phase::Failed;
        }
        Some((mechanism, step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Mechanism = Mechanism {
        name: "PLAIN",
        scram: None,
        lifetime: Some(Duration::from_secs(10)),
    };

    fn authenticate(session: &mut Session, user: &str, second: u64) {
        let passwords = ["a", "b"].map(|it| (it.to_owned(), "pw".to_owned()));
        let (token, users) = (format!("\0{user}\0pw"), (&passwords.into(), &[].into()));
        session.begin(Some(PLAIN), None);
        session.step(
            (token.as_bytes(), ""),
            users,
            || None,
            Duration::from_secs(second),
        );
    }

    /// The API keys that are passed on, and those that are routed to the SASL exchange.
    fn admitted(session: &Session, second: u64) -> [Vec<i16>; 2] {
        let admit = |key| session.admit(key, 1, Duration::from_secs(second));
        [Admission::Allow, Admission::Sasl]
            .map(|wanted| (0..100).filter(|key| admit(*key) == wanted).collect())
    }

    #[test]
    fn unauthenticated_client_reaches_only_api_versions_and_sasl() {
        let mut session = Session::new(None);
        assert_eq!(admitted(&session, 0), [vec![18], vec![17]]);
        session.begin(Some(PLAIN), None);
        assert_eq!(admitted(&session, 0), [vec![], vec![36]]);
        authenticate(&mut session, "c", 0);
        assert_eq!(admitted(&session, 0), [[0; 0]; 2]);
        assert_eq!(session.principal(), None);
    }

    #[test]
    fn session_expires_unless_the_same_user_reauthenticates() {
        let mut session = Session::new(None);
        authenticate(&mut session, "a", 0);
        assert_eq!(admitted(&session, 9)[0].len(), 99);
        assert_eq!(admitted(&session, 10), [vec![], vec![17]]);
        authenticate(&mut session, "a", 20);
        assert_eq!(admitted(&session, 20)[0].len(), 100, "too soon to renew");
        assert_eq!(admitted(&session, 29)[0].len(), 99);
        authenticate(&mut session, "b", 29);
        assert_eq!(admitted(&session, 29), [[0; 0]; 2]);
    }
}
