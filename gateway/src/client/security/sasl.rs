//! SASL PLAIN (RFC 4616) and SCRAM (RFC 5802), as a client.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::Properties;
use crate::client::connection::Connection;
use crate::client::error::{check, check_with_message};
use crate::config::jaas;
use crate::protocol::scram::{self, Scram};

/// Kafka allows 4,096 to 16,384 iterations. The upper bound here only limits the time spent.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=1_000_000;

/// Prefixes of the keys that are applied, and of those that belong to other mechanisms or brokers.
const KNOWN_PREFIXES: [&str; 12] = [
    "sasl.jaas.config",
    "sasl.mechanism",
    "sasl.password",
    "sasl.username",
    "sasl.enabled.mechanisms",
    "sasl.kerberos.",
    "sasl.login.connect.",
    "sasl.login.read.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.",
    "sasl.server.",
];

#[derive(Clone)]
pub(in crate::client) struct Sasl {
    mechanism: &'static str,
    /// `None` for PLAIN.
    scram: Option<Scram>,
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
        let mechanism = properties
            .get(&["sasl.mechanism", "sasl.mechanisms"])
            .unwrap_or_default();
        let scram = Scram::from_name(mechanism);
        if scram.is_none() && !mechanism.eq_ignore_ascii_case("PLAIN") {
            return Err("sasl.mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512".into());
        }
        properties.reject_unsupported("sasl.", |key| {
            KNOWN_PREFIXES.iter().any(|it| key.starts_with(it))
        })?;
        let (_, jaas) = jaas::parse(properties.get(&["sasl.jaas.config"]).unwrap_or_default());
        if (jaas.get("tokenauth")).is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Err(
                "sasl.jaas.config has tokenauth, but delegation tokens are not supported".into(),
            );
        }
        let option = |name: &str| {
            let property = properties
                .get(&[&format!("sasl.{name}")])
                .map(str::to_owned);
            property
                .or_else(|| jaas.get(name).cloned())
                .ok_or_else(|| format!("set sasl.{name}, or {name} in sasl.jaas.config"))
        };
        Ok(Self {
            mechanism: scram.map_or("PLAIN", Scram::name),
            scram,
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
        let Some(scram) = self.scram else {
            let token = format!("\0{}\0{}", self.username, self.password);
            return self.exchange(connection, token).await.map(drop);
        };
        let nonce = scram::nonce();
        let name = self.username.replace('=', "=3D").replace(',', "=2C");
        let client_first = format!("n={name},r={nonce}");
        let challenge = self
            .exchange(connection, format!("n,,{client_first}"))
            .await?;
        let (client_final, expected) =
            prove(scram, &self.password, (&client_first, &nonce), &challenge)?;
        let outcome = self.exchange(connection, client_final).await?;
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
        check_with_message(response.error_code, response.error_message.as_ref(), user)?;
        connection.limit_session(response.session_lifetime_ms);
        Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
    }
}

/// The client's final message, and the signature that the server must respond with.
fn prove(
    scram: Scram,
    password: &str,
    (client_first, nonce): (&str, &str),
    challenge: &str,
) -> Result<(String, String)> {
    let combined_nonce = attribute(challenge, "r=")?;
    ensure!(
        combined_nonce.starts_with(nonce),
        "the server changed the SCRAM nonce"
    );
    let salt = STANDARD
        .decode(attribute(challenge, "s=")?)
        .ok()
        .context("invalid SCRAM salt")?;
    let iterations: u32 = attribute(challenge, "i=")?.parse()?;
    ensure!(
        ITERATIONS.contains(&iterations),
        "{iterations} SCRAM iterations are not allowed"
    );
    let [key, server_key] = scram.keys(&scram.salted(password, &salt, iterations));
    // `biws` is the base64 of the header `n,,`, which means no channel binding.
    let client_final = format!("c=biws,r={combined_nonce}");
    let auth_message = format!("{client_first},{challenge},{client_final}");
    // ClientProof = ClientKey XOR HMAC(StoredKey, AuthMessage).
    let proof = scram.mask(&key, &scram.hash(&key), &auth_message);
    let server_signature = scram.sign(&server_key, &auth_message);
    Ok((
        format!("{client_final},p={}", STANDARD.encode(proof)),
        STANDARD.encode(server_signature),
    ))
}

fn attribute<'a>(message: &'a str, prefix: &str) -> Result<&'a str> {
    let found = message
        .split(',')
        .find_map(|part| part.strip_prefix(prefix));
    found.with_context(|| format!("the server's SCRAM message lacks {prefix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn scram_sha_256_matches_the_rfc() {
        let hash = Scram::Sha256;
        let client_first = ("n=user,r=rOprNGfwEbeRWgbNEkqO", "rOprNGfwEbeRWgbNEkqO");
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (client_final, server) = prove(hash, "pencil", client_first, &challenge).unwrap();
        assert!(client_final.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(server, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for weak in [
            challenge.replace("4096", "1"),
            challenge.replace("r=rOpr", "r=xOpr"),
        ] {
            assert!(prove(hash, "pencil", client_first, &weak).is_err());
        }
    }
}
