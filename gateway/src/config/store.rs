//! Parses the URLs in `store`, `archive` and `state`, which select where data is kept, and
//! keeps their secrets out of logs and error messages.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

#[cfg(feature = "s3")]
use store_adapter::s3::S3Config;
use store_adapter::server::Server;
#[cfg(feature = "postgres")]
use store_adapter::{postgres::PostgresConfig, runtime::reload::Reloading};

use super::{ConfigError, Settings, StoreKind};

pub(super) const HIDDEN: &str = "***";

/// A password that was taken out of the URL, so that no listing or error can show it.
#[derive(Clone)]
#[cfg_attr(
    not(feature = "postgres"),
    allow(dead_code, reason = "only that store has one")
)]
pub(super) struct Password(String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Finds the password between a URL's user and host, even if it is not percent-encoded.
fn password_range(url: &str) -> Option<Range<usize>> {
    let user = url.find("//").filter(|_| !url.starts_with("sled:"))? + 2;
    let host = url.rfind('@')?;
    let (name, _) = url.get(user..host)?.split_once(':')?;
    (!name.contains('@')).then_some(user + name.len() + 1..host)
}

/// The URL without secrets, and its password. A placeholder is kept until it is resolved.
pub(super) fn hide_password(url: &str) -> (String, Option<Password>) {
    let mut masked_url = url.to_owned();
    if url.contains("${") {
        return (masked_url, None);
    }
    // Such parameters are rejected, but must not appear in the error.
    let lower = url.to_ascii_lowercase();
    let secrets = ["password=", "secret=", "key=", "token="].into_iter();
    let secrets = secrets.filter_map(|name| Some(lower.find(name)? + name.len()));
    if let Some(at) = secrets.min().filter(|_| !url.starts_with("sled:")) {
        masked_url.replace_range(at.., HIDDEN);
    }
    let password = password_range(&masked_url).map(|range| {
        let password = Password(masked_url[range.clone()].to_owned());
        masked_url.replace_range(range, HIDDEN);
        password
    });
    (masked_url, password)
}

#[cfg(feature = "postgres")]
fn postgres(settings: &Settings, key: &'static str) -> Result<Option<Server>, ConfigError> {
    let url = settings.get(key).value;
    if !url.starts_with("postgres://") && !url.starts_with("postgresql://") {
        return Ok(None);
    }
    let settings = settings.clone();
    let build = move |old: Option<&PostgresConfig>| {
        let mut current = settings.clone();
        if let Some(source) = settings.url_sources.get(key) {
            current.set(key, &source.reload(), settings.get(key).origin);
        }
        let config = postgres_config(&current, key);
        // The error shows the first URL, because a half-written one may not hide its password.
        if old.is_some_and(|old| config.as_ref() != Ok(old))
            && settings.url_sources.contains_key(key)
        {
            let allowed = "a valid URL with readable files and the same user, hosts and schema";
            return Err(settings.invalid_value(key, allowed));
        }
        config
    };
    let config = PostgresConfig::following(Reloading::new("the PostgreSQL credentials", build)?);
    Ok(Some(Server::Postgres(Box::new(config))))
}

#[cfg(feature = "postgres")]
fn postgres_config(settings: &Settings, key: &str) -> Result<PostgresConfig, ConfigError> {
    let url = settings.get(key).value;
    let url_password = settings.passwords.get(key).and_then(Option::as_ref);
    let url_password =
        url_password.map(|it| percent_encoding::percent_decode_str(&it.0).decode_utf8_lossy());
    let password = url_password
        .map(String::from)
        .or(std::env::var("PGPASSWORD").ok());
    let url = url.replacen(&format!(":{HIDDEN}@"), "@", 1);
    // libpq's `PG*` variables come first, so that the URL's own parameters override them.
    let (base, query) = url.split_once('?').unwrap_or((&url, ""));
    let defaults = ["sslmode", "sslrootcert", "channel_binding"].map(|name| {
        let value = std::env::var(format!("PG{}", name.replace('_', "").to_uppercase()));
        let value = value.ok().filter(|it| !it.is_empty());
        value.map_or_else(String::new, |it| {
            format!("{name}={}&", it.replace('%', "%25").replace('&', "%26"))
        })
    });
    let url = format!("{base}?{}{query}", defaults.concat());
    let read = |path: &str| super::read_text(Path::new(path), 1).map_err(|it| it.to_string());
    PostgresConfig::parse(&url, password.as_deref(), read)
        .map_err(|reason| settings.invalid_value(key, format!("a URL in which {reason}")))
}

impl Settings {
    /// The server that holds the volume (`state`), or `None` if the data directory does.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub fn state(&self) -> Result<Option<Server>, ConfigError> {
        #[cfg(feature = "postgres")]
        if let Some(server) = postgres(self, "state")? {
            return Ok(Some(server));
        }
        match self.get("state").value.as_str() {
            "" => Ok(None),
            _ => Err(self.invalid_value("state", r#""postgres://USER@HOST/DB", or empty"#)),
        }
    }
}

#[cfg(feature = "s3")]
fn s3(settings: &Settings, key: &str) -> Result<Box<S3Config>, ConfigError> {
    let text = |it: std::ffi::OsString| it.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
    S3Config::parse(&settings.get(key).value, variables)
        .map(Box::new)
        .map_err(|reason| settings.invalid_value(key, format!("a URL for which {reason}")))
}

fn with_archive(settings: &Settings) -> Result<Server, ConfigError> {
    #[cfg(all(feature = "postgres", feature = "s3"))]
    if let Some(Server::Postgres(database)) = postgres(settings, "store")? {
        return Ok(Server::Archived(database, s3(settings, "archive")?));
    }
    Err(settings.invalid_value("archive", "empty, unless store is a postgres:// URL"))
}

/// The store and the data directory.
pub(super) fn parse(settings: &Settings) -> Result<(StoreKind, PathBuf), ConfigError> {
    let dirs = settings.get("log.dirs").value;
    if dirs.is_empty() {
        return Err(settings.invalid_value("log.dirs", "a directory path"));
    }
    let (url, state) = (settings.get("store").value, settings.state()?);
    if !settings.get("archive").value.is_empty() {
        return Ok((StoreKind::Remote(with_archive(settings)?), dirs.into()));
    }
    #[cfg(feature = "postgres")]
    if let Some(server) = postgres(settings, "store")? {
        return Ok((StoreKind::Remote(server), dirs.into()));
    }
    #[cfg(feature = "s3")]
    if url.starts_with("s3://") {
        return Ok((
            StoreKind::Remote(Server::S3(s3(settings, "store")?)),
            dirs.into(),
        ));
    }
    if state.is_some() {
        let allowed =
            "a postgres:// or s3:// URL if state is set; any other store needs a local volume";
        return Err(settings.invalid_value("store", allowed));
    }
    let stores =
        r#"one of "sled:", "sled:?layout=kv", "memory:", "strict:", "postgres://...", "s3://...""#;
    let invalid = || settings.invalid_value("store", stores);
    let (scheme, rest) = url.split_once(':').ok_or_else(invalid)?;
    let (path, option) = match rest.split_once('?') {
        Some((path, option)) => (path, option.split_once('=').ok_or_else(invalid)?),
        None => (rest, ("", "")),
    };
    let url_dir = Path::new(path.strip_prefix("//").unwrap_or(path));
    let dirs_differ = !path.is_empty() && url_dir != Path::new(&dirs);
    if scheme == "sled" && dirs_differ && settings.given("log.dirs").is_some() {
        let allowed = format!("\"sled:\" or \"sled:{dirs}\" to match log.dirs");
        return Err(settings.invalid_value("store", allowed));
    }
    let data_dir = if path.is_empty() {
        PathBuf::from(dirs)
    } else {
        url_dir.to_owned()
    };
    let kind = match (scheme, path, option) {
        // The default: journal files, with only their index in sled. `Kv` keeps records in sled.
        ("sled", _, ("", "") | ("layout", "journal")) => StoreKind::Sled,
        ("sled", _, ("layout", "kv")) => StoreKind::Kv {
            root: data_dir.clone(),
        },
        ("memory", "", ("", "")) => StoreKind::Memory,
        // An in-memory store with the weakest behavior that `LogStore` allows. With `uncertain=N`,
        // every Nth group commit has an unknown outcome.
        ("strict", "", ("", "")) => StoreKind::Strict { uncertain_every: 0 },
        ("strict", "", ("uncertain", every)) => StoreKind::Strict {
            uncertain_every: every.parse().map_err(|_| invalid())?,
        },
        _ => return Err(invalid()),
    };
    Ok((kind, data_dir))
}
