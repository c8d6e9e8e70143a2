//! The tower stack that decides what happens to each request of a proxied connection.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use anyhow::{Error, Result, ensure};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::SaslHandshakeResponse;
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use tower::{Service, ServiceExt as _, service_fn};

use super::faults::RejectedFirstBatches;
use super::request::Request;
use super::sandbox::confine;
use super::sasl::{Login, MECHANISMS};
use super::tap::Tapped;
use super::{Mode, Proxy};
use crate::inventory::{CachedEntry, Sighting};
use crate::protocol::api::{AnyRequest, AnyResponse};

/// The state of one client connection.
pub(super) struct Session {
    pub(super) proxy: Arc<Proxy>,
    peer: SocketAddr,
    pub(super) software: OnceLock<(StrBytes, StrBytes)>,
    pub(super) login: Mutex<Login>,
    pub(super) rejected: Mutex<RejectedFirstBatches>,
    pub(super) tap: Option<Tapped>,
    entry: Mutex<CachedEntry>,
}

impl Session {
    pub(super) fn new(proxy: &Arc<Proxy>, peer: SocketAddr) -> Self {
        Self {
            proxy: Arc::clone(proxy),
            peer,
            software: OnceLock::new(),
            login: Mutex::default(),
            rejected: Mutex::default(),
            tap: proxy.tap.as_ref().map(Tapped::new),
            entry: Mutex::default(),
        }
    }

    /// The layers run in the order listed. An error closes the connection.
    pub(super) fn stack(
        &self,
    ) -> impl Service<
        Bytes,
        Response = Request,
        Error = Error,
        Future = BoxFuture<'_, Result<Request>>,
    > + Send {
        service_fn(|frame| ready(Request::decode(frame)))
            .and_then(move |it| ready(self.follow_setup(it)))
            .map_response(move |it| self.record_client(it))
            .and_then(move |it| self.confine(it))
            .and_then(move |it| self.show_to_tap(it))
            .and_then(move |it| self.inject_faults(it))
            .map_future(FutureExt::boxed)
    }

    fn follow_setup(&self, request: Request) -> Result<Request> {
        let version = request.head.version;
        match &request.body {
            Some(AnyRequest::ApiVersions(it)) if version >= 3 => {
                let copy = |it: &str| StrBytes::from_string(format!("{it:.255}"));
                self.software.get_or_init(|| {
                    (
                        copy(&it.client_software_name),
                        copy(&it.client_software_version),
                    )
                });
            }
            Some(AnyRequest::SaslHandshake(it)) => {
                // A response to the first exchange would count for the second.
                ensure!(
                    !self.login.lock().is_in_progress(),
                    "the SASL exchange was interrupted"
                );
                let mut response = Box::<SaslHandshakeResponse>::default();
                if self.proxy.shares_credentials() {
                    // As on a listener without SASL.
                    response.error_code = ResponseError::IllegalSaslState.code();
                } else if self.login.lock().begin(&it.mechanism, version) {
                    return Ok(request);
                } else {
                    let known = ["GSSAPI", "AWS_MSK_IAM"]
                        .into_iter()
                        .find(|name| *name == &*it.mechanism);
                    let login = || (Arc::default(), known.unwrap_or("an unknown mechanism"));
                    self.proxy.clients.record_any(
                        &mut CachedEntry::default(),
                        &self.sighting(&request, &login),
                    );
                    response.error_code = ResponseError::UnsupportedSaslMechanism.code();
                    response.mechanisms = MECHANISMS.map(StrBytes::from_static_str).into();
                }
                return request.respond(&AnyResponse::SaslHandshake(response));
            }
            Some(AnyRequest::SaslAuthenticate(it)) => self.login.lock().on_token(&it.auth_bytes),
            _ => {}
        }
        Ok(request)
    }

    fn sighting<'a>(
        &'a self,
        request: &'a Request,
        login: &'a dyn Fn() -> (Arc<str>, &'static str),
    ) -> Sighting<'a> {
        Sighting {
            key: request.head.key,
            version: request.head.version,
            request: request.body.as_ref(),
            client_id: request.client_id.as_deref(),
            software: self.software.get(),
            peer: Some(self.peer),
            login,
            topic_names: &self.proxy.topology,
        }
    }

    fn record_client(&self, request: Request) -> Request {
        let login = || self.login.lock().principal_and_mechanism();
        self.proxy
            .clients
            .record(&mut self.entry.lock(), &self.sighting(&request, &login));
        request
    }

    async fn show_to_tap(&self, request: Request) -> Result<Request> {
        match &self.tap {
            Some(tap) => Box::pin(tap.on_request(request, &self.proxy.topology)).await,
            None => Ok(request),
        }
    }

    async fn confine(&self, request: Request) -> Result<Request> {
        match &self.proxy.mode {
            Mode::Sandboxed(sandbox) => Box::pin(confine(sandbox, &self.proxy, request)).await,
            _ => Ok(request),
        }
    }
}
