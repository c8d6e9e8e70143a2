//! The settings by which a listener validates OAUTHBEARER tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use super::login_options;
use super::raw_settings::ListenerScope;
use crate::config::{ConfigError, Settings};

pub(crate) const OAUTHBEARER: &str = "OAUTHBEARER";
pub(super) const EXPECTED: &str = "sasl.oauthbearer.expected.";
const URL: &str = "jwks.endpoint.url";
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer.";
/// Kafka's own classes. Another one may apply checks that Fencepost would skip.
const CLASSES: [(&str, &str); 2] = [
    (
        "sasl.server.callback.handler.class",
        "OAuthBearerValidatorCallbackHandler",
    ),
    ("sasl.oauthbearer.jwt.validator.class", "BrokerJwtValidator"),
];

#[derive(Clone)]
pub(crate) struct OauthConfig {
    pub(crate) url: String,
    /// The `ssl.` options of the JAAS entry, for an HTTPS endpoint.
    pub(crate) ssl: BTreeMap<String, String>,
    pub(crate) refresh: Duration,
    pub(crate) backoff: Duration,
    pub(crate) backoff_max: Duration,
    /// `None` accepts any.
    pub(crate) issuer: Option<String>,
    /// Empty accepts any.
    pub(crate) audiences: Vec<String>,
    pub(crate) subject_claim: String,
    pub(crate) skew_seconds: u64,
    scope: ListenerScope,
}

fn key(scope: &ListenerScope, name: &str) -> String {
    scope.mechanism_key(OAUTHBEARER, &format!("sasl.oauthbearer.{name}"))
}

fn reject_unapplied_checks(scope: &ListenerScope) -> Result<(), ConfigError> {
    for (key, example) in CLASSES {
        let is_known = |class: &str| super::classes::key_of(class) == Some(key);
        let key = scope.mechanism_key(OAUTHBEARER, key);
        if !scope.get(&key)?.is_none_or(is_known) {
            return Err(scope.invalid_value(&key, format!("{PACKAGE}{example}")));
        }
    }
    let is_misspelled = |key: &&String| {
        key.split_once(EXPECTED)
            .is_some_and(|it| !["issuer", "audience"].contains(&it.1))
    };
    let allowed = format!("set as {EXPECTED}issuer or {EXPECTED}audience");
    scope
        .keys()
        .find(is_misspelled)
        .map_or(Ok(()), |key| Err(scope.invalid_value(key, allowed)))
}

impl OauthConfig {
    pub(super) fn new(scope: &ListenerScope) -> Result<Self, ConfigError> {
        reject_unapplied_checks(scope)?;
        let invalid = |name: &str, allowed: &str| scope.invalid_value(&key(scope, name), allowed);
        let text = |name: &str| {
            let default = || {
                Settings::default()
                    .get(&format!("sasl.oauthbearer.{name}"))
                    .value
            };
            scope
                .get(&key(scope, name))
                .map(|it| it.map_or_else(default, str::to_owned))
        };
        let number = |name: &str, min: u64, max: u64| {
            let number = text(name)?
                .parse()
                .ok()
                .filter(|it| (min..=max).contains(it));
            number.ok_or_else(|| invalid(name, &format!("an integer from {min} to {max}")))
        };
        let time = |name| number(name, 1, u32::MAX.into()).map(Duration::from_millis);
        if text(URL)?.is_empty() {
            return Err(invalid(
                URL,
                "set for OAUTHBEARER, because unsigned tokens are not accepted",
            ));
        }
        let issuer = Some(text("expected.issuer")?).filter(|it| !it.is_empty());
        let audiences = scope.list(&key(scope, "expected.audience"))?;
        for (claim, is_unset) in [
            ("issuer", issuer.is_none()),
            ("audience", audiences.is_empty()),
        ] {
            let waiver = format!("allow.unverified.{claim}");
            if is_unset && !text(&waiver)?.eq_ignore_ascii_case("true") {
                let allowed = format!("set, unless sasl.oauthbearer.{waiver} is true");
                return Err(invalid(&format!("expected.{claim}"), &allowed));
            }
        }
        let (jaas, mut ssl) = ("oauthbearer.sasl.jaas.config", BTreeMap::new());
        if scope.has_override(jaas) {
            ssl = login_options(scope, jaas, "oauthbearer.OAuthBearerLoginModule")?;
            ssl.retain(|name, _| name.starts_with("ssl."));
        }
        Ok(Self {
            url: text(URL)?,
            ssl,
            refresh: time("jwks.endpoint.refresh.ms")?,
            backoff: time("jwks.endpoint.retry.backoff.ms")?,
            backoff_max: time("jwks.endpoint.retry.backoff.max.ms")?,
            issuer,
            audiences: audiences.into_iter().map(str::to_owned).collect(),
            subject_claim: text("sub.claim.name")?,
            skew_seconds: number("clock.skew.seconds", 0, 86_400)?,
            scope: scope.clone(),
        })
    }

    /// Without a URL.
    pub(super) fn for_admin_port(
        scope: &ListenerScope,
        issuer: &str,
        audiences: Vec<String>,
    ) -> Self {
        Self {
            url: String::new(),
            ssl: BTreeMap::new(),
            refresh: Duration::from_mins(1),
            backoff: Duration::from_secs(1),
            backoff_max: Duration::from_secs(10),
            issuer: Some(issuer.to_owned()),
            audiences,
            subject_claim: "sub".to_owned(),
            skew_seconds: 30,
            scope: scope.clone(),
        }
    }

    pub(crate) fn load_error(&self, error: &anyhow::Error) -> ConfigError {
        let allowed = format!("the URL of a JSON Web Key Set; {error:#}");
        self.scope.invalid_value(&key(&self.scope, URL), allowed)
    }
}
