//! Parses the URL of a PostgreSQL store into driver, TLS and pool settings.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::runtime::reload::Reloading;
use crate::tls::Verifier;

const PARAMETERS: [&str; 11] = [
    "schema",
    "sslmode",
    "sslrootcert",
    "channel_binding",
    "password_file",
    "target_session_attrs",
    "connect_timeout",
    "application_name",
    "pool_size",
    "interval_ms",
    "allow_fsync_off",
];

/// The connection settings of a PostgreSQL store. `Display` and `Debug` omit the password.
#[derive(Clone)]
#[non_exhaustive]
pub struct PostgresConfig {
    /// The name and the driver configuration of each host.
    pub(super) hosts: Vec<(String, tokio_postgres::Config)>,
    pub(super) tls: ClientConfig,
    pub(super) schema: String,
    pub(super) connect_timeout: Duration,
    /// Whether a read-only database is rejected even for reads.
    pub(super) needs_writes: bool,
    pub(super) allows_fsync_off: bool,
    pub(super) pool_size: usize,
    /// The minimum time between group commits.
    pub(super) interval: Duration,
    /// The location of the archive that this process has.
    pub(crate) archive: Option<String>,
    /// The URL without its password and parameters.
    location: String,
    /// The source of `hosts` and `tls` for new connections, if they follow their files.
    pub(super) source: Option<Reloading<Self>>,
}

impl fmt::Display for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}?schema={}", self.location, self.schema)
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Two configs are equal if they name the same store.
impl PartialEq for PostgresConfig {
    fn eq(&self, other: &Self) -> bool {
        (&self.location, &self.schema) == (&other.location, &other.schema)
    }
}

impl Eq for PostgresConfig {}

/// The query parameters of a URL. If a name is repeated, its last value is used.
struct Parameters<'a>(BTreeMap<&'a str, String>);

impl<'a> Parameters<'a> {
    fn parse(query: &'a str) -> Result<Self, String> {
        let pairs = query.split('&').filter(|it| !it.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (name, percent_decode_str(value).decode_utf8_lossy().into())
        });
        let all: BTreeMap<&str, String> = pairs.collect();
        if all.keys().any(|name| !PARAMETERS.contains(name)) {
            return Err(format!("the only parameters are {}", PARAMETERS.join(", ")));
        }
        Ok(Self(all))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn one_of(&self, name: &str, words: &[&str]) -> Result<Option<&str>, String> {
        match self.get(name) {
            Some(word) if !words.contains(&word) => {
                Err(format!("{name} is {}", words.join(" or ")))
            }
            word => Ok(word),
        }
    }

    fn number(&self, name: &str, range: RangeInclusive<u16>, default: u16) -> Result<u16, String> {
        let number = self.get(name).map_or(Some(default), |it| it.parse().ok());
        let out_of_range = || format!("{name} is from {} to {}", range.start(), range.end());
        number
            .filter(|it| range.contains(it))
            .ok_or_else(out_of_range)
    }
}

/// As in libpq, the weaker modes verify the certificate only if a root certificate file is given.
/// Anyone can get a certificate from the system's CAs, so those also require a host name check.
fn tls(
    parameters: &Parameters<'_>,
    read: impl Fn(&str, &str) -> Result<String, String>,
) -> Result<(SslMode, ClientConfig), String> {
    let roots = parameters.get("sslrootcert").filter(|it| !it.is_empty());
    let is_system = roots == Some("system");
    let default = if is_system { "verify-full" } else { "prefer" };
    let mode = parameters.get("sslmode").unwrap_or(default);
    let (ssl, checks_chain) = match (mode, roots) {
        ("verify-full", _) => (SslMode::Require, true),
        _ if is_system => return Err("sslrootcert=system has sslmode=verify-full".into()),
        ("disable", _) => (SslMode::Disable, false),
        ("allow" | "prefer", _) => (SslMode::Prefer, roots.is_some()),
        ("verify-ca", None) => {
            return Err("sslmode is verify-full, or verify-ca with a file in sslrootcert".into());
        }
        ("require" | "verify-ca", _) => (SslMode::Require, roots.is_some()),
        _ => return Err("sslmode is disable, prefer, require, verify-ca or verify-full".into()),
    };
    let file = roots.filter(|_| !is_system);
    let roots = file.map(|path| read("sslrootcert", path)).transpose()?;
    let parse = |pem: &str| {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        all.ok()
            .filter(|it| !it.is_empty())
            .ok_or("sslrootcert is a PEM file of certificates")
    };
    let trusted = roots.as_deref().map(parse).transpose()?;
    // `None` loads the system's CAs, which are needed only if the chain is verified.
    let mut verifier = Verifier::new(trusted.or((!checks_chain).then(Vec::new)));
    (verifier.checks_chain, verifier.checks_name) = (checks_chain, mode == "verify-full");
    let provider = Arc::new(crate::tls::provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    Ok((ssl, builder.with_no_client_auth()))
}

impl PostgresConfig {
    /// A config whose new connections use the current password and certificates of `source`.
    pub fn following(source: Reloading<Self>) -> Self {
        let mut config = Self::clone(&source.get());
        config.source = Some(source);
        config
    }

    /// Parses `postgres://USER@HOST:PORT/DATABASE?NAME=VALUE&...`. `read` returns the text of a
    /// file that a parameter names. `password` is used unless the URL has one or names a file.
    ///
    /// The error message completes the phrase "a URL in which", and contains no value from the URL.
    pub fn parse(
        url: &str,
        password: Option<&str>,
        read: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Self, String> {
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let malformed = "the parts are postgres://USER@HOST:PORT/DATABASE";
        let (account, server) = base.rsplit_once('@').ok_or(malformed)?;
        let parsed_url: tokio_postgres::Config = base.parse().map_err(|_| malformed)?;
        let user = parsed_url.get_user().filter(|it| !it.is_empty());
        let location = format!("postgres://{}@{server}", user.ok_or(malformed)?);
        let parameters = Parameters::parse(query)?;
        let read = |name: &str, path: &str| {
            read(path).map_err(|reason| format!("{name} is a readable file ({reason})"))
        };
        let schema = parameters.get("schema").unwrap_or("fencepost").to_owned();
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        if !(1..=63).contains(&schema.len()) || !schema.chars().all(is_plain) {
            return Err("schema has 1 to 63 lowercase letters, digits or underscores".into());
        }
        let file = parameters.get("password_file");
        let file = file.map(|path| read("password_file", path)).transpose()?;
        let file = file.as_deref().map(|it| it.trim_end_matches(['\r', '\n']));
        let password = file.or(password.filter(|_| parsed_url.get_password().is_none()));
        let (ssl, tls) = tls(&parameters, read)?;
        let binding =
            match parameters.one_of("channel_binding", &["disable", "prefer", "require"])? {
                Some("disable") => ChannelBinding::Disable,
                Some("require") => ChannelBinding::Require,
                _ => ChannelBinding::Prefer,
            };
        let connect_timeout = parameters.number("connect_timeout", 1..=600, 5)?;
        let connect_timeout = Duration::from_secs(connect_timeout.into());
        let (hosts, database) = server.split_once('/').unwrap_or((server, ""));
        let host = |host: &str| -> Result<_, String> {
            let url = format!("{account}@{host}/{database}");
            let mut driver: tokio_postgres::Config = url.parse().map_err(|_| malformed)?;
            if let Some(password) = password {
                driver.password(password);
            }
            driver
                .ssl_mode(ssl)
                .channel_binding(binding)
                .application_name(parameters.get("application_name").unwrap_or("fencepost"))
                .connect_timeout(connect_timeout)
                .keepalives_idle(Duration::from_secs(30));
            Ok((host.to_owned(), driver))
        };
        let target = parameters.one_of("target_session_attrs", &["read-write", "primary"])?;
        Ok(Self {
            hosts: hosts.split(',').map(host).collect::<Result<_, _>>()?,
            tls,
            schema,
            connect_timeout,
            needs_writes: target.is_some(),
            allows_fsync_off: parameters.one_of("allow_fsync_off", &["true", "false"])?
                == Some("true"),
            archive: None,
            pool_size: parameters.number("pool_size", 3..=100, 17)?.into(),
            interval: Duration::from_millis(parameters.number("interval_ms", 0..=5000, 0)?.into()),
            location,
            source: None,
        })
    }
}
