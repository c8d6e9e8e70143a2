//! SASL PLAIN (RFC 4616) and SCRAM (RFC 5802), as a client.

use std::num::NonZeroU32;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;
use ring::{digest, hmac, pbkdf2};

use super::Properties;
use crate::client::connection::Connection;
use crate::output::{check, check_said};

/// Kafka allows 4,096 to 16,384 iterations. The upper bound here only limits the time spent.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=1_000_000;

type Hash = (hmac::Algorithm, pbkdf2::Algorithm);

#[derive(Clone)]
pub(in crate::client) struct Sasl {
    mechanism: &'static str,
    /// `None` for PLAIN.
    hash: Option<Hash>,
    pub(super) username: String,
    pub(super) password: String,
}

impl std::fmt::Debug for Sasl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.mechanism)
    }
}

impl Sasl {
    pub(super) fn new(properties: &Properties) -> Result<Self, String> {
        let named = properties
            .get(&["sasl.mechanism", "sasl.mechanisms"])
            .unwrap_or_default();
        let mut mechanisms = [
            ("PLAIN", None),
            (
                "SCRAM-SHA-256",
                Some((hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256)),
            ),
            (
                "SCRAM-SHA-512",
                Some((hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512)),
            ),
        ]
        .into_iter();
        let (mechanism, hash) = mechanisms
            .find(|(name, _)| name.eq_ignore_ascii_case(named))
            .ok_or("sasl.mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")?;
        let jaas = jaas_words(properties.get(&["sasl.jaas.config"]).unwrap_or_default());
        let option = |name: &str| {
            let own = properties
                .get(&[&format!("sasl.{name}")])
                .map(str::to_owned);
            let found = jaas
                .windows(3)
                .find(|words| words[0] == name && words[1] == "=");
            own.or_else(|| Some(found?[2].clone()))
                .ok_or_else(|| format!("set sasl.{name}, or {name} in sasl.jaas.config"))
        };
        Ok(Self {
            mechanism,
            hash,
            username: option("username")?,
            password: option("password")?,
        })
    }

    pub(in crate::client) async fn authenticate(&self, connection: &mut Connection) -> Result<()> {
        let mechanism = StrBytes::from_static_str(self.mechanism);
        let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
        let response = connection.call(&request, 1).await?;
        let offered: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
        check(response.error_code, || {
            format!(
                "{} (the listener offers: {})",
                self.mechanism,
                offered.join(", ")
            )
        })?;
        let Some(hash) = self.hash else {
            let token = format!("\0{}\0{}", self.username, self.password);
            return self.exchange(connection, token).await.map(drop);
        };
        let nonce = uuid::Uuid::new_v4().simple().to_string();
        let name = self.username.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={name},r={nonce}");
        let challenge = self.exchange(connection, format!("n,,{first}")).await?;
        let (last, expected) = prove(hash, &self.password, (&first, &nonce), &challenge)?;
        let outcome = self.exchange(connection, last).await?;
        ensure!(
            attribute(&outcome, "v=")? == expected,
            "the server's SCRAM signature is wrong, so it does not know the password"
        );
        Ok(())
    }

    async fn exchange(&self, connection: &mut Connection, token: String) -> Result<String> {
        let version = connection.version::<SaslAuthenticateRequest>(i16::MAX)?;
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        let response = connection.call(&request, version).await?;
        let user = || format!("user {}", self.username);
        check_said(response.error_code, response.error_message.as_ref(), user)?;
        Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
    }
}

/// The client's final message, and the signature that the server must respond with.
fn prove(
    (mac, derivation): Hash,
    password: &str,
    (first, nonce): (&str, &str),
    challenge: &str,
) -> Result<(String, String)> {
    let both = attribute(challenge, "r=")?;
    ensure!(
        both.starts_with(nonce),
        "the server changed the SCRAM nonce"
    );
    let salt = STANDARD
        .decode(attribute(challenge, "s=")?)
        .ok()
        .context("invalid SCRAM salt")?;
    let iterations: NonZeroU32 = attribute(challenge, "i=")?.parse()?;
    ensure!(
        ITERATIONS.contains(&iterations.get()),
        "{iterations} SCRAM iterations are not allowed"
    );
    let mut salted = vec![0; mac.digest_algorithm().output_len()];
    pbkdf2::derive(
        derivation,
        iterations,
        &salt,
        password.as_bytes(),
        &mut salted,
    );
    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
    let last = format!("c=biws,r={both}");
    let signed = format!("{first},{challenge},{last}");
    let key = sign(&salted, "Client Key");
    let signature = sign(
        digest::digest(mac.digest_algorithm(), key.as_ref()).as_ref(),
        &signed,
    );
    let proof: Vec<u8> = key
        .as_ref()
        .iter()
        .zip(signature.as_ref())
        .map(|(a, b)| a ^ b)
        .collect();
    let server = sign(sign(&salted, "Server Key").as_ref(), &signed);
    Ok((
        format!("{last},p={}", STANDARD.encode(proof)),
        STANDARD.encode(server),
    ))
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Result<&'a str> {
    let found = message
        .split(',')
        .find_map(|part| part.strip_prefix(prefix));
    found.with_context(|| format!("the server's SCRAM message lacks {prefix}"))
}

/// Splits a JAAS entry into words, quoted strings and equals signs.
fn jaas_words(entry: &str) -> Vec<String> {
    let (mut words, mut chars) = (Vec::new(), entry.chars().peekable());
    let separates = |c: char| c.is_whitespace() || c == ';';
    while let Some(first) = chars.find(|c| !separates(*c)) {
        let word: &mut String = words.push_mut(String::new());
        if matches!(first, '"' | '\'') {
            while let Some(c) = chars.next().filter(|c| *c != first) {
                word.extend(if c == '\\' { chars.next() } else { Some(c) });
            }
        } else {
            word.push(first);
            let goes_on = |c: &char| first != '=' && *c != '=' && !separates(*c);
            word.extend(std::iter::from_fn(|| chars.next_if(goes_on)));
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn scram_sha_256_matches_the_rfc() {
        let hash = (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256);
        let first = ("n=user,r=rOprNGfwEbeRWgbNEkqO", "rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (last, server) = prove(hash, "pencil", first, &challenge).unwrap();
        assert!(last.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(server, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for weak in [
            challenge.replace("4096", "1"),
            challenge.replace("r=rOpr", "r=xOpr"),
        ] {
            assert!(prove(hash, "pencil", first, &weak).is_err());
        }
    }
}
