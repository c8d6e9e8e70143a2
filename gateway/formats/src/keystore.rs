//! Certificates and keys in PEM, PKCS12 and JKS. The content determines the format, because
//! `keytool` writes PKCS12 into files named `.jks`.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf;
use p12_keystore::Pkcs12Archive;
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::der::{self, AnyRef, Decode as _, Reader as _};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use store_adapter::runtime::reload;

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const FILE_MIB_MAX: u64 = 8;
const DER_SEQUENCE: u8 = 0x30;
const CONVERT_HINT: &str = "convert it with `openssl pkcs8 -topk8 -v2 aes256`";

/// The content of a store, in DER.
#[derive(Default)]
#[non_exhaustive]
#[allow(missing_debug_implementations, reason = "it holds a key")]
pub struct Store {
    /// The certificate of the key comes first.
    pub certificates: Vec<Vec<u8>>,
    /// The first private key.
    pub key: Option<Vec<u8>>,
}

/// The passwords of a store and of its key. Without the latter it is read as a trust store: keys
/// are not decrypted and, as in Java, a key's entry adds its certificate but not the issuers.
pub type Passwords<'a> = (Option<&'a str>, Option<&'a str>);

impl Store {
    /// Adds the certificates and key in a config's `value`, or in the file at that path if `key`
    /// ends in `.location`.
    ///
    /// # Errors
    /// If that cannot be read. The error shows no secret.
    pub fn add(&mut self, key: &str, value: &str, passwords: Passwords<'_>) -> Result<()> {
        let store = if key.ends_with(".location") {
            read(&reload::read(Path::new(value), FILE_MIB_MAX)?, passwords)?
        } else {
            read(value.as_bytes(), passwords)?
        };
        self.certificates.extend(store.certificates);
        self.key = self.key.take().or(store.key);
        let pair = self.key.as_ref().zip(self.certificates.first());
        let full_key = pair.and_then(|(key, certificate)| with_public_key(key, certificate));
        self.key = full_key.or(self.key.take());
        Ok(())
    }

    /// The key with its certificates. Unlike rustls, it accepts the X.509 version 1 certificates
    /// that many guides for Kafka create.
    ///
    /// # Errors
    /// Text that completes "it must be a key store with".
    pub fn into_identity(self) -> Result<CertifiedKey, &'static str> {
        use x509_cert::der::{Decode as _, Encode as _};
        let (Some(key), Some(leaf)) = (self.key, self.certificates.first()) else {
            return Err("a private key and its certificate, because TLS is in use");
        };
        let keys = store_adapter::tls::provider().key_provider;
        let key = PrivateKeyDer::try_from(key).ok();
        let key = key.and_then(|key| keys.load_private_key(key).ok());
        let key = key.ok_or("an RSA key of 2048 to 4096 bits, or a P-256, P-384 or Ed25519 key")?;
        let leaf =
            x509_cert::Certificate::from_der(leaf).map_err(|_| "a well-formed certificate")?;
        let public = leaf.tbs_certificate().subject_public_key_info().to_der();
        if (key.public_key()).is_some_and(|it| Some(it.to_vec()) != public.ok()) {
            return Err("the key's own certificate first");
        }
        let chain = self.certificates.into_iter().map(Into::into);
        Ok(CertifiedKey::new(chain.collect(), key))
    }
}

/// Java leaves the public key out of a P-256 or P-384 key, and ring needs it. The result is an
/// `ECPrivateKey` of RFC 5915.
fn with_public_key(key: &[u8], certificate: &[u8]) -> Option<Vec<u8>> {
    use x509_cert::der::{AnyRef, Decode as _, Encode as _, Tag};
    let fields = [32, 48].into_iter().find_map(|len: u8| {
        let tail = key.get(key.len().checked_sub(usize::from(len) + 7)?..)?;
        // DER for `SEQUENCE { INTEGER 1, OCTET STRING key }`: 7 bytes, then only the private key.
        let is_bare = tail.starts_with(&[DER_SEQUENCE, len + 5, 2, 1, 1, 4, len]);
        is_bare.then(|| &tail[2..])
    })?;
    let certificate = x509_cert::Certificate::from_der(certificate).ok()?;
    let public = certificate.tbs_certificate().subject_public_key_info();
    let public = public.subject_public_key.to_der().ok()?;
    // 0xa1 is the tag of the optional `publicKey` field.
    let fields = [fields, &[0xa1, u8::try_from(public.len()).ok()?], &public].concat();
    AnyRef::new(Tag::Sequence, &fields).ok()?.to_der().ok()
}

/// Parses a store.
///
/// # Errors
/// If it is malformed, or a password is wrong.
pub fn read(bytes: &[u8], passwords: Passwords<'_>) -> Result<Store> {
    match bytes {
        _ if bytes.starts_with(&JKS_MAGIC) => jks(bytes, passwords),
        [DER_SEQUENCE, 0x80..=0x84, ..] => pkcs12(bytes, passwords),
        // Dropping zero bytes also reads UTF-16.
        _ => pem(
            &String::from_utf8_lossy(bytes).replace('\0', ""),
            passwords.1,
        ),
    }
}

/// Also reads PEM without line breaks, as a properties file yields it.
fn pem(text: &str, password: Option<&str>) -> Result<Store> {
    let mut store = Store::default();
    for block in text.replace("\\n", "\n").split("-----BEGIN ").skip(1) {
        let (label, rest) = block.split_once("-----").context("malformed PEM")?;
        let (body, _) = rest
            .split_once("-----END")
            .context("a PEM block has no end; in a properties file, end its lines with \\")?;
        ensure!(
            !body.contains("Proc-Type"),
            "the key uses legacy encryption; {CONVERT_HINT}"
        );
        let der = STANDARD.decode(body.split_whitespace().collect::<String>());
        let der = der.ok().context("malformed PEM")?;
        match (label, password) {
            ("CERTIFICATE", _) => store.certificates.push(der),
            ("ENCRYPTED PRIVATE KEY", Some(password)) => {
                let key = EncryptedPrivateKeyInfoRef::try_from(&der[..]).ok();
                let key =
                    key.with_context(|| format!("unsupported key encryption; {CONVERT_HINT}"))?;
                let key = key
                    .decrypt(password)
                    .ok()
                    .context("ssl.key.password is wrong")?;
                store.key = Some(key.as_bytes().to_vec());
            }
            ("PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY", _) => store.key = Some(der),
            _ => {}
        }
    }
    Ok(store)
}

fn pkcs12(bytes: &[u8], (password, key_password): Passwords<'_>) -> Result<Store> {
    let password = password.unwrap_or_default();
    let archive = Pkcs12Archive::from_pkcs12(bytes, password);
    let mut archive = archive.context("wrong password, or not a PKCS12 store")?;
    ensure!(
        key_password.is_none_or(|it| it == password),
        "ssl.key.password is wrong; the key in a PKCS12 store has the store's password"
    );
    let key = archive.keys.first();
    let id = key.and_then(|key| Some(key.local_key_id.clone()?.0));
    archive.certs.sort_by_key(|bag| bag.local_key_id != id);
    if key_password.is_none() && id.is_some() {
        (archive.certs).retain(|bag| bag.trusted || bag.local_key_id.is_some());
    }
    Ok(Store {
        certificates: archive
            .certs
            .iter()
            .map(|bag| bag.cert.as_der().to_vec())
            .collect(),
        key: key.map(|bag| bag.key.as_der().to_vec()),
    })
}

fn jks(bytes: &[u8], (password, key_password): Passwords<'_>) -> Result<Store> {
    let split = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>();
    let (mut rest, checksum) = split.context("the JKS store is truncated")?;
    if let Some(password) = password {
        // The JKS format mixes this fixed phrase into its checksum.
        let expected = sha1(password, &[b"Mighty Aphrodite", rest].concat());
        ensure!(
            expected == checksum,
            "wrong password, or the JKS store is corrupt"
        );
    }
    let mut store = Store::default();
    take(&mut rest, 8)?; // Magic and version.
    for _ in 0..rest.try_get_u32()? {
        let tag = rest.try_get_u32()?;
        skip_name(&mut rest)?;
        take(&mut rest, 8)?; // Creation time.
        // Tag 1 is a private key with its chain, and tag 2 a trusted certificate.
        match tag {
            1 => {
                let key = length_prefixed(&mut rest)?;
                let chain = (0..rest.try_get_u32()?).map(|_| certificate(&mut rest));
                let chain: Vec<_> = chain.collect::<Result<_>>()?;
                if let (None, Some(password)) = (&store.key, key_password) {
                    store.key = Some(jks_key(key, password)?);
                    store.certificates.splice(..0, chain);
                } else if key_password.is_none() {
                    store.certificates.extend(chain.into_iter().take(1));
                } else {
                    store.certificates.extend(chain);
                }
            }
            2 => store.certificates.push(certificate(&mut rest)?),
            _ => bail!("the JKS store has an entry of unknown type {tag}"),
        }
    }
    Ok(store)
}

/// A JKS key is a salt, the key XORed with a chain of digests, and a digest of the plain key.
fn jks_key(info: &[u8], password: &str) -> Result<Vec<u8>> {
    let protected = AnyRef::from_der(info).and_then(|info| {
        info.sequence(|fields| {
            let _algorithm: AnyRef<'_> = fields.decode()?;
            Ok::<_, der::Error>(fields.decode::<AnyRef<'_>>()?.value())
        })
    });
    let parts = protected.ok().and_then(|protected| {
        let (salt, rest) = protected.split_first_chunk::<SHA1_OUTPUT_LEN>()?;
        Some((salt, rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?))
    });
    let (salt, (encrypted, checksum)) = parts.context("malformed key in the JKS store")?;
    let digests = std::iter::successors(Some(salt.to_vec()), |last| Some(sha1(password, last)));
    let key: Vec<u8> = encrypted
        .iter()
        .zip(digests.skip(1).flatten())
        .map(|(a, b)| a ^ b)
        .collect();
    ensure!(
        sha1(password, &key) == checksum,
        "ssl.key.password is wrong"
    );
    Ok(key)
}

fn sha1(password: &str, data: &[u8]) -> Vec<u8> {
    let password = password.encode_utf16().flat_map(u16::to_be_bytes);
    let both: Vec<u8> = password.chain(data.iter().copied()).collect();
    digest(&SHA1_FOR_LEGACY_USE_ONLY, &both).as_ref().to_vec()
}

fn certificate(rest: &mut &[u8]) -> Result<Vec<u8>> {
    skip_name(rest)?;
    Ok(length_prefixed(rest)?.to_vec())
}

fn skip_name(rest: &mut &[u8]) -> Result<()> {
    let len = rest.try_get_u16()?;
    take(rest, len.into()).map(drop)
}

fn length_prefixed<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let len = rest.try_get_u32()?;
    take(rest, len.try_into()?)
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    rest.split_off(..len).context("the JKS store is truncated")
}
