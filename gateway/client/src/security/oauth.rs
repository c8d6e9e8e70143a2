//! OAUTHBEARER tokens from the client credentials grant (RFC 6749), a file or a command.

use anyhow::{Context as _, Error, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hyper::Uri;
use hyper::header::{ACCEPT, AUTHORIZATION};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::cache::{Cache, Expiring, unexpired};
use super::external::{form_post, read_file, run_command, sanitize, url_encode};
use super::{Properties, Tls};
use crate::{Client, http};

const PREFIX: &str = "sasl.oauthbearer.";
const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// Fencepost's own key, in place of the callbacks of Java and librdkafka.
const COMMAND: &str = "sasl.oauthbearer.token.command";
/// The keys under [`PREFIX`] that are applied.
const APPLIED_KEYS: [&str; 9] = [
    "client.credentials.client.id",
    "client.credentials.client.secret",
    "client.id",
    "client.secret",
    "extensions",
    "header.urlencode",
    "scope",
    "token.command",
    "token.endpoint.url",
];
/// These configure the validation of tokens, which is left to the broker.
const IGNORED_PREFIXES: [&str; 6] = [
    "clock.skew.",
    "expected.",
    "jwks.",
    "jwt.validator.",
    "scope.claim.",
    "sub.claim.",
];
/// The keys that select a flow, with their supported values.
const FLOWS: [(&str, &[&str]); 4] = [
    ("method", &["oidc", "default"]),
    ("grant.type", &["client_credentials"]),
    ("metadata.authentication.type", &["none"]),
    (
        "jwt.retriever.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever",
            "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
            "org.apache.kafka.common.security.oauthbearer.FileJwtRetriever",
        ],
    ),
];

pub(super) struct OAuth {
    source: Source,
    /// The key that errors name for the token endpoint.
    pub(super) url_key: &'static str,
    /// SASL extensions (KIP-342) in their wire format.
    pub(super) extensions: String,
    pub(super) cache: Cache<String>,
}

enum Source {
    Endpoint(Box<Endpoint>),
    File(String),
    Command(String),
}

struct Endpoint {
    url: Uri,
    tls: Option<Tls>,
    secret: String,
    /// The credentials of HTTP basic authentication.
    basic: String,
    form: String,
}

impl OAuth {
    pub(super) fn new(properties: &Properties, jaas: &Properties) -> Result<Self> {
        reject_unsupported(properties, jaas)?;
        let source = match (properties.get(&[URL]), properties.get(&[COMMAND])) {
            (Some(_), Some(_)) => bail!("{URL} and {COMMAND} are both set; remove one"),
            (None, None) => bail!("set {URL} to an https: or file: URL, or set {COMMAND}"),
            (None, Some(command)) => Source::Command(command.to_owned()),
            (Some(url), None) => match url.strip_prefix("file:") {
                Some(path) => {
                    let path = percent_decode_str(path.strip_prefix("//").unwrap_or(path));
                    Source::File(path.decode_utf8_lossy().into_owned())
                }
                None => Source::Endpoint(Box::new(Endpoint::new(url, properties, jaas)?)),
            },
        };
        Ok(Self {
            source,
            url_key: URL,
            extensions: extensions(properties, jaas)?,
            cache: Cache::new(),
        })
    }

    pub(super) async fn token(&self, client: &Client) -> Result<String> {
        let (origin, token) = match &self.source {
            // Not cached, so that a replaced file takes effect immediately.
            Source::File(path) => {
                let text = read_file(path).context("failed to read the token file")?;
                let now_ms = client.now_ms();
                let token = parse_token(&text, now_ms).and_then(|it| unexpired(it, now_ms));
                (path.as_str(), token.map(|it| it.0))
            }
            Source::Command(command) => {
                let fetch =
                    async { parse_token(&run_command(command, client).await?, client.now_ms()) };
                (COMMAND, self.cache.get(client, Box::pin(fetch)).await)
            }
            Source::Endpoint(endpoint) => {
                let fetch = Box::pin(endpoint.fetch(client));
                (self.url_key, self.cache.get(client, fetch).await)
            }
        };
        token.with_context(|| format!("no valid token from {origin}"))
    }
}

fn reject_unsupported(properties: &Properties, jaas: &Properties) -> Result<()> {
    for (name, supported) in FLOWS {
        let value = properties.get(&[&format!("{PREFIX}{name}")]);
        ensure!(
            value.is_none_or(|value| supported.iter().any(|it| it.eq_ignore_ascii_case(value))),
            "{PREFIX}{name} must be {}; for other flows, use {COMMAND}",
            supported.join(" or ")
        );
    }
    let is_known = |key: &str| {
        let name = &key[PREFIX.len()..];
        APPLIED_KEYS.contains(&name)
            || FLOWS.iter().any(|it| it.0 == name)
            || IGNORED_PREFIXES.iter().any(|it| name.starts_with(it))
    };
    // Other JAAS options are not named: with a misplaced quote, a name is part of a secret.
    properties
        .reject_unsupported(PREFIX, is_known)
        .and_then(|()| jaas.reject_unsupported("unsecuredLogin", |_| false))
        .map_err(Error::msg)
}

fn extensions(properties: &Properties, jaas: &Properties) -> Result<String> {
    let java = jaas
        .0
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix("extension_")?, value.as_str())));
    let librdkafka = properties.list("sasl.oauthbearer.extensions").into_iter();
    let librdkafka = librdkafka.map(|it| it.split_once('=').unwrap_or((it, "")));
    let encoded = java.chain(librdkafka).map(|(name, value)| {
        let is_name =
            !["", "auth"].contains(&name) && name.bytes().all(|it| it.is_ascii_alphabetic());
        let is_value = !value.is_empty() && value.bytes().all(|it| matches!(it, b' '..=b'~'));
        ensure!(
            is_name && is_value,
            "the SASL extension {name:?} must have a name of letters, other than auth, and a \
             value of printable ASCII"
        );
        Ok(format!("{name}={value}\x01"))
    });
    encoded.collect()
}

impl Endpoint {
    fn new(url: &str, properties: &Properties, jaas: &Properties) -> Result<Self> {
        let url = http::parse_url(url).context(URL)?;
        let required = |name: &str, option: &str| {
            let key = format!("{PREFIX}client.{name}");
            let value =
                properties.get(&[&format!("{PREFIX}client.credentials.client.{name}"), &key]);
            value
                .or(jaas.get(&[option]))
                .with_context(|| format!("set {key}, or {option} in sasl.jaas.config"))
        };
        let id = required("id", "clientId")?;
        let secret = required("secret", "clientSecret")?;
        // By default, Java and librdkafka send these values as they are, despite RFC 6749.
        let encodes = properties.flag("sasl.oauthbearer.header.urlencode")?;
        let encode = if encodes { url_encode } else { str::to_owned };
        let scope = properties
            .get(&["sasl.oauthbearer.scope"])
            .or(jaas.get(&["scope"]));
        let scope = scope.map(|it| format!("&scope={}", encode(it)));
        let mut ssl = jaas.0.clone();
        for name in ["ca.location", "ca.pem"] {
            if let Some(value) = properties.get(&[&format!("https.{name}")]) {
                ssl.insert(format!("ssl.{name}"), value.to_owned());
            }
        }
        let tls = (url.scheme_str() == Some("https")).then(|| Tls::for_https(ssl));
        let tls = tls.transpose().map_err(Error::msg);
        Ok(Self {
            url,
            tls: tls.context("invalid TLS settings for the token endpoint")?,
            secret: secret.to_owned(),
            basic: STANDARD.encode(format!("{}:{}", encode(id), encode(secret))),
            form: format!("grant_type=client_credentials{}", scope.unwrap_or_default()),
        })
    }

    async fn fetch(&self, client: &Client) -> Result<Expiring<String>> {
        let now_ms = client.now_ms();
        let head = form_post()
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, format!("Basic {}", self.basic));
        let request = (head, self.form.clone());
        let response = http::send_to_url(&self.url, self.tls.as_ref(), request).await?;
        let json: Value = serde_json::from_str(&response.body).unwrap_or_default();
        if !(200..300).contains(&response.status) {
            let detail = ["error", "error_description"].map(|it| json[it].as_str().unwrap_or(""));
            let text = format!("HTTP {} {}", response.status, detail.join(" "));
            bail!(sanitize(&text, &[&self.basic, &self.secret]));
        }
        ensure!(json.is_object(), "the response is not a JSON object");
        parse_token(&response.body, now_ms)
    }
}

/// Parses a bare token or a token endpoint's response.
fn parse_token(text: &str, now_ms: i64) -> Result<Expiring<String>> {
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let token = json["access_token"]
        .as_str()
        .or(json.as_str())
        .unwrap_or(text)
        .trim();
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    // The syntax of RFC 6750, section 2.1.
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-._~+/=".contains(&it);
    ensure!(
        !token.is_empty() && token.bytes().all(is_allowed),
        "expected one token on one line, or JSON with access_token"
    );
    let stated = seconds_as_ms(&json["expires_in"]).map(|it| now_ms.saturating_add(it));
    let expiry_ms = stated.into_iter().chain(jwt_expiry_ms(token)).min();
    Ok((token.to_owned(), expiry_ms))
}

fn jwt_expiry_ms(token: &str) -> Option<i64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    seconds_as_ms(&serde_json::from_slice::<Value>(&claims).ok()?["exp"])
}

/// Issuers write seconds as integers, decimals or strings.
fn seconds_as_ms(seconds: &Value) -> Option<i64> {
    let text = seconds.to_string();
    let whole: i64 = text.trim_matches('"').split('.').next()?.parse().ok()?;
    whole.checked_mul(1000)
}
