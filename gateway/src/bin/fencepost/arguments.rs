//! Command-line arguments, and how they merge with the environment and the configuration file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory, Parser, Subcommand};
use gateway::config::{
    Config, ConfigError, FileFormat, Origin, Setting, Settings, UnusedKey, read_environment,
    read_file,
};
use gateway_commands::acl::Acl;
use gateway_commands::consume::Consume;
use gateway_commands::group::Group;
use gateway_commands::produce::Produce;
use gateway_commands::topic::Topic;
use gateway_commands::user::User;
use gateway_migration::{Assess, Drill, Mirror, Verify};

use crate::commands::completions::Completions;
use crate::commands::configuration::{CheckConfig, Configuration};
use crate::commands::console::Console;
use crate::commands::demo::Demo;
use crate::commands::doctor::Doctor;
use crate::commands::fault::Fault;
use crate::commands::health::Health;
use crate::commands::proxy::Proxy;
use crate::commands::store::Store;
use crate::commands::txn::Txn;
use crate::commands::volume::VolumeCommand;

/// The spellings of each flag that selects a command's target: a cluster, admin port or store.
/// These flags are accepted both before and after a subcommand.
const TARGET_FLAGS: [&[&str]; 6] = [
    &["--bootstrap-server", "-b"],
    &["--command-config"],
    &["--admin"],
    &["--admin-token-file"],
    &["--data-dir"],
    &["--store"],
];

/// Kafka protocol gateway in front of a log store.
#[derive(Debug, Parser)]
#[command(name = "fencepost", version, args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: Serve,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a broker (the default command)
    Serve(Serve),
    /// Manage ACLs
    Acl(Acl),
    /// Report what would work, differ or block if a Kafka cluster moved to Fencepost
    Assess(Assess),
    /// Validate a configuration and show the origin and effect of each key that is set
    CheckConfig(CheckConfig),
    /// Print a shell completion script
    Completions(Completions),
    /// Show configuration values and explain keys
    Config(Configuration),
    /// Serve the console, the admin API and transaction metrics for any Kafka cluster
    Console(Console),
    /// Print the records of a topic
    Consume(Consume),
    /// Run a throw-away broker with sample traffic and a stuck consumer, to try the console
    Demo(Demo),
    /// Diagnose client connection problems, such as unreachable advertised addresses
    Doctor(Doctor),
    /// Run an application under faults, and check that its output stays exactly-once
    Drill(Drill),
    /// Inject faults into the requests of a broker or proxy started with --enable-faults
    Fault(Fault),
    /// Manage consumer groups, share groups and their offsets
    Group(Group),
    /// Check a broker's liveness or readiness, for example in a container health check
    Health(Health),
    /// Copy topics and group offsets from a Kafka cluster into Fencepost, at the same offsets
    Mirror(Mirror),
    /// Write records to a topic, one per line of input
    Produce(Produce),
    /// Relay clients to any Kafka cluster, to list what they do and to inject faults
    Proxy(Proxy),
    /// Inspect a stopped broker's store and state; only `recover --execute` modifies them
    Store(Store),
    /// Move records between PostgreSQL tables and topics, exactly once
    #[cfg(feature = "postgres")]
    Table(gateway_tables::TableCommand),
    /// Manage topics
    Topic(Topic),
    /// Inspect and abort transactions
    Txn(Txn),
    /// Manage SCRAM users
    User(User),
    /// Compare the topics, records and group offsets of two Kafka clusters
    Verify(Verify),
    /// Test a file system, or copy or recover the state of a cluster
    Volume(VolumeCommand),
}

#[derive(Debug, Clone, Default, Args)]
pub(super) struct Serve {
    #[command(flatten)]
    pub(super) sources: Sources,
    /// When ready, print the addresses as one line of JSON (useful with port 0)
    #[arg(long)]
    pub(super) print_addresses: bool,
    /// Write a random token to the file of --admin-token-file if that file does not exist
    #[arg(long)]
    pub(super) generate_admin_token: bool,
    /// Validate the configuration and exit, like check-config
    #[arg(long)]
    pub(super) check_config: bool,
}

/// Where the configuration comes from.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Sources {
    /// Configuration file, in server.properties or TOML format
    config: Option<PathBuf>,
    /// Parse the configuration file as server.properties, regardless of its name
    #[arg(long, requires = "config")]
    properties: bool,
    /// Reject keys that are unknown or have no effect
    #[arg(long)]
    strict_config: bool,
    /// Data directory (log.dirs) [default: data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Broker ID (node.id) [default: 0]
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    broker_id: Option<String>,
    /// Storage backend (store): sled: (journal files), sled:?layout=kv (records in sled),
    /// postgres://USER@HOST/DB, s3://BUCKET/PREFIX, memory: (not persistent) or strict: (for tests)
    /// [default: sled:]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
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

/// The error for a first argument that looks like a command but is unknown. It would otherwise be
/// treated as the name of a configuration file.
pub(super) fn unknown_command() -> Option<String> {
    let word = std::env::args_os().nth(1)?.into_string().ok()?;
    let program = <Arguments as CommandFactory>::command();
    let is_known = word == "help" || program.find_subcommand(&word).is_some();
    if is_known || word.starts_with('-') || word.contains(['.', '/']) || Path::new(&word).is_file()
    {
        return None;
    }
    let names = program.get_subcommands().map(clap::Command::get_name);
    // Similarity ranges from 0 to 1. Only a close match is suggested.
    let scored = names.map(|name| (strsim::jaro_winkler(&word.to_lowercase(), name), name));
    let hint = match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((score, name)) if score > 0.7 => format!("Did you mean '{name}'?"),
        _ => "No configuration file has that name either; see 'fencepost --help'.".to_owned(),
    };
    Some(format!("unknown command '{word}'. {hint}"))
}

/// The error for a flag that names one target before a subcommand and another after it. clap
/// rejects other repetitions, but here it would ignore the first value.
pub(super) fn conflicting_targets() -> Option<String> {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let words: Vec<String> = words.take_while(|word| word != "--").collect();
    TARGET_FLAGS.iter().find_map(|names| {
        let mut values = words.iter().enumerate().filter_map(|(index, word)| {
            // The forms are `FLAG VALUE`, `--flag=VALUE`, and `-bVALUE` or `-b=VALUE`.
            match names.iter().find_map(|name| word.strip_prefix(name))? {
                "" => words.get(index + 1).map(String::as_str),
                rest if word.starts_with("--") => rest.strip_prefix('='),
                rest => Some(rest.trim_start_matches('=')),
            }
        });
        let first = values.next()?;
        let is_contradicted = values.any(|value| value != first);
        is_contradicted.then(|| format!("{} is given twice, with different values", names[0]))
    })
}

impl Arguments {
    /// The command to run; the default is `serve`.
    pub(super) fn command(self) -> Command {
        self.command.unwrap_or(Command::Serve(self.serve))
    }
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
            ("--state", "state", &self.state),
            ("--admin-listen", "admin.listen", &self.admin_listen),
            (
                "--admin-token-file",
                "admin.token.file",
                &self.admin_token_file,
            ),
            ("--add-scram-file", "add.scram.file", &self.add_scram_file),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(arguments: &[&str]) -> Sources {
        let arguments = std::iter::once(&"fencepost").chain(arguments);
        match Arguments::try_parse_from(arguments).unwrap().command() {
            Command::Serve(serve) => serve.sources,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn serve_is_the_default_command() {
        for arguments in [
            &[
                "serve",
                "--data-dir",
                "/d",
                "--override",
                "num.partitions=3",
            ][..],
            &["--data-dir", "/d", "--override", "num.partitions=3"],
        ] {
            let settings = serve(arguments).settings(Vec::new()).unwrap();
            assert_eq!(settings.get("log.dirs").value, "/d");
            assert_eq!(settings.get("num.partitions").value, "3");
        }
        for arguments in [&["serve", "server.properties"][..], &["server.properties"]] {
            assert_eq!(
                serve(arguments).config,
                Some(PathBuf::from("server.properties"))
            );
        }
    }

    #[test]
    fn precedence_is_flags_then_overrides_then_environment() {
        let environment = [("FENCEPOST_NODE_ID", "1"), ("FENCEPOST_STORE", "memory:")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let arguments = [
            "--override",
            "node.id=2",
            "--override=store=sled:",
            "--broker-id",
            "3",
        ];
        let settings = serve(&arguments).settings(environment).unwrap();
        assert_eq!(settings.get("node.id").value, "3");
        assert_eq!(settings.get("store").value, "sled:");
        let error = serve(&["--override", "x"])
            .settings(Vec::new())
            .unwrap_err();
        assert_eq!(error, ConfigError::Override("x".to_owned()));
    }

    #[test]
    fn log_filter_defaults_to_rust_log() {
        let variables = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
            pairs
                .iter()
                .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()))
                .collect()
        };
        let settings = serve(&[])
            .settings(variables(&[("RUST_LOG", "debug")]))
            .unwrap();
        assert_eq!(settings.get("logging.filter").value, "debug");
        let both = variables(&[("RUST_LOG", "debug"), ("FENCEPOST_LOGGING_FILTER", "warn")]);
        let settings = serve(&[]).settings(both).unwrap();
        assert_eq!(settings.get("logging.filter").value, "warn");
    }
}
