//! The TLS settings of a listener, and the reloading of its key store and trust store.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion, version};
use tokio_rustls::TlsAcceptor;
use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode as _, Encode as _};

use super::given::{BITNAMI_CLIENT_AUTH, Scope};
use super::keystore::{self, Passwords, Store};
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

/// The contents of the files; `None` for one that is not set or cannot be read.
type Files = [Option<Vec<u8>>; 2];

struct Loaded {
    config: Arc<ServerConfig>,
    expires: DateTime,
    /// As of the last attempt.
    files: Files,
    /// Why that attempt failed.
    error: Option<String>,
}

/// The server's side of TLS on one port.
pub(crate) struct Tls {
    scope: Scope,
    client_auth: ClientAuth,
    loaded: RwLock<Loaded>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

fn has_passed(time: DateTime) -> bool {
    time.unix_duration().as_secs() < UnixTime::now().as_secs()
}

impl Tls {
    pub(super) fn new(scope: &Scope, client_auth: ClientAuth) -> Result<Arc<Self>, ConfigError> {
        scope.reject_unsupported(&["ssl.", "security.providers", BITNAMI_CLIENT_AUTH])?;
        Ok(Arc::new(Self {
            loaded: RwLock::new(load(scope, client_auth, files(scope))?),
            scope: scope.clone(),
            client_auth,
        }))
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&self.loaded.read().config).into()
    }

    /// Loads the files again if they have changed, and keeps the old ones if that fails. Blocks.
    pub(crate) fn reload(&self) {
        let files = files(&self.scope);
        if self.loaded.read().files == files {
            return;
        }
        match load(&self.scope, self.client_auth, files.clone()) {
            Ok(loaded) => {
                tracing::info!(expires = %loaded.expires, "reloaded the TLS certificates");
                *self.loaded.write() = loaded;
            }
            Err(error) => {
                tracing::error!(%error, "failed to reload certificates; keeping the old ones");
                let mut loaded = self.loaded.write();
                (loaded.files, loaded.error) = (files, Some(error.to_string()));
            }
        }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let Loaded { expires, error, .. } = &*self.loaded.read();
        let expired = has_passed(*expires).then(|| format!("a certificate expired at {expires}"));
        expired.or_else(|| error.clone())
    }
}

fn files(scope: &Scope) -> Files {
    [KEYSTORE[0], TRUSTSTORE[0]].map(|key| keystore::read_file(scope.get(key).ok()??).ok())
}

fn load(scope: &Scope, client_auth: ClientAuth, files: Files) -> Result<Loaded, ConfigError> {
    let provider = Arc::new(provider(scope)?);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_protocol_versions(&versions(scope)?)
        .map_err(|_| {
            let allowed =
                "a list with an AES-GCM or ChaCha20 suite for one of ssl.enabled.protocols";
            scope.refuse("ssl.cipher.suites", allowed)
        })?;
    let (identity, expires) = identity(scope, &provider)?;
    let config = builder
        .with_client_cert_verifier(verifier(scope, client_auth, provider)?)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    Ok(Loaded {
        config: Arc::new(config),
        expires,
        files,
        error: None,
    })
}

/// The lists of suites and versions only restrict, so a weak entry is left out.
fn provider(scope: &Scope) -> Result<CryptoProvider, ConfigError> {
    let (mut provider, allowed) = (
        store_adapter::tls::provider(),
        scope.list("ssl.cipher.suites")?,
    );
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or_default();
        allowed.is_empty() || allowed.contains(&&*name.replace("TLS13_", "TLS_"))
    });
    Ok(provider)
}

fn versions(scope: &Scope) -> Result<Vec<&'static SupportedProtocolVersion>, ConfigError> {
    let (key, all) = (
        "ssl.enabled.protocols",
        [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)],
    );
    let allowed = scope.list(key)?;
    let enabled = all
        .iter()
        .filter(|it| allowed.is_empty() || allowed.contains(&it.0));
    let enabled: Vec<_> = enabled.map(|it| it.1).collect();
    if enabled.is_empty() {
        return Err(scope.refuse(key, "a list with TLSv1.2 or TLSv1.3"));
    }
    Ok(enabled)
}

/// What these keys hold, and the first of them that is set.
fn store(
    scope: &Scope,
    (keys, type_key): (&[&'static str], &str),
    passwords: Passwords<'_>,
) -> Result<(Store, &'static str), ConfigError> {
    let kind = scope.get(type_key)?.unwrap_or("JKS");
    if !["JKS", "PKCS12", "PEM"].contains(&&*kind.to_ascii_uppercase()) {
        return Err(scope.refuse(type_key, "JKS, PKCS12 or PEM"));
    }
    let (mut store, mut first) = (Store::default(), None);
    for key in keys {
        if let Some(value) = scope.get(key)? {
            let added = store.add(key, value, passwords);
            added
                .map_err(|why| scope.refuse(key, format!("a store that can be opened: {why:#}")))?;
            first.get_or_insert(*key);
        }
    }
    Ok((store, first.unwrap_or(keys[0])))
}

/// rustls would reject the X.509 version 1 certificates that many guides for Kafka create, so the
/// key is compared here.
fn identity(
    scope: &Scope,
    provider: &CryptoProvider,
) -> Result<(CertifiedKey, DateTime), ConfigError> {
    let password = scope.get("ssl.keystore.password")?;
    let key_password = scope.get("ssl.key.password")?.or(password).or(Some(""));
    let (store, name) = store(
        scope,
        (&KEYSTORE, "ssl.keystore.type"),
        (password, key_password),
    )?;
    let refuse = |why: &str| scope.refuse(name, format!("a key store with {why}"));
    let (Some(key), Some(own)) = (store.key, store.certificates.first()) else {
        return Err(refuse(
            "a private key and its certificate, because TLS is in use",
        ));
    };
    let key = PrivateKeyDer::try_from(key).ok();
    let key = key.and_then(|key| provider.key_provider.load_private_key(key).ok());
    let key = key.ok_or_else(|| {
        refuse("an RSA key of 2048 to 4096 bits, or a P-256, P-384 or Ed25519 key")
    })?;
    let own = Certificate::from_der(own).map_err(|_| refuse("a well-formed certificate"))?;
    let own = own.tbs_certificate();
    let public = own.subject_public_key_info().to_der().ok();
    if key
        .public_key()
        .is_some_and(|it| Some(it.to_vec()) != public)
    {
        return Err(refuse("the key's own certificate first"));
    }
    let expires = own.validity().not_after.to_date_time();
    if has_passed(expires) {
        return Err(refuse(&format!(
            "a valid certificate, but its certificate expired at {expires}"
        )));
    }
    let chain = store.certificates.into_iter().map(Into::into);
    Ok((CertifiedKey::new(chain.collect(), key), expires))
}

fn verifier(
    scope: &Scope,
    client_auth: ClientAuth,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, ConfigError> {
    if client_auth == ClientAuth::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let passwords = (scope.get("ssl.truststore.password")?, None);
    let (store, name) = store(scope, (&TRUSTSTORE, "ssl.truststore.type"), passwords)?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(store.certificates.into_iter().map(CertificateDer::from));
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
    if client_auth == ClientAuth::Requested {
        builder = builder.allow_unauthenticated();
    }
    let allowed = "a trust store with a certificate, because ssl.client.auth is set";
    builder.build().map_err(|_| scope.refuse(name, allowed))
}
