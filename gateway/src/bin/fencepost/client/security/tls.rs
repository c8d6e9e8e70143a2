//! TLS connections, with the trust and the client certificate of a properties file.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use gateway::config::keystore::{Passwords, Store};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use store_adapter::tls::{Verifier, provider};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Properties;
use crate::output::Failure;

#[derive(Debug, Clone)]
pub(in crate::client) struct Tls(Arc<ClientConfig>);

impl Tls {
    pub(super) fn new(properties: &Properties) -> Result<Self, String> {
        let config = config(properties).map_err(|error| format!("{error:#}"))?;
        Ok(Self(Arc::new(config)))
    }

    /// Trusts the system's certificates, or those of `SSL_CERT_FILE`. A local port needs no proof,
    /// and its certificate rarely names the loopback address.
    pub(in crate::client) fn for_admin_port(is_local: bool) -> Result<Self, String> {
        let key = "enable.ssl.certificate.verification".to_owned();
        Self::new(&Properties([(key, (!is_local).to_string())].into()))
    }

    pub(in crate::client) async fn connect(
        &self,
        address: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, Failure> {
        let failed = |why: String| {
            let advice = advice(&why);
            Failure::Unreachable(format!(
                "TLS handshake with {address} failed: {why}{advice}"
            ))
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| failed(error.to_string()))?;
        let connected = TlsConnector::from(Arc::clone(&self.0)).connect(name, stream);
        connected.await.map_err(|error| failed(error.to_string()))
    }
}

fn advice(error: &str) -> &'static str {
    let known = [
        (
            "UnknownIssuer",
            "; add its CA to ssl.truststore.location or ssl.ca.location (--admin: SSL_CERT_FILE)",
        ),
        (
            "not valid for",
            "; the name must be a subject alternative name, as the CN is ignored",
        ),
        ("UnsupportedCertVersion", "; reissue it as X.509 version 3"),
        ("eof", "; check that the listener uses TLS"),
    ];
    let found = known.into_iter().find(|(part, _)| error.contains(part));
    found.map_or("", |(_, advice)| advice)
}

fn config(properties: &Properties) -> Result<ClientConfig> {
    let is = |key: &str, values: &[&str]| {
        let value = properties
            .0
            .get(key)
            .map(|value| value.trim().to_ascii_lowercase());
        value.is_some_and(|value| values.contains(&value.as_str()))
    };
    let mut verifier = Verifier::new(trusted(properties)?);
    verifier.checks_chain = !is("enable.ssl.certificate.verification", &["false"]);
    verifier.checks_name = !is("ssl.endpoint.identification.algorithm", &["", "none"]);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let password = properties.get(&["ssl.keystore.password"]);
    let key_password = properties.get(&["ssl.key.password"]).or(password);
    let keys = [
        "ssl.keystore.location",
        "ssl.keystore.certificate.chain",
        "ssl.keystore.key",
        "ssl.certificate.location",
        "ssl.certificate.pem",
        "ssl.key.location",
        "ssl.key.pem",
    ];
    let Some(own) = load(properties, &keys, (password, key_password.or(Some(""))))? else {
        return Ok(builder.with_no_client_auth());
    };
    let key = own
        .key
        .context("the client certificate has no private key")?;
    let key = PrivateKeyDer::try_from(key).map_err(anyhow::Error::msg)?;
    let chain = own.certificates.into_iter().map(Into::into).collect();
    builder
        .with_client_auth_cert(chain, key)
        .context("invalid client certificate or key")
}

/// The configured certificates, if any.
fn trusted(properties: &Properties) -> Result<Option<Vec<CertificateDer<'static>>>> {
    let keys = [
        "ssl.truststore.location",
        "ssl.truststore.certificates",
        "ssl.ca.location",
        "ssl.ca.pem",
    ];
    let password = properties.get(&["ssl.truststore.password"]);
    let Some(store) = load(properties, &keys, (password, None))? else {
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

/// Merges what these keys hold or point to; `None` if none is set.
fn load(properties: &Properties, keys: &[&str], passwords: Passwords<'_>) -> Result<Option<Store>> {
    let mut all: Option<Store> = None;
    for key in keys {
        // `probe` is librdkafka's word for the system's certificates.
        let Some(value) = properties.get(&[key]).filter(|value| *value != "probe") else {
            continue;
        };
        let added = all.get_or_insert_default().add(key, value, passwords);
        let path = key.ends_with(".location").then(|| format!("={value}"));
        added.with_context(|| format!("{key}{}", path.unwrap_or_default()))?;
    }
    Ok(all)
}
