//! Custom rustls verifiers for server and client certificates. Unlike the built-in ones, they
//! accept X.509 version 1, and certificates that are themselves in the trust store.

use std::sync::Once;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, PeerMisbehaved, SignatureScheme, crypto,
};
use webpki::RawPublicKeyEntity;

use super::certificate::Certificate;
use super::curves::ALGORITHMS;
use super::trust::{MALFORMED, Peer, TrustStore, with_remedy};

/// Checks a server's certificate as strictly as a client's settings require. The server must always
/// prove that it has the certificate's key, because channel binding relies on that.
#[derive(Debug)]
#[non_exhaustive]
pub struct Verifier {
    trust: TrustStore,
    /// Whether the certificate must be trusted, or issued by a trusted CA.
    pub checks_chain: bool,
    /// Whether it must also name the host.
    pub checks_name: bool,
}

impl Verifier {
    /// Trusts these certificates or, with `None`, those of the system. All checks are on.
    pub fn new(trusted: Option<Vec<CertificateDer<'static>>>) -> Self {
        let trusted = trusted.unwrap_or_else(|| {
            super::watch_system_certificates();
            rustls_native_certs::load_native_certs().certs
        });
        Self {
            trust: TrustStore::new(trusted),
            checks_chain: true,
            checks_name: true,
        }
    }
}

/// Checks a client's certificate, which must be trusted or issued by a trusted CA.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClientVerifier {
    trust: TrustStore,
    issuers: Vec<DistinguishedName>,
    is_required: bool,
    warning: Once,
}

impl ClientVerifier {
    /// `None` if `trusted` has no well-formed certificate. Unless `is_required`, a client may send
    /// no certificate.
    pub fn new(trusted: Vec<CertificateDer<'static>>, is_required: bool) -> Option<Self> {
        let trust = TrustStore::new(trusted);
        let issuers = trust.issuers();
        (!issuers.is_empty()).then(|| Self {
            trust,
            issuers,
            is_required,
            warning: Once::new(),
        })
    }
}

/// The methods that both of rustls's traits have.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12(message, &public_key(certificate)?, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13(message, &public_key(certificate)?, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.checks_chain {
            let peer = Peer::Server(self.checks_name.then_some(name));
            self.trust.check((end_entity, chain), peer, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check((end_entity, chain), Peer::Client, now)?;
        let is_ca = |it: Certificate<'_>| it.is_ca();
        if self.trust.contains(end_entity) && Certificate::parse(end_entity).is_some_and(is_ca) {
            self.warning.call_once(|| {
                tracing::warn!(
                    "a client's own certificate is a trusted CA, so that client can issue a \
                     certificate for any user; replace it with one that has \
                     basicConstraints=CA:FALSE"
                );
            });
        }
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

/// rustls's own functions would parse the whole certificate, and reject version 1.
fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let key = Certificate::parse(certificate).and_then(|it| it.public_key());
    Ok(key.ok_or(MALFORMED)?.into())
}

fn verify_tls12(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = RawPublicKeyEntity::try_from(key).map_err(with_remedy)?;
    let schemes = ALGORITHMS.mapping.iter();
    let algorithms = schemes.filter(|it| it.0 == signature.scheme);
    let mut error = PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into();
    // A scheme has one algorithm for each curve.
    for algorithm in algorithms.flat_map(|it| it.1) {
        match key.verify_signature(*algorithm, message, signature.signature()) {
            Ok(()) => return Ok(HandshakeSignatureValid::assertion()),
            Err(bad @ webpki::Error::InvalidSignatureForPublicKey) => return Err(with_remedy(bad)),
            Err(other) => error = with_remedy(other),
        }
    }
    Err(error)
}

fn verify_tls13(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let outcome = crypto::verify_tls13_signature_with_raw_key(message, key, signature, &ALGORITHMS);
    outcome.map_err(|error| match error {
        Error::InvalidCertificate(rustls::CertificateError::BadSignature) => {
            with_remedy(webpki::Error::InvalidSignatureForPublicKey)
        }
        other => other,
    })
}
