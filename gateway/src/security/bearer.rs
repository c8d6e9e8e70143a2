//! Validates the JWT in a client's OAUTHBEARER message (RFC 7628) against a set of keys.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::Value;

use super::jwks::Key;
use crate::config::security::oauth::OauthConfig;
use crate::protocol::sasl::unescape_name;

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a reader must understand. Only `b64` (RFC 7797) is known.
    #[serde(default)]
    crit: Vec<String>,
    b64: Option<bool>,
}

/// The issuer may have added the key since the last load.
#[derive(Debug, thiserror::Error)]
#[error("no key matches the token's key id and algorithm")]
pub(super) struct UnknownKey;

/// The authorization ID, which may be empty, and the token. Extensions are ignored.
fn parse_message(message: &[u8]) -> Option<(String, &str)> {
    let mut fields = str::from_utf8(message).ok()?.split('\x01');
    let authzid = match fields.next()?.strip_prefix("n,")?.strip_suffix(',')? {
        "" => String::new(),
        named => unescape_name(named.strip_prefix("a=")?),
    };
    let (scheme, token) = fields
        .find_map(|it| it.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some((authzid, token.trim()))
}

/// Returns the claims of a token that one of `keys` has signed.
fn verify(token: &str, keys: &[Key]) -> Result<Value> {
    let parse = || {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
        Some((
            header,
            URL_SAFE_NO_PAD.decode(claims).ok()?,
            signed,
            signature,
        ))
    };
    let (header, claims, signed, signature) = parse().context("the token is not a signed JWT")?;
    ensure!(
        header.crit.iter().all(|it| it == "b64") && header.b64 != Some(false),
        "the token needs an unsupported extension"
    );
    let candidates = keys.iter().filter(|key| {
        (header.kid.is_none() || key.id == header.kid)
            && key.algorithms.iter().any(|it| *it == header.alg)
    });
    let mut candidates: Vec<_> = candidates.collect();
    // As in Kafka, a key's `alg` only chooses among several keys.
    if candidates.len() > 1 {
        candidates.retain(|key| key.intended.as_ref().is_none_or(|it| *it == header.alg));
    }
    ensure!(!candidates.is_empty(), UnknownKey);
    let has_signed = |key: &Key| key.verifies(&header.alg, signed.as_bytes(), signature);
    ensure!(
        candidates.into_iter().any(has_signed),
        "the token's signature is invalid"
    );
    serde_json::from_slice(&claims).context("the token's claims are not JSON")
}

/// Checks the issuer, the audience, and the types of the other registered text claims.
fn check_parties(claims: &Value, config: &OauthConfig, audiences: &[String]) -> Result<()> {
    for name in ["iss", "sub", "jti"] {
        let is_valid = claims[name].is_null() || claims[name].is_string();
        ensure!(is_valid, "the token's {name} claim is not a string");
    }
    let (issuer, audience) = (&claims["iss"], &claims["aud"]);
    ensure!(
        config.issuer.as_ref().is_none_or(|it| issuer == it),
        "the token has the unexpected issuer {issuer}"
    );
    let listed = audience
        .as_array()
        .map_or(std::slice::from_ref(audience), Vec::as_slice);
    let is_listed = |expected: &String| listed.iter().any(|it| it == expected);
    let is_expected = listed.iter().all(Value::is_string) && audiences.iter().any(is_listed);
    ensure!(
        audiences.is_empty() || is_expected,
        "the token has the unexpected audience {audience}"
    );
    Ok(())
}

/// How long a token remains valid.
fn lifetime(claims: &Value, now: Duration, skew: Duration) -> Result<Duration> {
    let time = |name: &str| {
        let time = claims[name]
            .as_f64()
            .and_then(|it| Duration::try_from_secs_f64(it).ok());
        time.with_context(|| format!("the token has no valid {name} claim"))
    };
    let not_before = (!claims["nbf"].is_null()).then(|| time("nbf"));
    let (not_before, expiry) = (not_before.transpose()?.unwrap_or_default(), time("exp")?);
    ensure!(not_before <= now + skew, "the token is not valid yet");
    ensure!(
        not_before.max(time("iat")?) <= expiry,
        "the token's exp claim is before its iat or nbf"
    );
    // A token that only the skew keeps valid gets the rest of that. Zero would mean unlimited.
    let remaining = [expiry, expiry.saturating_add(skew)].map(|it| it.saturating_sub(now));
    let remaining = remaining.into_iter().find(|it| it.as_millis() > 0);
    remaining.context("the token has expired")
}

/// Returns the claims of a token for one of `audiences`, and how long it remains valid.
pub(super) fn claims(
    token: &str,
    keys: &[Key],
    (config, audiences): (&OauthConfig, &[String]),
    now: Duration,
) -> Result<(Value, Duration)> {
    let claims = verify(token, keys)?;
    check_parties(&claims, config, audiences)?;
    let lifetime = lifetime(&claims, now, Duration::from_secs(config.skew_seconds))?;
    Ok((claims, lifetime))
}

/// Returns the user, and how long the token remains valid. `now` counts from the Unix epoch.
pub(super) fn validate(
    message: &[u8],
    keys: &[Key],
    config: &OauthConfig,
    now: Duration,
) -> Result<(String, Duration)> {
    let (authzid, token) = parse_message(message).context("the message is malformed")?;
    let (claims, lifetime) = claims(token, keys, (config, &config.audiences), now)?;
    let (claim, user) = (
        &config.subject_claim,
        claims[&config.subject_claim].as_str(),
    );
    let user = user
        .filter(|it| !it.trim().is_empty())
        .with_context(|| format!("the token has no {claim} claim"))?;
    ensure!(
        ["", user].contains(&&*authzid),
        "the authorization id is not the token's user"
    );
    Ok((user.to_owned(), lifetime))
}
