//! The unmasked values of the TLS and SASL keys, and their lookup per listener. They are stored
//! apart from the other [`crate::config::Settings`], so that listings and errors cannot show a
//! secret.

use std::collections::BTreeMap;
use std::fmt;

use store_adapter::runtime::reload::Reloading;

use super::classes;
use crate::config::keys::{self, Effect, kafka};
use crate::config::store::HIDDEN;
use crate::config::topic_config::keys::ConfigType;
use crate::config::{ConfigError, Origin, Setting};

const LISTENER: &str = "listener.name.";
const REAUTH: &str = "connections.max.reauth.ms";
/// Bitnami's image translates this variable; Kafka does not know it.
pub(super) const BITNAMI_CLIENT_AUTH: &str = "tls.client.auth";

/// The keys that may have a mechanism's prefix after that of their listener.
const PER_MECHANISM_KEYS: [&str; 2] = ["sasl.jaas.config", REAUTH];
/// The mechanism prefixes, normalized.
const MECHANISMS: [&str; 5] = [
    "plain.",
    "scram.sha.256.",
    "scram.sha.512.",
    "gssapi.",
    "oauthbearer.",
];

/// Keys that only a client uses, that belong to a mechanism that cannot be enabled, or that choose
/// between equivalent parts of Java. They change nothing about who is admitted. The validator
/// class of OAUTHBEARER is checked with that mechanism.
const HARMLESS: &[&str] = &[
    "sasl.client.",
    "sasl.kerberos.",
    "sasl.login.",
    "sasl.mechanism",
    "sasl.oauthbearer.",
    "ssl.allow.",
    "ssl.endpoint.identification.algorithm",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Lowercases a key and turns `_` and `-` into dots, because the environment variables of some
/// container images cannot distinguish them.
fn normalize(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '-'], ".")
}

/// `name` without any listener prefix, if it is a supported TLS or SASL key.
fn supported_key(name: &str) -> Option<&'static str> {
    let is_tls_or_sasl =
        |key: &&str| key.starts_with("ssl.") || key.starts_with("sasl.") || *key == REAUTH;
    let used = keys::all().filter(|key| key.effect == Effect::Used);
    let is_prefixed = |key: &str| name.strip_suffix(key).is_some_and(|it| it.ends_with('.'));
    let mut candidates = used.map(|key| key.name).filter(is_tls_or_sasl);
    candidates.find(|key| name == *key || (name.starts_with(LISTENER) && is_prefixed(key)))
}

/// The value as it may be shown.
pub(in crate::config) fn mask_secret<'a>(name: &str, value: &'a str) -> &'a str {
    let known = supported_key(name).map_or(kafka::find(name), kafka::find);
    let is_secret = known.map_or(name.starts_with(LISTENER), |key| {
        key.config_type == ConfigType::Password
    });
    if is_secret && !value.is_empty() {
        HIDDEN
    } else {
        value
    }
}

#[derive(Clone)]
struct Entry {
    /// The key as it was written.
    name: String,
    setting: Setting,
    /// Why a placeholder in the value cannot be resolved.
    resolve_error: Option<String>,
    /// Follows the files of config providers.
    source: Option<Reloading<String>>,
}

impl Entry {
    fn invalid_value(&self, allowed: String) -> ConfigError {
        // An unknown key may hold a secret.
        let is_known = supported_key(&self.name).is_some() || kafka::find(&self.name).is_some();
        let value = if is_known {
            mask_secret(&self.name, &self.setting.value)
        } else {
            HIDDEN
        };
        ConfigError::Value {
            key: self.name.clone(),
            value: value.to_owned(),
            origin: self.setting.origin.clone(),
            allowed,
        }
    }
}

/// The configured keys, by their normalized names.
#[derive(Clone, Default)]
pub(in crate::config) struct RawSettings(BTreeMap<String, Entry>);

impl fmt::Debug for RawSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

impl RawSettings {
    pub(in crate::config) fn is_security_key(name: &str) -> bool {
        let families = [
            "ssl.",
            "sasl.",
            LISTENER,
            "principal.builder.",
            "delegation.token.secret.",
        ];
        families.iter().any(|it| name.starts_with(it))
            || [REAUTH, "security.providers", BITNAMI_CLIENT_AUTH].contains(&name)
    }

    /// Whether `name` is a supported key with a listener's prefix.
    pub(in crate::config) fn has_listener_prefix(name: &str) -> bool {
        name.starts_with(LISTENER) && supported_key(name).is_some()
    }

    /// Whether a key, with any listener's prefix, names a class whose behavior is built in.
    pub(in crate::config) fn is_built_in_class(name: &str, value: &str) -> bool {
        let prefix = classes::key_of(value).and_then(|key| name.strip_suffix(key));
        prefix.is_some_and(|it| it.is_empty() || (it.starts_with(LISTENER) && it.ends_with('.')))
    }

    pub(in crate::config) fn set(&mut self, name: &str, value: &str, origin: Origin) {
        let value = value.to_owned();
        let entry = Entry {
            name: name.to_owned(),
            setting: Setting { value, origin },
            resolve_error: None,
            source: None,
        };
        self.0.insert(normalize(name), entry);
    }

    /// Resolves placeholders. A failure counts only if the key is used.
    pub(in crate::config) fn resolve(
        &mut self,
        resolve: impl Fn(&str) -> Result<Reloading<String>, String>,
    ) {
        for entry in self.0.values_mut() {
            match resolve(&entry.setting.value) {
                Ok(source) => {
                    source.get().trim().clone_into(&mut entry.setting.value);
                    entry.source = Some(source);
                }
                Err(reason) => entry.resolve_error = Some(reason),
            }
        }
    }

    /// The built-in classes and the supported keys with a listener's prefix, masked.
    pub(in crate::config) fn listener_settings(&self) -> impl Iterator<Item = (&str, Setting)> {
        self.0.values().filter_map(|Entry { name, setting, .. }| {
            let value = if Self::has_listener_prefix(name) {
                mask_secret(name, &setting.value)
            } else {
                Self::is_built_in_class(name, &setting.value).then_some(&*setting.value)?
            };
            let (value, origin) = (value.to_owned(), setting.origin.clone());
            Some((name.as_str(), Setting { value, origin }))
        })
    }

    /// Fails for a key with this `part` whose prefix names no listener: a typo would admit the
    /// wrong clients.
    pub(super) fn reject_orphan(&self, part: &str, listeners: &[&str]) -> Result<(), ConfigError> {
        let mut orphan_keys = self.scopes(listeners).1.into_iter();
        let orphan_key = orphan_keys.find(|name| name.contains(part));
        let allowed = "for a listener in listener.security.protocol.map";
        let entry = orphan_key.and_then(|name| self.0.get(&normalize(name)));
        entry.map_or(Ok(()), |entry| Err(entry.invalid_value(allowed.to_owned())))
    }

    /// Divides the keys among listeners. Also returns the keys whose prefix names none of them.
    pub(super) fn scopes(&self, listeners: &[&str]) -> (Vec<ListenerScope>, Vec<&str>) {
        let (mut scopes, mut orphan_keys) =
            (vec![ListenerScope::default(); listeners.len()], Vec::new());
        for (name, entry) in &self.0 {
            let Some(rest) = name.strip_prefix(LISTENER) else {
                for scope in &mut scopes {
                    scope.global.0.insert(name.clone(), entry.clone());
                }
                continue;
            };
            let keys = listeners
                .iter()
                .zip(&mut scopes)
                .filter_map(|(listener, scope)| {
                    Some((
                        rest.strip_prefix(&normalize(listener))?.strip_prefix('.')?,
                        scope,
                    ))
                });
            // `sasl.ssl.x` may belong to a listener named SASL or to one named SASL_SSL.
            let base = supported_key(name).unwrap_or_default();
            // The rest of a longer listener name must not be mistaken for a mechanism prefix.
            let fits = |prefix: &str| {
                let is_mechanism = (PER_MECHANISM_KEYS.contains(&base)
                    || base.starts_with("sasl.oauthbearer."))
                    && MECHANISMS.contains(&prefix);
                base.is_empty() || prefix.is_empty() || is_mechanism
            };
            let keys = keys.filter(|(key, _)| key.strip_suffix(base).is_some_and(fits));
            match keys.min_by_key(|(key, _)| key.len()) {
                Some((key, scope)) => drop(scope.overrides.0.insert(key.to_owned(), entry.clone())),
                None => orphan_keys.push(entry.name.as_str()),
            }
        }
        (scopes, orphan_keys)
    }
}

/// The keys of one listener.
#[derive(Debug, Clone, Default)]
pub(super) struct ListenerScope {
    /// The keys with this listener's prefix, stored without it. They override `global`.
    overrides: RawSettings,
    global: RawSettings,
}

impl ListenerScope {
    /// The same keys, with the values that their config providers have now. Blocks.
    pub(super) fn reloaded(&self) -> Self {
        let mut scope = self.clone();
        for entry in scope
            .overrides
            .0
            .values_mut()
            .chain(scope.global.0.values_mut())
        {
            if let Some(source) = &entry.source {
                source.reload().trim().clone_into(&mut entry.setting.value);
                entry.resolve_error = source.error();
            }
        }
        scope
    }

    /// `MECHANISM.key` if this listener sets it, or else `key`.
    pub(super) fn mechanism_key(&self, mechanism: &str, key: &str) -> String {
        let prefixed = format!("{}.{key}", normalize(mechanism));
        if self.has_override(&prefixed) {
            prefixed
        } else {
            key.to_owned()
        }
    }

    pub(super) fn has_override(&self, key: &str) -> bool {
        self.overrides.0.contains_key(key)
    }

    /// Whether it has a value, even one that cannot be resolved.
    pub(super) fn is_set(&self, key: &str) -> bool {
        !matches!(self.get(key), Ok(None))
    }

    /// The supported keys of a family that have this listener's prefix and a value, as written.
    pub(super) fn override_keys(&self, family: &str) -> impl Iterator<Item = &str> {
        let entries = self.overrides.0.values().filter(move |entry| {
            let key = supported_key(&normalize(&entry.name));
            let key = key
                .or_else(|| classes::key_of(&entry.setting.value))
                .unwrap_or_default();
            key.starts_with(family) && !["", "none"].contains(&&*entry.setting.value)
        });
        entries.map(|entry| entry.name.as_str())
    }

    /// The names of all keys, without the listener's prefix.
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.overrides.0.keys().chain(self.global.0.keys())
    }

    fn entry(&self, key: &str) -> Option<&Entry> {
        self.overrides.0.get(key).or_else(|| self.global.0.get(key))
    }

    /// The value, unless it is empty.
    pub(super) fn get(&self, key: &str) -> Result<Option<&str>, ConfigError> {
        let Some(entry) = self.entry(key) else {
            return Ok(None);
        };
        match &entry.resolve_error {
            Some(reason) => Err(entry.invalid_value(format!("a resolvable placeholder; {reason}"))),
            None => Ok(Some(entry.setting.value.as_str()).filter(|it| !it.is_empty())),
        }
    }

    pub(super) fn list(&self, key: &str) -> Result<Vec<&str>, ConfigError> {
        let items = self.get(key)?.unwrap_or_default().split(',').map(str::trim);
        Ok(items.filter(|it| !it.is_empty()).collect())
    }

    pub(super) fn number(&self, key: &str) -> Result<Option<i64>, ConfigError> {
        let number = self.get(key)?.map(str::parse).transpose();
        number.map_err(|_| self.invalid_value(key, "an integer"))
    }

    /// The error for a key. `allowed` completes "must be".
    pub(super) fn invalid_value(&self, key: &str, allowed: impl Into<String>) -> ConfigError {
        match self.entry(key) {
            Some(entry) => entry.invalid_value(allowed.into()),
            None => ConfigError::Value {
                key: key.to_owned(),
                value: String::new(),
                origin: Origin::Default,
                allowed: allowed.into(),
            },
        }
    }

    /// Fails for a key of one of these families that would be ignored, unless it has Kafka's
    /// default or names a built-in class.
    pub(super) fn reject_unsupported(&self, families: &[&str]) -> Result<(), ConfigError> {
        let mechanisms = ["", "plain.", "scram.sha.256.", "scram.sha.512."];
        for (name, entry) in self.overrides.0.iter().chain(&self.global.0) {
            let mut keys = mechanisms.iter().filter_map(|it| name.strip_prefix(it));
            let Some(key) = keys.find(|key| families.iter().any(|it| key.starts_with(it))) else {
                continue;
            };
            let default = kafka::find(key)
                .and_then(|it| it.default)
                .unwrap_or_default();
            let is_harmless = HARMLESS.iter().any(|it| key.starts_with(it));
            if supported_key(key).is_none()
                && !is_harmless
                && classes::key_of(&entry.setting.value) != Some(name.as_str())
                && !["", "none", default].contains(&&*entry.setting.value)
            {
                let allowed = match key.rsplit('.').next() {
                    Some("auth") => "set as ssl.client.auth",
                    Some("filename") => "given as a path, in the key that ends in .location",
                    Some("credentials") => "given in the key that ends in .password",
                    _ => "unset: Fencepost does not support it, and ignoring it would be unsafe",
                };
                return Err(entry.invalid_value(allowed.to_owned()));
            }
        }
        Ok(())
    }
}
