//! `fencepost check-config` and `fencepost config`: show and validate broker settings and their
//! origins, without starting a broker.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use gateway::config::keys::{self, Effect, Key};
use gateway::config::{Config, ConfigError, Settings, UnusedReason};
use gateway::topic_config;
use gateway_commands::output::{
    Columns, Failure, Format, MESSAGE_SEPARATOR, Row, help, or_dash, print_diagnostic, render,
};
use serde::Serialize;

use crate::serve::logging;
use crate::sources::{Sources, environment};

/// Arguments of `fencepost check-config`.
#[derive(Debug, Clone, Args)]
pub(crate) struct CheckConfig {
    #[command(flatten)]
    sources: Sources,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Arguments of `fencepost config`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Configuration {
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: Format,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Clone, Subcommand)]
enum Verb {
    /// Print every supported key with its value and origin
    Dump(Dump),
    /// Show a key's description, valid values, default and current value
    Explain(Explain),
}

#[derive(Debug, Clone, Args)]
struct Dump {
    #[command(flatten)]
    sources: Sources,
    /// Show only keys that are set explicitly
    #[arg(long)]
    given: bool,
}

#[derive(Debug, Clone, Args)]
struct Explain {
    /// Configuration key, or one of its aliases
    key: String,
    #[command(flatten)]
    sources: Sources,
}

impl CheckConfig {
    /// Runs the command.
    pub(crate) fn run(self) -> Result<String, Failure> {
        check(&self.sources, self.format)
    }
}

impl Configuration {
    /// Runs the command.
    pub(crate) fn run(self) -> Result<String, Failure> {
        match self.verb {
            Verb::Dump(dump) => dump.run(self.format),
            Verb::Explain(explain) => explain.run(self.format),
        }
    }
}

/// A key that is set explicitly.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ExplicitKeyRow {
    key: String,
    /// Omitted for keys that have no effect, because it may be a secret.
    value: Option<String>,
    origin: String,
    effect: String,
}

impl Row for ExplicitKeyRow {
    const COLUMNS: Columns<Self> = &[
        ("KEY", |it| it.key.clone()),
        ("VALUE", |it| or_dash(it.value.as_ref())),
        ("ORIGIN", |it| it.origin.clone()),
        ("EFFECT", |it| it.effect.clone()),
    ];
}

const NO_KEYS_SET: &str = "no keys are set; all have their default values\n";

/// Reports the effect of each explicitly set key, and any configuration errors.
pub(crate) fn check(sources: &Sources, format: Format) -> Result<String, Failure> {
    if format == Format::Help {
        return help::<ExplicitKeyRow>();
    }
    let settings = read_settings(sources)?;
    let inapplicable = Config::inapplicable_keys(&settings);
    let used = settings
        .all_given()
        .map(|(key, setting)| (key, setting.clone()));
    let used = used
        .chain(settings.listener_settings())
        .map(|(key, setting)| ExplicitKeyRow {
            key: key.to_owned(),
            value: Some(setting.value),
            origin: setting.origin.to_string(),
            effect: effect(inapplicable.get(key)),
        });
    let unused = settings.unused().iter().map(|unused| ExplicitKeyRow {
        key: unused.name.clone(),
        value: None,
        origin: unused.origin.to_string(),
        effect: unused.why.to_string(),
    });
    let shadowed = settings.shadowed().map(|(key, setting)| ExplicitKeyRow {
        key: key.to_owned(),
        value: Some(setting.value.clone()),
        origin: setting.origin.to_string(),
        effect: format!("is overridden by {}", settings.get(key).origin),
    });
    let rows: Vec<ExplicitKeyRow> = used.chain(shadowed).chain(unused).collect();
    let output = match format {
        Format::Table | Format::Wide if rows.is_empty() => NO_KEYS_SET.to_owned(),
        format => render(&rows, format)?,
    };
    match startup_errors(sources, &settings).as_slice() {
        [] => {
            let warnings = sources
                .config(&settings)
                .into_iter()
                .flat_map(|it| it.warnings);
            // The list starts with the warnings of `settings`. Print only the additional ones.
            warnings
                .skip(settings.warnings().len())
                .for_each(|it| print_diagnostic(&it));
            Ok(output)
        }
        errors => Err(Failure::Usage(errors.join(MESSAGE_SEPARATOR)).with_output(output)),
    }
}

fn effect(unused: Option<&UnusedReason>) -> String {
    unused.map_or_else(|| "used".to_owned(), ToString::to_string)
}

fn read_settings(sources: &Sources) -> Result<Settings, Failure> {
    let settings = sources.settings(environment());
    settings.map_err(|error| Failure::Usage(error.to_string()))
}

/// Returns the errors that prevent a broker from starting with these settings.
fn startup_errors(sources: &Sources, settings: &Settings) -> Vec<String> {
    let mut errors: Vec<ConfigError> = settings.errors().collect();
    if errors.is_empty() {
        errors = Config::listener_errors(settings);
        let filter = |config| logging::filter(&config, settings).map(drop);
        let first = sources.config(settings).and_then(filter).err();
        // The first startup error may duplicate a listener error.
        let first = first.filter(|first| !errors.contains(first));
        errors.extend(first);
    }
    errors.iter().map(ToString::to_string).collect()
}

/// A key and its value.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct SettingRow {
    key: String,
    value: String,
    origin: String,
    default: &'static str,
    allowed: String,
}

impl Row for SettingRow {
    const COLUMNS: Columns<Self> = &[
        ("KEY", |it| it.key.clone()),
        ("VALUE", |it| or_dash(non_empty(&it.value))),
        ("ORIGIN", |it| it.origin.clone()),
    ];
    const WIDE: Columns<Self> = &[
        ("DEFAULT", |it| or_dash(non_empty(it.default))),
        ("ALLOWED", |it| it.allowed.clone()),
    ];
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

impl Dump {
    fn run(&self, format: Format) -> Result<String, Failure> {
        if format == Format::Help {
            return help::<SettingRow>();
        }
        let settings = read_settings(&self.sources)?;
        let selected = keys::all().filter(|key| key.effect == Effect::Used);
        let selected = selected.filter(|key| !self.given || settings.given(key.name).is_some());
        let rows = selected.map(|key| {
            let setting = settings.get(key.name);
            SettingRow {
                key: key.name.to_owned(),
                value: setting.value,
                origin: setting.origin.to_string(),
                default: key.default,
                allowed: key.kind.allowed(),
            }
        });
        let listener_rows = settings
            .listener_settings()
            .map(|(key, setting)| SettingRow {
                key: key.to_owned(),
                value: setting.value,
                origin: setting.origin.to_string(),
                ..SettingRow::default()
            });
        let rows: Vec<SettingRow> = rows.chain(listener_rows).collect();
        let text = render(&rows, format)?;
        match startup_errors(&self.sources, &settings).as_slice() {
            [] => Ok(text),
            errors => Err(Failure::Usage(errors.join(MESSAGE_SEPARATOR)).with_output(text)),
        }
    }
}

/// The output of `config explain` for one key.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation {
    key: String,
    aliases: Vec<&'static str>,
    effect: String,
    allowed: Option<String>,
    default: Option<&'static str>,
    value: Option<String>,
    origin: Option<String>,
    documentation: Option<&'static str>,
}

impl Row for Explanation {
    const COLUMNS: Columns<Self> = &[
        ("KEY", |it| it.key.clone()),
        ("EFFECT", |it| it.effect.clone()),
    ];
}

impl Explain {
    fn run(&self, format: Format) -> Result<String, Failure> {
        if format == Format::Help {
            return help::<Explanation>();
        }
        let settings = read_settings(&self.sources)?;
        let name = self.key.as_str();
        let explanation = match (keys::find(name), keys::ignored_because(name)) {
            (_, Some(reason)) => explain_ignored(name, reason),
            (Some(key), None) => explain_used(key, &settings),
            (None, None) => return Err(unknown_key_error(name)),
        };
        match format {
            Format::Table | Format::Wide => Ok(explanation.text()),
            format => render(&[explanation], format),
        }
    }
}

fn explain_ignored(name: &str, reason: &'static str) -> Explanation {
    Explanation {
        key: name.to_owned(),
        aliases: Vec::new(),
        effect: UnusedReason::Ignored(reason).to_string(),
        allowed: None,
        default: None,
        value: None,
        origin: None,
        documentation: None,
    }
}

fn explain_used(key: &Key, settings: &Settings) -> Explanation {
    let setting = settings.get(key.name);
    Explanation {
        key: key.name.to_owned(),
        aliases: key.aliases.to_vec(),
        effect: effect(Config::inapplicable_keys(settings).get(key.name)),
        allowed: Some(key.kind.allowed()),
        default: Some(key.default),
        value: Some(setting.value),
        origin: Some(setting.origin.to_string()),
        documentation: Some(key.doc),
    }
}

fn unknown_key_error(name: &str) -> Failure {
    let hint = if topic_config::keys::find(name).is_some() {
        " (it is a topic config; see `fencepost topic configs`)".to_owned()
    } else {
        String::new()
    };
    let reason = UnusedReason::Unknown(keys::closest(name));
    Failure::Usage(format!("{name} {reason}{hint}"))
}

impl Explanation {
    /// Formats the explanation with one line per field.
    fn text(&self) -> String {
        let mut text = match self.documentation {
            Some(documentation) => format!("{}: {documentation}\n", self.key),
            None => format!("{} {}\n", self.key, self.effect),
        };
        let aliases = self.aliases.join(", ");
        let fields = [
            ("allowed", self.allowed.as_deref()),
            ("default", self.default.and_then(non_empty)),
            ("value", self.value.as_deref().and_then(non_empty)),
            ("origin", self.origin.as_deref()),
            ("aliases", non_empty(&aliases)),
        ];
        for (name, value) in fields {
            if let Some(value) = value {
                // Writing to a string cannot fail.
                writeln!(text, "  {name:<8} {value}").unwrap_or_default();
            }
        }
        text
    }
}
