//! Merges the broker's flags with the environment and the configuration file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use gateway::config::{
    Config, ConfigError, FileFormat, Origin, Setting, Settings, UnusedKey, read_environment,
    read_file,
};

/// Where the configuration comes from.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Sources {
    /// Configuration file, in server.properties or TOML format
    pub(super) config: Option<PathBuf>,
    /// Parse the configuration file as server.properties, regardless of its name
    #[arg(long, requires = "config")]
    properties: bool,
    /// Reject keys that are unknown or have no effect
    #[arg(long)]
    strict_config: bool,
    /// Data directory (log.dirs) [default: data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Port for Kafka clients: that of the first of the listeners, and its advertised port if the
    /// two are equal; 0 picks a free one [default: 9092]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Broker ID (node.id) [default: 0]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    broker_id: Option<String>,
    /// Storage backend (store): sled: (journal files), sled:?layout=kv (records in sled),
    /// postgres://USER@HOST/DB, s3://BUCKET/PREFIX, memory: (not persistent) or strict: (for tests)
    /// [default: sled:]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Move the older records of a PostgreSQL store to a bucket (archive): s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// Keep the cluster's state in PostgreSQL instead of the data directory (state):
    /// postgres://USER@HOST/DB
    #[arg(long, value_name = "URL")]
    state: Option<String>,
    /// Address of the HTTP admin API for health, metrics and transactions (admin.listen) [default:
    /// 127.0.0.1:9644]
    #[arg(long, value_name = "HOST:PORT")]
    admin_listen: Option<String>,
    /// File containing the token that admin API clients must send (admin.token.file)
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<String>,
    /// Schema registry with which the console decodes records (admin.schema.registry.url)
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// File of SCRAM users to create if the cluster has never had any (add.scram.file)
    #[arg(long, value_name = "FILE")]
    add_scram_file: Option<String>,
    /// Allow fault injection through the admin API (enable.faults)
    #[arg(long)]
    enable_faults: bool,
    /// Directory for the index, on a local disk (index.dir) [default: index in the data directory]
    #[arg(long, value_name = "DIR")]
    index_dir: Option<String>,
    /// Set a configuration key, overriding the file and the environment; can be repeated
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Change the default of a key; the file and the environment take precedence; can be repeated
    #[arg(long = "default", value_name = "KEY=VALUE", value_parser = key_and_value)]
    defaults: Vec<(String, String)>,
    /// Log format: pretty, json or logfmt (logging.format) [default: pretty on a terminal,
    /// otherwise json]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Log filter: LEVEL or TARGET=LEVEL,... (logging.filter; also RUST_LOG) [default: info]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
}

pub(super) fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("must be KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

/// The environment of this process. Bytes that are not UTF-8 become U+FFFD.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (lossy(name), lossy(value)))
}

/// The settings that a broker would take from the environment of this process.
pub(super) fn environment_settings() -> Settings {
    let mut settings = Settings::default();
    read_environment(&mut settings, environment());
    settings
}

/// The directory that a flag names, or else the one that a broker would take from the environment.
pub(super) fn data_dir_or_default(flag: Option<PathBuf>) -> PathBuf {
    flag.unwrap_or_else(|| environment_settings().get("log.dirs").value.into())
}

/// Applies `--port`. Malformed listeners are left for the validation to report.
pub(super) fn move_first_listener(settings: &mut Settings, port: u16) -> Option<()> {
    let list = |settings: &Settings, key| -> Vec<String> {
        let value = settings.get(key).value;
        value.split(',').map(|it| it.trim().to_owned()).collect()
    };
    let name_of = |entry: &str| entry.split(':').next().unwrap_or_default().to_uppercase();
    let controllers = list(settings, "controller.listener.names");
    let is_controller = |entry: &str| controllers.iter().any(|it| name_of(it) == name_of(entry));
    let mut listeners = list(settings, "listeners").into_iter();
    let first = listeners.find(|it| !is_controller(it))?;
    let (_, old_port) = first.rsplit_once(':')?;
    for key in ["listeners", "advertised.listeners"] {
        let mut entries = list(settings, key);
        if let Some(entry) = entries.iter_mut().find(|it| name_of(it) == name_of(&first))
            && let Some(start) = entry.strip_suffix(&format!(":{old_port}"))
        {
            *entry = format!("{start}:{port}");
            settings.set(key, &entries.join(","), Origin::Flag("--port"));
        }
    }
    Some(())
}

impl Sources {
    /// Merges the settings of all sources. Later sources override earlier ones.
    pub(super) fn settings(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Settings, ConfigError> {
        let environment: Vec<_> = environment.into_iter().collect();
        let mut settings = Settings::default();
        for (key, value) in &self.defaults {
            settings.set(key, value, Origin::DEFAULT_FLAG);
        }
        if let Some(file) = &self.config {
            let format = if self.properties {
                FileFormat::Properties
            } else {
                FileFormat::of(file)
            };
            read_file(&mut settings, file, format)?;
        }
        if let Some((name, filter)) = environment.iter().find(|(name, _)| name == "RUST_LOG") {
            let origin = Origin::Environment(name.clone());
            settings.set("logging.filter", filter, origin);
        }
        read_environment(&mut settings, environment.clone());
        for text in &self.overrides {
            let (key, value) = text
                .split_once('=')
                .ok_or_else(|| ConfigError::Override(text.clone()))?;
            settings.set(key.trim(), value, Origin::Flag("--override"));
        }
        for (flag, key, value) in [
            ("--data-dir", "log.dirs", &self.data_dir),
            ("--broker-id", "node.id", &self.broker_id),
            ("--store", "store", &self.store),
            ("--archive", "archive", &self.archive),
            ("--state", "state", &self.state),
            ("--admin-listen", "admin.listen", &self.admin_listen),
            (
                "--admin-token-file",
                "admin.token.file",
                &self.admin_token_file,
            ),
            ("--add-scram-file", "add.scram.file", &self.add_scram_file),
            (
                "--schema-registry",
                "admin.schema.registry.url",
                &self.schema_registry,
            ),
            ("--index-dir", "index.dir", &self.index_dir),
            ("--log-format", "logging.format", &self.log_format),
            ("--log", "logging.filter", &self.log),
        ] {
            if let Some(value) = value {
                settings.set(key, value, Origin::Flag(flag));
            }
        }
        if self.enable_faults {
            settings.set("enable.faults", "true", Origin::Flag("--enable-faults"));
        }
        // Resolves config provider placeholders and derived keys.
        settings.complete(&environment);
        if let Some(port) = self.port {
            move_first_listener(&mut settings, port);
        }
        let has_invalid_utf8 = |setting: &Setting| {
            matches!(setting.origin, Origin::Environment(_)) && setting.value.contains('\u{fffd}')
        };
        if let Some((key, _)) = settings
            .all_given()
            .find(|(_, setting)| has_invalid_utf8(setting))
        {
            return Err(settings.invalid_value(key, "valid UTF-8"));
        }
        Ok(settings)
    }

    /// Builds the broker configuration from `settings`.
    ///
    /// # Errors
    /// Returns the first validation error.
    pub(super) fn config(&self, settings: &Settings) -> Result<Config, ConfigError> {
        let config = Config::new(settings)?;
        if self.strict_config && !settings.unused().is_empty() {
            let unused = settings.unused().iter();
            let all: Vec<String> = unused.map(UnusedKey::to_string).collect();
            return Err(ConfigError::Strict(all.join("; ")));
        }
        Ok(config)
    }
}
