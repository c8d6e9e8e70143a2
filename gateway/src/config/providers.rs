//! Kafka's config providers: `${provider:key}` and `${provider:path:key}` in values.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use gateway_formats::properties;
use store_adapter::runtime::reload::Reloading;

use super::read_text;
use super::sources::FILE_MIB_MAX;
use crate::protocol::re2;

/// The key that lists providers, and the prefix of their own keys.
pub(super) const PREFIX: &str = "config.providers";
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// The sources from which placeholders are resolved.
pub(super) struct Providers<'a> {
    /// `config.providers` and the keys below it.
    pub(super) keys: &'a BTreeMap<String, String>,
    pub(super) environment: &'a [(String, String)],
}

impl Providers<'_> {
    /// Like [`Self::resolve`], but the value follows the files of its providers.
    pub(super) fn follow(&self, value: &str) -> Result<Reloading<String>, String> {
        let named = self
            .environment
            .iter()
            .filter(|it| value.contains(it.0.as_str()));
        let environment: Vec<_> = named.cloned().collect();
        let (keys, value) = (self.keys.clone(), value.to_owned());
        Reloading::new("a config provider's value", move |_| {
            let providers = Providers {
                keys: &keys,
                environment: &environment,
            };
            providers.resolve(&value)
        })
    }

    /// Replaces the placeholders in `value`. As in Kafka, one without a declared provider is left
    /// as is.
    ///
    /// # Errors
    /// If a declared provider has no value. Kafka would keep the placeholder as the value.
    pub(super) fn resolve(&self, value: &str) -> Result<String, String> {
        let (mut out, mut rest) = (String::new(), value);
        while let Some((before, after)) = rest.split_once("${")
            && let Some((inside, after)) = after.split_once('}')
        {
            out.push_str(before);
            match inside
                .split_once(':')
                .filter(|(name, _)| self.is_declared(name))
            {
                Some((name, reference)) => {
                    let (path, key) = reference.split_once(':').unwrap_or(("", reference));
                    out.push_str(&self.look_up(name, path, key)?);
                }
                None => out.extend(["${", inside, "}"]),
            }
            rest = after;
        }
        Ok(out + rest)
    }

    fn is_declared(&self, name: &str) -> bool {
        let names = self.keys.get(PREFIX);
        names.is_some_and(|names| names.split(',').any(|one| one.trim() == name))
    }

    fn key(&self, name: &str, suffix: &str) -> Option<&str> {
        let key = format!("{PREFIX}.{name}.{suffix}");
        self.keys.get(&key).map(String::as_str)
    }

    fn look_up(&self, name: &str, path: &str, key: &str) -> Result<String, String> {
        let class = self.key(name, "class").unwrap_or_default();
        match class.strip_prefix(PACKAGE) {
            Some("EnvVarConfigProvider") if path.is_empty() => self.variable(name, key),
            Some("EnvVarConfigProvider") => Err(format!("provider {name} takes no path")),
            Some("FileConfigProvider") => {
                let entries = properties::parse(&self.read(name, Path::new(path))?);
                let entries = entries.map_err(|reason| format!("{path} {reason}"))?;
                let found = entries.into_iter().rfind(|(_, found, _)| found == key);
                let value = found.map(|(.., value)| value);
                value.ok_or_else(|| format!("{path} has no key {key}"))
            }
            Some("DirectoryConfigProvider") => self.read(name, &Path::new(path).join(key)),
            _ => Err(format!(
                "{PREFIX}.{name}.class must be {PACKAGE}EnvVarConfigProvider, FileConfigProvider \
                 or DirectoryConfigProvider"
            )),
        }
    }

    fn variable(&self, name: &str, variable: &str) -> Result<String, String> {
        if let Some(pattern) = self.key(name, "param.allowlist.pattern")
            && !re2::compile(pattern).is_some_and(|pattern| pattern.is_match(variable))
        {
            return Err(format!("{variable} does not match allowlist.pattern"));
        }
        let found = self.environment.iter().find(|(found, _)| found == variable);
        let value = found.map(|(_, value)| value.clone());
        value.ok_or_else(|| format!("environment variable {variable} is not set"))
    }

    fn read(&self, name: &str, path: &Path) -> Result<String, String> {
        let display_path = path.display();
        let allowed = self.key(name, "param.allowed.paths");
        if let Some(allowed) = allowed.filter(|allowed| !allowed.is_empty()) {
            let mut roots = allowed.split(',').map(str::trim);
            let inside = roots.any(|root| !root.is_empty() && path.starts_with(root));
            if !inside || path.components().any(|part| part == Component::ParentDir) {
                return Err(format!("{display_path} is outside allowed.paths"));
            }
        }
        read_text(path, FILE_MIB_MAX)
            .map_err(|error| format!("failed to read {display_path}: {error}"))
    }
}
