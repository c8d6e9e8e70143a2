//! The TLS settings of a listener, and the reloading of its key store and trust store.

use std::sync::Arc;

use gateway_formats::keystore::{Passwords, Store};
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use store_adapter::runtime::reload::Reloading;
use store_adapter::tls::{ClientVerifier, provider_with_suites, versions};
use tokio_rustls::TlsAcceptor;
use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode as _};

use super::raw_settings::{BITNAMI_CLIENT_AUTH, ListenerScope};
use crate::config::ConfigError;

const KEYSTORE: [&str; 3] = [
    "ssl.keystore.location",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
];
const TRUSTSTORE: [&str; 2] = ["ssl.truststore.location", "ssl.truststore.certificates"];

/// Whether clients are asked for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientAuth {
    None,
    Requested,
    Required,
}

struct TlsState {
    config: Arc<ServerConfig>,
    expires: DateTime,
}

/// The server's side of TLS on one port.
#[derive(Debug)]
pub(crate) struct Tls(Reloading<TlsState>);

fn has_passed(time: DateTime) -> bool {
    time.unix_duration().as_secs() < UnixTime::now().as_secs()
}

impl Tls {
    pub(super) fn new(
        scope: &ListenerScope,
        client_auth: ClientAuth,
    ) -> Result<Arc<Self>, ConfigError> {
        // Fail on a key with one of these prefixes that would be silently ignored.
        scope.reject_unsupported(&["ssl.", "security.providers", BITNAMI_CLIENT_AUTH])?;
        let scope = scope.clone();
        let state = Reloading::new("the TLS certificates", move |_| {
            load(&scope.reloaded(), client_auth)
        })?;
        Ok(Arc::new(Self(state)))
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&self.0.get().config).into()
    }

    /// Loads the files again if they have changed, and keeps the old ones if that fails. Blocks.
    pub(crate) fn reload(&self) {
        self.0.reload();
    }

    /// Reports an expired certificate or a failed reload.
    pub(crate) fn problem(&self) -> Option<String> {
        let expires = self.0.get().expires;
        let expired = has_passed(expires).then(|| format!("a certificate expired at {expires}"));
        expired.or_else(|| self.0.error())
    }
}

fn load(scope: &ListenerScope, client_auth: ClientAuth) -> Result<TlsState, ConfigError> {
    // The lists of suites and versions only restrict, so a weak entry is skipped.
    let provider = provider_with_suites(&scope.list("ssl.cipher.suites")?);
    let versions = versions(&scope.list("ssl.enabled.protocols")?);
    if versions.is_empty() {
        return Err(scope.invalid_value("ssl.enabled.protocols", "a list with TLSv1.2 or TLSv1.3"));
    }
    let builder = ServerConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_protocol_versions(&versions).map_err(|_| {
        let allowed = "a list with an AES-GCM or ChaCha20 suite for one of ssl.enabled.protocols";
        scope.invalid_value("ssl.cipher.suites", allowed)
    })?;
    let (identity, expires) = identity(scope)?;
    let config = builder
        .with_client_cert_verifier(verifier(scope, client_auth)?)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    Ok(TlsState {
        config: Arc::new(config),
        expires,
    })
}

/// Fails if a store is given both as a file, by the first key, and as text. Otherwise a listener's
/// own store would be merged with the global one.
fn reject_two_sources(scope: &ListenerScope, keys: &[&str]) -> Result<(), ConfigError> {
    let file = keys[0];
    for text in &keys[1..] {
        if scope.is_set(file) && scope.is_set(text) {
            let (preferred, other) = if scope.has_override(file) {
                (file, *text)
            } else {
                (*text, file)
            };
            let allowed = format!(
                "unset, because {preferred} is set; to unset it for one listener, set \
                 listener.name.NAME.{other} to an empty value"
            );
            return Err(scope.invalid_value(other, allowed));
        }
    }
    Ok(())
}

/// Loads the store that `keys` configure. Also returns the first of them that is set.
fn store(
    scope: &ListenerScope,
    (keys, type_key): (&[&'static str], &str),
    passwords: Passwords<'_>,
) -> Result<(Store, &'static str), ConfigError> {
    let kind = scope.get(type_key)?.unwrap_or("JKS");
    if !["JKS", "PKCS12", "PEM"].contains(&&*kind.to_ascii_uppercase()) {
        return Err(scope.invalid_value(type_key, "JKS, PKCS12 or PEM"));
    }
    let (mut store, mut first) = (Store::default(), None);
    for key in keys {
        if let Some(value) = scope.get(key)? {
            let added = store.add(key, value, passwords);
            added.map_err(|reason| {
                scope.invalid_value(key, format!("a store that can be opened: {reason:#}"))
            })?;
            first.get_or_insert(*key);
        }
    }
    Ok((store, first.unwrap_or(keys[0])))
}

fn identity(scope: &ListenerScope) -> Result<(CertifiedKey, DateTime), ConfigError> {
    let password = scope.get("ssl.keystore.password")?;
    let key_password = scope.get("ssl.key.password")?.or(password).or(Some(""));
    let (store, name) = store(
        scope,
        (&KEYSTORE, "ssl.keystore.type"),
        (password, key_password),
    )?;
    reject_two_sources(scope, &KEYSTORE)?;
    let invalid = |reason: &str| scope.invalid_value(name, format!("a key store with {reason}"));
    let identity = store.into_identity().map_err(invalid)?;
    let leaf = identity.cert.first();
    let leaf = leaf.and_then(|it| Certificate::from_der(it).ok());
    let leaf = leaf.ok_or_else(|| invalid("a well-formed certificate"))?;
    let expires = leaf.tbs_certificate().validity().not_after.to_date_time();
    if has_passed(expires) {
        return Err(invalid(&format!(
            "a valid certificate, but its certificate expired at {expires}"
        )));
    }
    Ok((identity, expires))
}

fn verifier(
    scope: &ListenerScope,
    client_auth: ClientAuth,
) -> Result<Arc<dyn ClientCertVerifier>, ConfigError> {
    reject_two_sources(scope, &TRUSTSTORE)?;
    if client_auth == ClientAuth::None {
        return Ok(Arc::new(NoClientAuth));
    }
    let passwords = (scope.get("ssl.truststore.password")?, None);
    let (store, name) = store(scope, (&TRUSTSTORE, "ssl.truststore.type"), passwords)?;
    let trusted = store.certificates.into_iter().map(Into::into).collect();
    let verifier = ClientVerifier::new(trusted, client_auth == ClientAuth::Required);
    let allowed = "a trust store with a certificate, because ssl.client.auth is set";
    let verifier = verifier.ok_or_else(|| scope.invalid_value(name, allowed))?;
    Ok(Arc::new(verifier))
}
