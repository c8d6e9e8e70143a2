//! The TLS signature algorithms: those of the `ring` crate, and ECDSA with P-521 or SHA-512, which
//! `ring` lacks. Without these, such certificates would be rejected.

use std::sync::LazyLock;

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// The algorithms of the scheme `ECDSA_NISTP521_SHA512`. TLS 1.3 uses only the first. In TLS 1.2 a
/// scheme does not name a curve, so all three apply.
const WITH_SHA512: Algorithms = &[
    &Ecdsa(ECDSA_P521, ECDSA_SHA512),
    &Ecdsa(ECDSA_P384, ECDSA_SHA512),
    &Ecdsa(ECDSA_P256, ECDSA_SHA512),
];
const P521_SHA384: Algorithms = &[&Ecdsa(ECDSA_P521, ECDSA_SHA384)];
const P521_SHA256: Algorithms = &[&Ecdsa(ECDSA_P521, ECDSA_SHA256)];

pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = super::ring().signature_verification_algorithms;
    let schemes = ring.mapping.iter().map(|&(scheme, from_ring)| {
        let extra = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => P521_SHA384,
            _ => &[],
        };
        (scheme, &*[from_ring, extra].concat().leak())
    });
    let schemes = schemes.chain([(SignatureScheme::ECDSA_NISTP521_SHA512, WITH_SHA512)]);
    let all = [ring.all, WITH_SHA512, P521_SHA384, P521_SHA256];
    WebPkiSupportedAlgorithms {
        all: all.concat().leak(),
        mapping: schemes.collect::<Vec<_>>().leak(),
    }
});

/// A curve, and the signature algorithm that names the hash.
#[derive(Debug)]
struct Ecdsa(AlgorithmIdentifier, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = match self.1 {
            it if it == ECDSA_SHA256 => Sha256::digest(message).to_vec(),
            it if it == ECDSA_SHA384 => Sha384::digest(message).to_vec(),
            _ => Sha512::digest(message).to_vec(),
        };
        macro_rules! on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    key.verify_prehash(&hash, &$curve::ecdsa::Signature::from_der(signature)?)
                })
            };
        }
        let outcome = match self.0 {
            it if it == ECDSA_P256 => on!(p256),
            it if it == ECDSA_P384 => on!(p384),
            _ => on!(p521),
        };
        outcome.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

/// Checks the signature of a JWT by ES512 (RFC 7518), given a point on P-521.
pub fn verify_es512(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let outcome = p521::ecdsa::VerifyingKey::from_sec1_bytes(point).and_then(|key| {
        let signature = p521::ecdsa::Signature::from_slice(signature)?;
        key.verify_prehash(&Sha512::digest(message), &signature)
    });
    outcome.is_ok()
}
