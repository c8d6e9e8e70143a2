//! Runs the SASL exchange, and blocks all other requests except ApiVersions until it succeeds. A
//! blocked request is never decoded.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use store_adapter::runtime::reload::Reloading;
use tower::{Layer, Service};

use super::guard_decode::decode;
use super::request::{AnyOrdered, RawRequest};
use crate::config::security::Sasl;
use crate::config::security::oauth::OAUTHBEARER;
use crate::protocol::api::{AnyRequest, AnyResponse, CloseReason, RequestContext, Staged};
use crate::protocol::sasl::Step;
use crate::protocol::scram;
use crate::security::{Admission, INVALID_TOKEN, Security, Session};

/// One message for an unknown user and a wrong password, so that it does not reveal user names.
const INVALID_CREDENTIALS: &str = "Authentication failed: Invalid username or password";

/// Requires SASL authentication on the listeners that enable it.
#[derive(Debug, Clone)]
pub(crate) struct AuthenticateLayer(pub(crate) Option<Arc<Security>>);

impl<S> Layer<S> for AuthenticateLayer {
    type Service = Authenticate<S>;

    fn layer(&self, inner: S) -> Authenticate<S> {
        let security = self.0.clone();
        Authenticate { inner, security }
    }
}

/// The service of [`AuthenticateLayer`].
#[derive(Debug, Clone)]
pub(crate) struct Authenticate<S> {
    inner: S,
    security: Option<Arc<Security>>,
}

impl<S> Service<RawRequest> for Authenticate<S>
where
    S: Service<RawRequest, Response = AnyOrdered, Error = CloseReason>,
{
    type Response = AnyOrdered;
    type Error = CloseReason;
    type Future = Either<Ready<Result<AnyOrdered, CloseReason>>, S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: RawRequest) -> Self::Future {
        let connection = &request.connection;
        let Some((security, sasl)) = self.security.as_ref().and_then(|security| {
            let listener = security.config.listeners.get(connection.listener)?;
            Some((security, listener.sasl.as_ref()?))
        }) else {
            return Either::Right(self.inner.call(request));
        };
        let Some(session) = security.session(connection.id) else {
            // `Over` closes the connection without logging a reason.
            return Either::Left(ready(Err(CloseReason::Over)));
        };
        let admission = (session.lock()).admit(request.key, request.version, request.received);
        Either::Left(ready(match admission {
            Admission::Allow => return Either::Right(self.inner.call(request)),
            Admission::Sasl => exchange(security, sasl, &mut session.lock(), request),
            Admission::Close(reason) => {
                let principal = session.lock().principal().cloned().unwrap_or_default();
                let user = principal.strip_prefix("User:").unwrap_or_default();
                // "other" stands in for the mechanism's name.
                security.report_failure(connection.peer, ("other", user), reason);
                Err(CloseReason::Over)
            }
        }))
    }
}

fn exchange(
    security: &Security,
    sasl: &Sasl,
    session: &mut Session,
    raw: RawRequest,
) -> Result<AnyOrdered, CloseReason> {
    let decoded = decode(raw, AnyRequest::decode)?;
    let context = &decoded.context;
    let response = match &decoded.request {
        AnyRequest::SaslHandshake(it) => handshake(security, sasl, session, context, &it.mechanism),
        AnyRequest::SaslAuthenticate(it) => {
            token(security, sasl, session, context, &it.auth_bytes)?
        }
        _ => return Err(CloseReason::Internal),
    };
    let staged = if session.has_failed() {
        // Delaying the failure slows down password guessing. `Parked` releases the request's share
        // of the memory budget during the delay.
        let delay = security.clock.sleep(security.config.failure_delay);
        Staged::Parked(Box::pin(async move {
            delay.await;
            response
        }))
    } else {
        Staged::Now(response)
    };
    Ok(AnyOrdered::of(
        staged,
        context.version,
        decoded.correlation_id,
    ))
}

fn handshake(
    security: &Security,
    sasl: &Sasl,
    session: &mut Session,
    context: &RequestContext,
    mechanism: &str,
) -> AnyResponse {
    let offered = sasl.mechanisms.iter();
    let names = offered.clone().map(|it| StrBytes::from_static_str(it.name));
    let mut response = kp::SaslHandshakeResponse::default().with_mechanisms(names.collect());
    // The SCRAM challenge for an unknown user imitates this credential, to hide which users exist.
    let decoy = security.view().decoy.clone();
    session.begin(offered.copied().find(|it| it.name == mechanism), decoy);
    if session.has_failed() {
        let reason = format!("the mechanism {mechanism:.30} is not enabled");
        security.report_failure(context.connection.peer, ("other", ""), &reason);
        response.error_code = ResponseError::UnsupportedSaslMechanism.code();
    }
    AnyResponse::SaslHandshake(Box::new(response))
}

fn token(
    security: &Security,
    sasl: &Sasl,
    session: &mut Session,
    context: &RequestContext,
    token: &[u8],
) -> Result<AnyResponse, CloseReason> {
    let credentials = security.view().credentials.clone();
    let passwords = sasl
        .passwords
        .as_ref()
        .map(Reloading::get)
        .unwrap_or_default();
    let users = (&*passwords, &*credentials.unwrap_or_default());
    let peer = context.connection.peer;
    let bearer = || {
        let validated = security
            .issuers
            .get(&context.connection.listener)?
            .validate(token);
        let report = |it| security.report_failure(peer, (OAUTHBEARER, ""), &format!("{it:.200}"));
        validated.map_err(|it| report(it.to_string())).ok()
    };
    let step = session.step((token, &scram::nonce()), users, bearer, context.received);
    let (mechanism, step) = step.ok_or(CloseReason::Internal)?;
    let mut response = kp::SaslAuthenticateResponse::default().with_error_message(None);
    match step {
        Step::Challenge(token) => response.auth_bytes = token.into(),
        Step::Done(_, token) => {
            security.metrics.count_authentication(mechanism.name, true);
            response.auth_bytes = token.into();
            let lifetime = mechanism.lifetime.unwrap_or_default().as_millis();
            response.session_lifetime_ms = lifetime.try_into().unwrap_or(i64::MAX);
        }
        Step::Failed(user) => {
            let (reason, message) = match mechanism.name {
                OAUTHBEARER => ("the user or mechanism has changed", INVALID_TOKEN),
                _ => ("invalid username or password", INVALID_CREDENTIALS),
            };
            // An invalid bearer token has been reported with its reason.
            if mechanism.name != OAUTHBEARER || !user.is_empty() {
                security.report_failure(peer, (mechanism.name, &user), reason);
            }
            response.error_code = ResponseError::SaslAuthenticationFailed.code();
            response.error_message = Some(StrBytes::from_static_str(message));
        }
    }
    Ok(AnyResponse::SaslAuthenticate(Box::new(response)))
}
