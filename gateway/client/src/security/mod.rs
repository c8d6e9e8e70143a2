//! TLS and SASL settings, from a Java or librdkafka properties file.

mod aws;
mod cache;
mod external;
mod oauth;
pub mod registry;
mod sasl;
mod tls;

pub use self::external::{call_provider, encode_form, sanitize, url_encode};

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use gateway_formats::properties;
use gateway_formats::text::read_text;
use store_adapter::runtime::Env;
use store_adapter::runtime::reload::Reloading;

use self::sasl::Sasl;
pub(super) use self::tls::Tls;
use super::error::ClientError;

/// Keys that only librdkafka has. Its files have no escapes, so a backslash is literal.
const LIBRDKAFKA_KEYS: [&str; 10] = [
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.method",
    "sasl.mechanisms",
    "sasl.username",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.key.location",
    "ssl.key.pem",
    "enable.ssl.certificate.verification",
    "metadata.broker.list",
];

/// How to connect to a cluster. The default is plaintext without authentication.
#[derive(Debug, Clone, Default)]
pub struct Security {
    pub(super) bootstrap: Option<String>,
    pub(super) tls: Option<Tls>,
    pub(super) sasl: Option<Sasl>,
    /// An error here concerns only the commands that use a registry.
    registry: Option<Result<Arc<registry::Access>, String>>,
    keys: Vec<String>,
    /// The source of `tls` and `sasl` for new connections.
    source: Option<Reloading<Self>>,
}

impl Security {
    /// The first of `bootstrap.servers`, without a protocol.
    pub fn first_address(&self) -> Option<&str> {
        let first = self.bootstrap.as_deref()?.split(',').next()?;
        first.trim().rsplit("://").next()
    }

    /// Reads the file, and the key and certificate files that it names. Keys that are not
    /// about TLS, SASL or a schema registry are ignored.
    pub fn read(path: &str) -> Result<Self, String> {
        let path = path.to_owned();
        let source = Reloading::new("the client config", move |old: Option<&Self>| {
            // The limit is 1 MiB.
            let text = read_text(Path::new(&path), 1).map_err(|error| error.to_string())?;
            let new = Self::parse(&text)?;
            // A half-written file must not turn off encryption or authentication.
            let protection = |it: &Self| (it.tls.is_some(), it.has_sasl(), it.has_certificate());
            if old.is_some_and(|old| protection(old) != protection(&new)) {
                return Err(
                    "adding or removing TLS, SASL or a key store needs a restart".to_owned(),
                );
            }
            Ok(new)
        })?;
        let mut security = Self::clone(&source.get());
        security.source = Some(source);
        Ok(security)
    }

    /// The settings for a new connection, as the files have them now.
    pub(super) async fn current(&self) -> Self {
        match &self.source {
            Some(source) => Self::clone(&*source.reload_on(&*Env::real().runtime).await),
            None => self.clone(),
        }
    }

    /// Adds to the reason of a failed handshake that the settings are out of date, if they are.
    pub(super) fn handshake_error(&self, reason: &dyn Display) -> ClientError {
        ClientError::Unreachable(match self.source.as_ref().and_then(Reloading::error) {
            Some(error) => format!("{reason} (failed to reload the client config: {error})"),
            None => reason.to_string(),
        })
    }

    /// Whether the file has this key, whether or not it is used.
    pub fn has_key(&self, key: &str) -> bool {
        self.keys.iter().any(|it| it == key)
    }

    pub fn has_sasl(&self) -> bool {
        self.sasl.is_some()
    }

    pub fn has_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(Tls::has_certificate)
    }

    pub fn is_secured(&self) -> bool {
        self.tls.is_some() || self.sasl.is_some()
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let properties = Properties::parse(text)?;
        let protocol = properties.get(&["security.protocol"]);
        // Without this check, a missing line would silently connect in plaintext.
        let secured = |key: &&String| key.starts_with("sasl.") || key.starts_with("ssl.");
        if let (None, Some(key)) = (protocol, properties.0.keys().find(secured)) {
            return Err(format!("{key} is set, but security.protocol is not"));
        }
        let (tls, sasl) = match protocol.map(str::to_ascii_uppercase).as_deref() {
            None | Some("PLAINTEXT") => (false, false),
            Some("SSL") => (true, false),
            Some("SASL_PLAINTEXT") => (false, true),
            Some("SASL_SSL") => (true, true),
            Some(_) => {
                let allowed = "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL";
                return Err(format!(
                    "security.protocol must be {allowed}, without quotes"
                ));
            }
        };
        let sasl = sasl.then(|| Sasl::new(&properties)).transpose();
        let bootstrap = properties.get(&["bootstrap.servers", "metadata.broker.list"]);
        Ok(Self {
            bootstrap: bootstrap.map(str::to_owned),
            tls: tls.then(|| Tls::new(&properties)).transpose()?,
            sasl: sasl.map_err(|error| format!("{error:#}"))?,
            registry: registry::Access::read(&properties),
            keys: properties.0.keys().cloned().collect(),
            source: None,
        })
    }
}

#[derive(Default)]
struct Properties(BTreeMap<String, String>);

impl Properties {
    fn parse(text: &str) -> Result<Self, String> {
        let lines = text
            .split(['\n', '\r'])
            .filter(|line| !line.trim_start().starts_with('#'));
        let pairs = lines.filter_map(|line| line.split_once('='));
        let plain: BTreeMap<_, _> = pairs
            .map(|(key, value)| (key.trim().to_owned(), value.to_owned()))
            .collect();
        let is_java = plain.contains_key("sasl.jaas.config");
        if !is_java && LIBRDKAFKA_KEYS.iter().any(|key| plain.contains_key(*key)) {
            return Ok(Self(plain));
        }
        let entries = properties::parse(text)?.into_iter();
        Ok(Self(entries.map(|(_, key, value)| (key, value)).collect()))
    }

    /// The first of these keys that has a value.
    fn get(&self, keys: &[&str]) -> Option<&str> {
        let mut values = keys.iter().filter_map(|key| Some(self.0.get(*key)?.trim()));
        values.find(|value| !value.is_empty())
    }

    /// A boolean that is false by default.
    fn flag(&self, key: &str) -> anyhow::Result<bool> {
        let value = self.get(&[key]).unwrap_or("false").to_ascii_lowercase();
        value
            .parse()
            .map_err(|_| anyhow::anyhow!("{key} must be true or false"))
    }

    fn list(&self, key: &str) -> Vec<&str> {
        let items = self.get(&[key]).unwrap_or_default().split(',');
        items.map(str::trim).filter(|it| !it.is_empty()).collect()
    }

    /// Fails if a key with the prefix `family` has a value that would be silently ignored.
    fn reject_unsupported(
        &self,
        family: &str,
        is_known: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        let is_ignored = |key: &&String| key.starts_with(family) && !is_known(key);
        let mut ignored = self.0.keys().filter(is_ignored);
        match ignored.find(|key| self.get(&[key]).is_some()) {
            Some(key) => Err(format!("{key} is not supported; correct or remove it")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_and_librdkafka_files_give_same_credentials() {
        let java = "security.protocol : SASL_PLAINTEXT\r\nsasl.mechanism=PLAIN\r\n\
            sasl.jaas.config=a.PlainLoginModule required \\\r\n  \
            password = 'p\\\\\\\\w\"=;' \\\r\n \
            username=\"al ice\";\r\n";
        let librdkafka = "# note\nsecurity.protocol=sasl_plaintext\nsasl.mechanisms=PLAIN\n\
            sasl.username=al ice\nsasl.password=p\\w\"=; \n";
        for text in [java, librdkafka] {
            let security = Security::parse(text).unwrap();
            assert!(!format!("{security:?}").contains("=;"));
            let sasl::Login::Password(login) = &*security.sasl.unwrap().login else {
                panic!("expected a password");
            };
            assert_eq!((&*login.username, &*login.password), ("al ice", "p\\w\"=;"));
        }
    }

    #[test]
    fn errors_name_the_key() {
        for (text, expected) in [
            ("security.protocol=TLS", "security.protocol must be"),
            ("sasl.username=a", "security.protocol is not"),
            (
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI",
                "sasl.mechanism must be",
            ),
            (
                "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN",
                "sasl.jaas.config",
            ),
            (
                "security.protocol=SSL\nssl.ca.location=/no/such.pem",
                "/no/such.pem",
            ),
            (
                "security.protocol=SSL\nssl.ca.pem=nothing",
                "no certificate",
            ),
        ] {
            let error = Security::parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
