//! Client TLS connections, with the trust store and key store that a properties file configures.

use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use gateway_formats::keystore::{Passwords, Store};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use store_adapter::tls::{Verifier, provider_with_suites, versions};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Properties;
use crate::error::ClientError;

/// The config keys of a store: Java's, then librdkafka's. Java's first key names a file, and the
/// others are inline alternatives to it.
const KEYSTORE: [&[&str]; 2] = [
    &[
        "ssl.keystore.location",
        "ssl.keystore.certificate.chain",
        "ssl.keystore.key",
    ],
    &[
        "ssl.certificate.location",
        "ssl.certificate.pem",
        "ssl.key.location",
        "ssl.key.pem",
    ],
];
const TRUSTSTORE: [&[&str]; 2] = [
    &["ssl.truststore.location", "ssl.truststore.certificates"],
    &["ssl.ca.location", "ssl.ca.pem"],
];
/// The other keys that are applied.
const APPLIED_KEYS: [&str; 8] = [
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.password",
    "ssl.truststore.type",
];
/// Keys that only a broker uses, or that choose between equivalent parts of Java or OpenSSL.
const IGNORED_KEYS: [&str; 9] = [
    "ssl.ca.certificate.stores",
    "ssl.client.auth",
    "ssl.keymanager.algorithm",
    "ssl.principal.mapping.rules",
    "ssl.protocol",
    "ssl.provider",
    "ssl.providers",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

#[derive(Debug, Clone)]
pub(crate) struct Tls {
    config: Arc<ClientConfig>,
    /// The advice for a certificate of an unknown CA.
    trust_advice: &'static str,
}

impl Tls {
    pub(super) fn new(properties: &Properties) -> Result<Self, String> {
        let known = [&KEYSTORE[..], &TRUSTSTORE, &[&APPLIED_KEYS, &IGNORED_KEYS]].concat();
        let known = known.concat();
        properties.reject_unsupported("ssl.", |key| known.contains(&key))?;
        let config = config(properties).map_err(|error| format!("{error:#}"))?;
        Ok(Self {
            config: Arc::new(config),
            trust_advice: "; add its CA to ssl.truststore.location or ssl.ca.location \
                           (--admin: SSL_CERT_FILE)",
        })
    }

    pub(super) fn has_certificate(&self) -> bool {
        self.config.client_auth_cert_resolver.has_certs()
    }

    /// For an identity provider, which has its own `ssl.` settings.
    pub(crate) fn for_https(
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        Ok(Self {
            trust_advice: "; add its CA to SSL_CERT_FILE or, for a token endpoint, to \
                           https.ca.location or ssl.truststore.location in sasl.jaas.config",
            ..Self::new(&Properties(settings.into_iter().collect()))?
        })
    }

    pub(super) fn for_registry(properties: &Properties) -> Result<Self, String> {
        Ok(Self {
            trust_advice: "; add its CA to schema.registry.ssl.truststore.location or \
                           schema.registry.ssl.ca.location",
            ..Self::new(properties)?
        })
    }

    /// Trusts the system's certificates, or those of `SSL_CERT_FILE`. A loopback connection is not
    /// verified: it cannot leave the host, and certificates rarely name that address.
    pub(crate) fn for_admin_port(is_local: bool) -> Result<Self, String> {
        let key = "enable.ssl.certificate.verification".to_owned();
        Self::new(&Properties([(key, (!is_local).to_string())].into()))
    }

    pub(crate) async fn connect(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, ClientError> {
        let failed = |reason: String| {
            let advice = advice(&reason, self.trust_advice);
            ClientError::Unreachable(format!(
                "TLS handshake with {address} failed: {reason}{advice}"
            ))
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| failed(error.to_string()))?;
        let connected = TlsConnector::from(Arc::clone(&self.config)).connect(name, stream);
        connected.await.map_err(|error| failed(error.to_string()))
    }
}

const CLOSED_ADVICE: &str =
    "; check that the listener uses TLS, and that max.connections.per.ip is not reached";

fn advice(error: &str, trust_advice: &'static str) -> &'static str {
    let known = [
        ("UnknownIssuer", trust_advice),
        (
            "not valid for",
            "; reissue it with the host as a subject alternative name",
        ),
        ("UnsupportedCertVersion", "; reissue it as X.509 version 3"),
        ("eof", CLOSED_ADVICE),
        ("Connection reset", CLOSED_ADVICE),
    ];
    let found = known.into_iter().find(|(part, _)| error.contains(part));
    found.map_or("", |(_, advice)| advice)
}

fn config(properties: &Properties) -> Result<ClientConfig> {
    let is_one_of = |key: &str, values: &[&str]| {
        let value = properties
            .0
            .get(key)
            .map(|value| value.trim().to_ascii_lowercase());
        value.is_some_and(|value| values.contains(&value.as_str()))
    };
    let mut verifier = Verifier::new(trusted_certificates(properties)?);
    verifier.checks_chain = !is_one_of("enable.ssl.certificate.verification", &["false"]);
    verifier.checks_name = !is_one_of("ssl.endpoint.identification.algorithm", &["", "none"]);
    for key in ["ssl.keystore.type", "ssl.truststore.type"] {
        ensure!(
            properties.get(&[key]).is_none() || is_one_of(key, &["jks", "pkcs12", "pem"]),
            "{key} must be JKS, PKCS12 or PEM"
        );
    }
    let versions = versions(&properties.list("ssl.enabled.protocols"));
    ensure!(
        !versions.is_empty(),
        "ssl.enabled.protocols must be a list with TLSv1.2 or TLSv1.3"
    );
    let provider = provider_with_suites(&properties.list("ssl.cipher.suites"));
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&versions)
        .ok()
        .context(
            "ssl.cipher.suites must be a list with an AES-GCM or ChaCha20 suite for one of \
             ssl.enabled.protocols, by names such as TLS_AES_256_GCM_SHA384",
        )?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let password = properties.get(&["ssl.keystore.password"]);
    let key_password = properties.get(&["ssl.key.password"]).or(password);
    let Some(identity) = load(properties, KEYSTORE, (password, key_password.or(Some(""))))? else {
        return Ok(builder.with_no_client_auth());
    };
    let identity = identity.into_identity();
    let identity =
        identity.map_err(|reason| anyhow!("the client's key store must have {reason}"))?;
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
}

/// The configured certificates, if any.
fn trusted_certificates(properties: &Properties) -> Result<Option<Vec<CertificateDer<'static>>>> {
    let password = properties.get(&["ssl.truststore.password"]);
    let Some(store) = load(properties, TRUSTSTORE, (password, None))? else {
        return Ok(None);
    };
    ensure!(
        !store.certificates.is_empty(),
        "the trust store has no certificate"
    );
    Ok(Some(
        store.certificates.into_iter().map(Into::into).collect(),
    ))
}

/// Merges the inline values and files of these config keys into one store; `None` if none is set.
fn load(
    properties: &Properties,
    [java, librdkafka]: [&[&str]; 2],
    passwords: Passwords<'_>,
) -> Result<Option<Store>> {
    let is_set = |key: &str| properties.get(&[key]).is_some();
    for text in &java[1..] {
        let file = java[0];
        ensure!(
            !(is_set(file) && is_set(text)),
            "{file} and {text} are both set; remove one"
        );
    }
    let mut merged: Option<Store> = None;
    for key in java.iter().chain(librdkafka) {
        // `probe` is librdkafka's word for the system's certificates.
        let Some(value) = properties.get(&[key]).filter(|value| *value != "probe") else {
            continue;
        };
        let added = merged.get_or_insert_default().add(key, value, passwords);
        let path = key.ends_with(".location").then(|| format!("={value}"));
        added.with_context(|| format!("{key}{}", path.unwrap_or_default()))?;
    }
    Ok(merged)
}
