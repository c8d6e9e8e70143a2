//! TLS for every port and every client: the algorithms, and which certificates are trusted.

mod certificate;
mod curves;
mod trust;
mod verifiers;

use std::env;

use rustls::crypto::{self, CryptoProvider};
use rustls::{SupportedProtocolVersion, version};

pub use self::curves::verify_es512;
pub use self::verifiers::{ClientVerifier, Verifier};
use crate::runtime::reload;

/// The CA bundles of Debian and Alpine, of Red Hat, and of SUSE.
const SYSTEM_BUNDLES: &str =
    "/etc/ssl/certs/ca-certificates.crt:/etc/pki/tls/certs/ca-bundle.crt:/etc/ssl/ca-bundle.pem";

/// Makes the [`reload::Reloading`] value that is being built follow the system's certificates.
pub(crate) fn watch_system_certificates() {
    let bundles = env::var_os("SSL_CERT_FILE").unwrap_or_else(|| SYSTEM_BUNDLES.into());
    for paths in env::var_os("SSL_CERT_DIR").into_iter().chain([bundles]) {
        env::split_paths(&paths).for_each(|path| reload::watch(&path));
    }
}

/// The cryptography of every TLS connection.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *curves::ALGORITHMS,
        ..ring()
    }
}

#[allow(
    deprecated,
    reason = "the post-quantum provider takes minutes to build"
)]
fn ring() -> CryptoProvider {
    crypto::ring::default_provider()
}

/// The provider with only the cipher suites that have these IANA names; all if there is no name.
pub fn provider_with_suites(names: &[&str]) -> CryptoProvider {
    let mut provider = provider();
    provider.cipher_suites.retain(|suite| {
        let name = suite.suite().as_str().unwrap_or_default();
        // rustls prefixes TLS 1.3 suites with `TLS13_`, and IANA with `TLS_`.
        names.is_empty() || names.contains(&&*name.replace("TLS13_", "TLS_"))
    });
    provider
}

/// The supported versions among names such as `TLSv1.3`; all if there is no name.
pub fn versions(names: &[&str]) -> Vec<&'static SupportedProtocolVersion> {
    let all = [("TLSv1.3", &version::TLS13), ("TLSv1.2", &version::TLS12)].into_iter();
    let enabled = all.filter(|it| names.is_empty() || names.contains(&it.0));
    enabled.map(|it| it.1).collect()
}
