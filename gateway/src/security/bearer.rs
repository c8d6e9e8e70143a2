//! Validates the JWT in a client's OAUTHBEARER message (RFC 7628) against a set of keys.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;

use crate::config::security::oauth::OauthConfig;
use crate::protocol::sasl::unescape_name;

pub(super) struct Key {
    id: Option<String>,
    /// The only algorithm that the key may be used with.
    algorithm: Option<Algorithm>,
    public: DecodingKey,
}

/// The issuer may have added the key since the last load.
#[derive(Debug, thiserror::Error)]
#[error("no key matches the token's key id and algorithm")]
pub(super) struct UnknownKey;

/// The public signing keys of a JSON Web Key Set. Others are skipped, as RFC 7517 advises.
pub(super) fn parse_keys(text: &str) -> Result<Vec<Key>> {
    let set: Value = serde_json::from_str(text).context("it is not JSON")?;
    let keys = set["keys"].as_array().context("it has no list of keys")?;
    let keys = keys.iter().filter_map(|it| {
        let jwk = Jwk::deserialize(it).ok()?;
        let public = DecodingKey::from_jwk(&jwk).ok()?;
        let algorithm = it["alg"].as_str().map(str::parse).transpose().ok()?;
        // Anyone who can read the set could sign with a symmetric key.
        let is_usable = public.family() != AlgorithmFamily::Hmac
            && it["use"] != "enc"
            && it["key_ops"]
                .as_array()
                .is_none_or(|it| it.contains(&"verify".into()));
        is_usable.then_some(Key {
            id: jwk.common.key_id,
            algorithm,
            public,
        })
    });
    Ok(keys.collect())
}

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

fn rules(config: &OauthConfig, algorithm: Algorithm) -> Validation {
    let mut rules = Validation::new(algorithm);
    (rules.leeway, rules.validate_nbf) = (config.skew_seconds, true);
    rules.validate_aud = !config.audiences.is_empty();
    // The library compares only the claims that are present.
    if rules.validate_aud {
        rules.set_audience(&config.audiences);
        rules.required_spec_claims.insert("aud".to_owned());
    }
    if let Some(issuer) = &config.issuer {
        rules.set_issuer(&[issuer]);
        rules.required_spec_claims.insert("iss".to_owned());
    }
    rules
}

/// Returns the user, and how long the token remains valid. `now` counts from the Unix epoch.
pub(super) fn validate(
    message: &[u8],
    keys: &[Key],
    config: &OauthConfig,
    now: Duration,
) -> Result<(String, Duration)> {
    let (authzid, token) = parse_message(message).context("the message is malformed")?;
    let header = jsonwebtoken::decode_header(token)
        .ok()
        .context("the token is not a JWT with a supported signature")?;
    let candidates = keys.iter().filter(|it| {
        (header.kid.is_none() || it.id == header.kid)
            && it.algorithm.is_none_or(|only| only == header.alg)
            && it.public.family().algorithms().contains(&header.alg)
    });
    let rules = rules(config, header.alg);
    let results = candidates.map(|it| jsonwebtoken::decode::<Value>(token, &it.public, &rules));
    let claims = results.reduce(Result::or).ok_or(UnknownKey)??.claims;
    ensure!(claims["iat"].is_number(), "the token has no iat claim");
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
    let expiry = Duration::try_from_secs_f64(claims["exp"].as_f64().unwrap_or_default())?;
    // A token that only the skew keeps valid gets the rest of that. Zero would mean unlimited.
    let ends = [
        expiry,
        expiry.saturating_add(Duration::from_secs(config.skew_seconds)),
    ];
    let mut remaining = ends.into_iter().map(|it| it.saturating_sub(now));
    Ok((
        user.to_owned(),
        remaining
            .find(|it| it.as_millis() > 0)
            .context("the token has expired")?,
    ))
}
