//! Validates a TLS peer's certificate against a trust store. Only an entry that is a CA may issue
//! certificates. Any other entry matches only itself, so its holder cannot impersonate others.

use std::io;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DistinguishedName, Error, OtherError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage};

use super::certificate::{Certificate, RewrittenCert};
use super::curves::ALGORITHMS;

const NOT_A_CA: &str = "the certificate is not in the trust store, and its issuer is not a CA; \
    add the certificate itself, or reissue the issuer with basicConstraints=CA:TRUE and, if it \
    has keyUsage, keyCertSign";
const IS_A_CA: &str = "the certificate is not in the trust store, and is marked as a CA; add it, \
    or have a trusted CA issue it with basicConstraints=CA:FALSE";
const WRONG_PURPOSE: &str = "the extendedKeyUsage of the certificate or its issuer does not allow \
    this use; reissue it with clientAuth for a client, or serverAuth for a server";
const UNSUPPORTED: &str = "a certificate has an unsupported key or signature algorithm; reissue \
    it with RSA of 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519, and with SHA-256 or stronger";
const BAD_SIGNATURE: &str = "a signature does not match the key of the certificate or its issuer, \
    or an RSA key is not 2048 to 8192 bits long; reissue the certificate";

/// The error for a certificate that cannot be parsed.
pub(super) const MALFORMED: Error = Error::InvalidCertificate(CertificateError::BadEncoding);

/// rustls prints its own error for certificates only in `Debug` form.
fn rejected(reason: &str) -> Error {
    OtherError(Arc::new(io::Error::other(reason))).into()
}

/// Adds the remedy to an error of webpki.
pub(super) fn with_remedy(error: webpki::Error) -> Error {
    use webpki::Error as E;
    match error {
        E::UnknownIssuer => CertificateError::UnknownIssuer.into(),
        E::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }.into()
        }
        E::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }.into()
        }
        E::EndEntityUsedAsCa => rejected(NOT_A_CA),
        E::CaUsedAsEndEntity => rejected(IS_A_CA),
        E::RequiredEkuNotFoundContext(_) => rejected(WRONG_PURPOSE),
        E::UnsupportedSignatureAlgorithmContext(_)
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => rejected(UNSUPPORTED),
        E::InvalidSignatureForPublicKey => rejected(BAD_SIGNATURE),
        other => CertificateError::Other(OtherError(Arc::new(other))).into(),
    }
}

/// The owner of a certificate.
#[derive(Clone, Copy)]
pub(super) enum Peer<'a> {
    Client,
    /// With the host that its certificate must name, if any.
    Server(Option<&'a ServerName<'a>>),
}

#[derive(Debug)]
pub(super) struct TrustStore {
    entries: Vec<CertificateDer<'static>>,
    /// The entries that are CAs.
    roots: RootCertStore,
}

impl TrustStore {
    /// Skips malformed entries, which system stores may have.
    pub(super) fn new(mut entries: Vec<CertificateDer<'static>>) -> Self {
        entries.retain(|entry| Certificate::parse(entry).is_some());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(entries.iter().filter(|it| is_ca(it)).cloned());
        Self { entries, roots }
    }

    fn parsed(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.entries.iter().filter_map(|it| Certificate::parse(it))
    }

    /// The acceptable issuers, to advertise in the handshake. Java and Go clients send no
    /// certificate from another issuer.
    pub(super) fn issuers(&self) -> Vec<DistinguishedName> {
        let name = |it: Certificate<'_>| {
            DistinguishedName::in_sequence(if it.is_ca() {
                it.subject()
            } else {
                it.issuer()
            })
        };
        let mut names: Vec<_> = self.parsed().map(name).collect();
        names.sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
        names.dedup_by(|a, b| a.as_ref() == b.as_ref());
        names
    }

    /// Checks that `end_entity` is an entry, or that a CA among the entries issued it through
    /// `chain`.
    pub(super) fn check(
        &self,
        (end_entity, chain): (&CertificateDer<'_>, &[CertificateDer<'_>]),
        peer: Peer<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (usage, host) = match peer {
            Peer::Client => (KeyUsage::client_auth(), None),
            Peer::Server(host) => (KeyUsage::server_auth(), host),
        };
        let parsed = Certificate::parse(end_entity).ok_or(MALFORMED)?;
        // webpki rejects X.509 version 1 and ignores the common name, so it gets an equivalent
        // version 3 certificate if necessary.
        let rewritten = parsed.rewritten(host.is_some());
        let webpki_der =
            CertificateDer::from(rewritten.as_ref().map_or(&end_entity[..], |it| &it.der[..]));
        if self.contains(end_entity) {
            check_dates(&parsed, now)?;
        } else {
            let all = ALGORITHMS.all.iter();
            let all: Vec<_> = all
                .map(|it| VerifyOriginal(*it, rewritten.as_ref()))
                .collect();
            let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
                all.iter().map(|it| it as _).collect();
            let leaf = EndEntityCert::try_from(&webpki_der).map_err(with_remedy)?;
            // webpki does not check an intermediate's keyUsage.
            let (chain, non_cas): (Vec<_>, Vec<_>) =
                chain.iter().cloned().partition(|it| is_ca(it));
            let mut known = self.entries.iter().chain(&non_cas);
            let is_issuer = |it: &CertificateDer<'_>| {
                Certificate::parse(it).is_some_and(|it| it.subject() == parsed.issuer())
            };
            let path = leaf.verify_for_usage(
                &algorithms,
                &self.roots.roots,
                &chain,
                now,
                usage,
                None,
                None,
            );
            path.map_err(|error| match error {
                webpki::Error::UnknownIssuer if known.any(is_issuer) => rejected(NOT_A_CA),
                error => with_remedy(error),
            })?;
        }
        match host {
            Some(host) => verify_server_name(&ParsedCertificate::try_from(&webpki_der)?, host),
            None => Ok(()),
        }
    }

    pub(super) fn contains(&self, certificate: &[u8]) -> bool {
        self.entries.iter().any(|entry| **entry == *certificate)
    }
}

fn is_ca(certificate: &[u8]) -> bool {
    Certificate::parse(certificate).is_some_and(|it| it.is_ca())
}

fn check_dates(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let validity = certificate.validity().ok_or(MALFORMED)?;
    let [not_before, not_after] = [validity.not_before, validity.not_after]
        .map(|it| UnixTime::since_unix_epoch(it.to_unix_duration()));
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else {
        Ok(())
    }
}

/// Verifies the signature of a rewritten certificate over the bytes that its issuer signed.
#[derive(Debug)]
struct VerifyOriginal<'a>(
    &'static dyn SignatureVerificationAlgorithm,
    Option<&'a RewrittenCert>,
);

impl SignatureVerificationAlgorithm for VerifyOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let rewritten = self.1.filter(|it| it.signed_part == message);
        let message = rewritten.map_or(message, |it| &it.original_signed_part);
        self.0.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
