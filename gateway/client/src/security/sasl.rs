//! SASL as a client: PLAIN (RFC 4616), SCRAM (RFC 5802), OAUTHBEARER (RFC 7628) and AWS_MSK_IAM.

use std::sync::Arc;

use anyhow::{Context as _, Error, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gateway_formats::jaas;
use gateway_formats::scram::{self, Scram};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::StrBytes;

use super::Properties;
use super::aws::{self, Iam};
use super::oauth::OAuth;
use crate::Client;
use crate::connection::Connection;
use crate::error::{check, check_with_message};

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

const OAUTHBEARER: &str = "OAUTHBEARER";
const AWS_MSK_IAM: &str = "AWS_MSK_IAM";
const MECHANISMS: [&str; 5] = [
    "PLAIN",
    "SCRAM-SHA-256",
    "SCRAM-SHA-512",
    OAUTHBEARER,
    AWS_MSK_IAM,
];

const HANDLER_KEYS: [&str; 2] = [
    "sasl.login.callback.handler.class",
    "sasl.client.callback.handler.class",
];
const IAM_HANDLERS: [&str; 2] = [
    "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
    "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler",
];
/// The second is the name in Kafka 3.1 to 3.3.
const OAUTH_HANDLERS: [&str; 2] = [
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
    "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler",
];

/// Clones share their cached tokens and credentials.
#[derive(Clone)]
pub(crate) struct Sasl {
    mechanism: &'static str,
    pub(super) login: Arc<Login>,
}

pub(super) enum Login {
    Password(Account),
    OAuth(Box<OAuth>),
    Iam(Box<Iam>),
}

pub(super) struct Account {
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
    pub(super) fn new(properties: &Properties) -> Result<Self> {
        let name = properties
            .get(&["sasl.mechanism", "sasl.mechanisms"])
            .unwrap_or_default();
        let mechanism = MECHANISMS
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(name))
            .with_context(|| format!("sasl.mechanism must be one of {}", MECHANISMS.join(", ")))?;
        let is_one_of = |keys: &[&str], classes: &[&str]| {
            properties.get(keys).is_some_and(|it| classes.contains(&it))
        };
        let is_bearer = mechanism == OAUTHBEARER;
        let is_iam =
            mechanism == AWS_MSK_IAM || (is_bearer && is_one_of(&HANDLER_KEYS, &IAM_HANDLERS));
        let is_known = |key: &str| match key {
            aws::INSTANCE_METADATA => is_iam,
            _ if HANDLER_KEYS.contains(&key) => is_iam || is_bearer,
            _ => KNOWN_PREFIXES.iter().any(|it| key.starts_with(it)),
        };
        properties
            .reject_unsupported("sasl.", is_known)
            .map_err(Error::msg)?;
        let handlers = if is_iam { IAM_HANDLERS } else { OAUTH_HANDLERS };
        for key in HANDLER_KEYS {
            ensure!(
                properties.get(&[key]).is_none() || is_one_of(&[key], &handlers),
                "{key} must be a handler of Apache Kafka or aws-msk-iam-auth; to get tokens in \
                 another way, replace it with sasl.oauthbearer.token.command"
            );
        }
        let (_, jaas) = jaas::parse(properties.get(&["sasl.jaas.config"]).unwrap_or_default());
        let jaas = Properties(jaas);
        let login = Arc::new(if is_iam {
            Login::Iam(Box::new(Iam::new(properties, jaas)?))
        } else if is_bearer {
            Login::OAuth(Box::new(OAuth::new(properties, &jaas)?))
        } else {
            Login::Password(Account::new(mechanism, properties, &jaas)?)
        });
        Ok(Self { mechanism, login })
    }

    pub(crate) async fn authenticate(
        &self,
        connection: &mut Connection,
        client: &Client,
    ) -> Result<()> {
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
        match &*self.login {
            Login::Password(account) => account.authenticate(connection).await,
            Login::OAuth(oauth) => {
                let token = oauth.token(client).await?;
                let sent = send_bearer(connection, &token, &oauth.extensions).await;
                sent.inspect_err(|_| oauth.cache.refresh_soon())
            }
            Login::Iam(iam) => {
                let sent = if self.mechanism == OAUTHBEARER {
                    let token = iam.token(&connection.address, client).await?;
                    send_bearer(connection, &token, "").await
                } else {
                    let payload = iam.payload(&connection.address, client).await?;
                    exchange(connection, payload, AWS_MSK_IAM).await.map(drop)
                };
                sent.inspect_err(|_| iam.cache.refresh_soon())
            }
        }
    }
}

async fn send_bearer(connection: &mut Connection, token: &str, extensions: &str) -> Result<()> {
    let message = format!("n,,\x01auth=Bearer {token}\x01{extensions}\x01");
    let reason = match exchange(connection, message, OAUTHBEARER).await {
        Ok(challenge) if challenge.is_empty() => return Ok(()),
        // A challenge is a rejection. The broker logs it after this acknowledgment.
        Ok(challenge) => {
            exchange(connection, "\x01".into(), OAUTHBEARER).await.ok();
            format!("the broker rejected the token: {challenge}")
        }
        Err(error) => error.to_string(),
    };
    bail!(reason.replace(token, "[hidden]"))
}

/// Sends one SASL message, and returns the broker's. An error starts with `subject`.
async fn exchange(connection: &mut Connection, message: String, subject: &str) -> Result<String> {
    let version = connection.version::<SaslAuthenticateRequest>(i16::MAX)?;
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = connection.call(&request, version).await?;
    let detail = response.error_message.as_ref();
    check_with_message(response.error_code, detail, || subject.to_owned())?;
    connection.limit_session(response.session_lifetime_ms);
    Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
}

impl Account {
    fn new(mechanism: &str, properties: &Properties, jaas: &Properties) -> Result<Self> {
        if jaas.flag("tokenauth").unwrap_or_default() {
            bail!("sasl.jaas.config has tokenauth, but delegation tokens are not supported");
        }
        let option = |name: &str| {
            let property = properties
                .get(&[&format!("sasl.{name}")])
                .map(str::to_owned);
            property
                .or_else(|| jaas.0.get(name).cloned())
                .with_context(|| format!("set sasl.{name}, or {name} in sasl.jaas.config"))
        };
        Ok(Self {
            scram: Scram::from_name(mechanism),
            username: option("username")?,
            password: option("password")?,
        })
    }

    async fn authenticate(&self, connection: &mut Connection) -> Result<()> {
        let user = format!("user {}", self.username);
        let Some(scram) = self.scram else {
            let token = format!("\0{}\0{}", self.username, self.password);
            return exchange(connection, token, &user).await.map(drop);
        };
        let nonce = scram::nonce();
        let name = self.username.replace('=', "=3D").replace(',', "=2C");
        let client_first = format!("n={name},r={nonce}");
        let challenge = exchange(connection, format!("n,,{client_first}"), &user).await?;
        let (client_final, expected) =
            prove(scram, &self.password, (&client_first, &nonce), &challenge)?;
        let outcome = exchange(connection, client_final, &user).await?;
        ensure!(
            attribute(&outcome, "v=")? == expected,
            "the server's SCRAM signature is wrong, so it does not know the password"
        );
        Ok(())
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
