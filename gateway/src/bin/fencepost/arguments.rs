//! Command-line arguments.

use std::ffi::OsString;
use std::path::Path;

use clap::{CommandFactory, Parser, Subcommand};
use gateway_commands::acl::Acl;
use gateway_commands::consume::Consume;
use gateway_commands::group::Group;
use gateway_commands::output::Failure;
use gateway_commands::produce::Produce;
use gateway_commands::topic::Topic;
use gateway_commands::user::User;
use gateway_migration::{Assess, Drill, Mirror, Verify};

use crate::commands::cluster::Cluster;
use crate::commands::completions::Completions;
use crate::commands::configuration::{CheckConfig, Configuration};
use crate::commands::console::Console;
use crate::commands::demo::Demo;
use crate::commands::doctor::Doctor;
use crate::commands::fault::Fault;
use crate::commands::health::Health;
use crate::commands::open::Open;
use crate::commands::proxy::Proxy;
use crate::commands::store::Store;
use crate::commands::txn::Txn;
use crate::commands::volume::VolumeCommand;
use crate::habits;
use crate::serve::Serve;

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
    /// Spread partitions over the brokers, and forget dead brokers
    Cluster(Cluster),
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
    /// Serve Apache Kafka's log directories in place, read-only, with the console
    Open(Open),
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
    /// Inspect, abort and commit transactions
    Txn(Txn),
    /// Manage SCRAM users
    User(User),
    /// Compare the topics, records and group offsets of two Kafka clusters
    Verify(Verify),
    /// Test a file system, or copy or recover the state of a cluster
    Volume(VolumeCommand),
}

/// The error for a first argument that looks like a command but is unknown. It would otherwise be
/// treated as the name of a configuration file.
fn unknown_command(program: &clap::Command, words: &[OsString]) -> Option<String> {
    let word = words.first()?.to_str()?;
    let is_known = word == "help" || program.find_subcommand(word).is_some();
    if is_known || word.starts_with('-') || word.contains(['.', '/']) || Path::new(word).is_file() {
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
fn conflicting_targets(words: &[OsString]) -> Option<String> {
    let words = words.iter().map(|word| word.to_string_lossy().into_owned());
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
    /// Parses the arguments of this process. An error that clap finds ends it, with code 2.
    pub(super) fn from_command_line() -> Result<Self, Failure> {
        let program = <Self as CommandFactory>::command();
        let mut words = std::env::args_os();
        let name = words.next().unwrap_or_default();
        let words = habits::translate(&program, words);
        let words = words.map_err(|error| Failure::Usage(error.to_string()))?;
        match unknown_command(&program, &words).or_else(|| conflicting_targets(&words)) {
            Some(reason) => Err(Failure::Usage(reason)),
            None => Ok(Self::parse_from([name].into_iter().chain(words))),
        }
    }

    /// The command to run; the default is `serve`.
    pub(super) fn command(self) -> Command {
        self.command.unwrap_or(Command::Serve(self.serve))
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use gateway::config::ConfigError;

    use super::*;
    use crate::sources::Sources;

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
    fn port_moves_the_first_listener_and_its_advertised_port() {
        for (listeners, advertised, expected) in [
            ("A://[::1]:1,B://:2", "", ["A://[::1]:7,B://:2", ""]),
            ("C://:3, A://:1", "a://h:1", ["C://:3,A://:7", "a://h:7"]),
            (
                "A://:1,B://:2",
                "B://h:1,A://h:5",
                ["A://:7,B://:2", "B://h:1,A://h:5"],
            ),
        ] {
            let arguments = [
                "--port=7",
                "--override=controller.listener.names=C",
                &format!("--override=listeners={listeners}"),
                &format!("--override=advertised.listeners={advertised}"),
            ];
            let settings = serve(&arguments).settings(Vec::new()).unwrap();
            let found = ["listeners", "advertised.listeners"].map(|it| settings.get(it).value);
            assert_eq!(found, expected);
        }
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
