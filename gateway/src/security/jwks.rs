//! The public signing keys of a JSON Web Key Set (RFC 7517), read as leniently as Kafka reads them.

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, URL_SAFE_NO_PAD};
use ring::signature::{self as schemes, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use store_adapter::tls::verify_es512;

const RSA_ALGORITHMS: &[&str] = &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The algorithm that the issuer intends it for.
    pub(super) intended: Option<String>,
    /// The algorithms that its type and curve allow.
    pub(super) algorithms: &'static [&'static str],
    public: PublicKey,
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    Point(Vec<u8>),
}

#[derive(Default)]
pub(super) struct KeySet {
    pub(super) keys: Vec<Key>,
    /// The other entries, each with the reason.
    pub(super) skipped: Vec<String>,
}

impl KeySet {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let json: Value = serde_json::from_str(text).context("it is not JSON")?;
        let entries = json["keys"].as_array().context("it has no list of keys")?;
        let mut set = Self::default();
        for entry in entries {
            match Key::parse(entry) {
                Ok(key) => set.keys.push(key),
                Err(reason) => set.skipped.push(format!("kid {}: {reason}", entry["kid"])),
            }
        }
        Ok(set)
    }
}

/// Decodes a member in either base64 alphabet, with or without padding and line breaks.
fn bytes(entry: &Value, name: &str) -> Result<Vec<u8>> {
    let invalid = || format!("{name} is missing or is not base64");
    let text = entry[name].as_str().with_context(invalid)?;
    let mut text = text.replace('+', "-").replace('/', "_");
    text.retain(|it| it != '=' && !it.is_whitespace());
    BASE64.decode(text).with_context(invalid)
}

/// A big-endian integer without leading zeros, which some issuers add and others drop.
fn integer(entry: &Value, name: &str) -> Result<Vec<u8>> {
    let bytes = bytes(entry, name)?.into_iter();
    Ok(bytes.skip_while(|it| *it == 0).collect())
}

fn rsa(entry: &Value) -> Result<PublicKey> {
    let (n, e) = (integer(entry, "n")?, integer(entry, "e")?);
    let bits = 8 * n.len() - n.first().map_or(0, |it| it.leading_zeros() as usize);
    ensure!(
        (2048..=8192).contains(&bits),
        "an RSA key must have 2048 to 8192 bits, but it has {bits}"
    );
    Ok(PublicKey::Rsa(RsaPublicKeyComponents { n, e }))
}

/// An uncompressed point (SEC 1), whose coordinates have `len` bytes each.
fn point(entry: &Value, len: usize) -> Result<PublicKey> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = integer(entry, name)?;
        ensure!(coordinate.len() <= len, "{name} is too large for the curve");
        point.resize(point.len() + len - coordinate.len(), 0);
        point.extend(coordinate);
    }
    Ok(PublicKey::Point(point))
}

impl Key {
    fn parse(entry: &Value) -> Result<Self> {
        let (text, operations) = (
            |name: &str| entry[name].as_str(),
            entry["key_ops"].as_array(),
        );
        // SPIFFE marks its signing keys with `jwt-svid`.
        ensure!(
            text("use").is_none_or(|it| matches!(it, "sig" | "jwt-svid"))
                && operations.is_none_or(|it| it.contains(&"verify".into())),
            "it is not for verifying signatures"
        );
        let (algorithms, public) = match (text("kty"), text("crv")) {
            (Some("RSA"), _) => (RSA_ALGORITHMS, rsa(entry)?),
            (Some("EC"), Some("P-256")) => (&["ES256"][..], point(entry, 32)?),
            (Some("EC"), Some("P-384")) => (&["ES384"][..], point(entry, 48)?),
            (Some("EC"), Some("P-521")) => (&["ES512"][..], point(entry, 66)?),
            (Some("OKP"), Some("Ed25519")) => {
                let x = bytes(entry, "x")?;
                ensure!(x.len() == 32, "x must have 32 bytes");
                (&["EdDSA"][..], PublicKey::Point(x))
            }
            (Some("oct"), _) => bail!("anyone who can read a symmetric key could sign with it"),
            _ => bail!("only RSA, P-256, P-384, P-521 and Ed25519 keys are supported"),
        };
        Ok(Self {
            id: text("kid").map(str::to_owned),
            intended: text("alg").map(str::to_owned),
            algorithms,
            public,
        })
    }

    /// Checks a signature in base64, by one of this key's algorithms.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &str) -> bool {
        let Ok(signature) = &URL_SAFE_NO_PAD.decode(signature) else {
            return false;
        };
        match &self.public {
            PublicKey::Rsa(key) => {
                let scheme = match algorithm {
                    "RS256" => &schemes::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &schemes::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &schemes::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &schemes::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &schemes::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &schemes::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };
                key.verify(scheme, message, signature).is_ok()
            }
            PublicKey::Point(point) => {
                let scheme: &dyn schemes::VerificationAlgorithm = match algorithm {
                    "ES256" => &schemes::ECDSA_P256_SHA256_FIXED,
                    "ES384" => &schemes::ECDSA_P384_SHA384_FIXED,
                    "EdDSA" => &schemes::ED25519,
                    // ring lacks this algorithm.
                    "ES512" => return verify_es512(point, message, signature),
                    _ => return false,
                };
                UnparsedPublicKey::new(scheme, point)
                    .verify(message, signature)
                    .is_ok()
            }
        }
    }
}
