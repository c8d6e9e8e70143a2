//! Sets up the broker's log on standard error, as pretty text, JSON or logfmt. Panics are logged
//! too.

use std::io::{self, IsTerminal};

use gateway::config::{Config, ConfigError, LogFormat, Settings};
use gateway_commands::output::printable;
use gateway_commands::output::terminal::Escaping;
use store_adapter::guard::is_catching_panics;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::debug_fn;

use super::logfmt::Logfmt;
use super::targets::with_current_paths;

/// Whether the log format is machine-readable.
pub(crate) fn is_machine_readable(config: &Config) -> bool {
    match config.log_format {
        LogFormat::Json | LogFormat::Logfmt => true,
        LogFormat::Pretty => false,
        LogFormat::Auto => !io::stderr().is_terminal(),
    }
}

/// Parses the configured log filter.
///
/// # Errors
/// If the filter is invalid.
pub(crate) fn filter(config: &Config, settings: &Settings) -> Result<EnvFilter, ConfigError> {
    let invalid = |reason: String| settings.invalid_value("logging.filter", reason);
    // The parser accepts any word as a target name, so a misspelled level would silence all other
    // targets.
    let words = config.log_filter.split(',').map(str::trim);
    let mut bare_words = words.filter(|word| !word.is_empty() && !word.contains(['=', '[', ':']));
    if let Some(word) = bare_words.find(|word| word.parse::<LevelFilter>().is_err()) {
        let levels = "off, error, warn, info, debug or trace, or target=level";
        return Err(invalid(format!("{levels}; {word:?} is not a log level")));
    }
    // A filter may name a module by a path from an earlier release.
    EnvFilter::try_new(with_current_paths(&config.log_filter))
        .map_err(|error| invalid(format!("a valid log filter ({error})")))
}

/// Starts logging. Call this only once.
///
/// # Errors
/// If the filter is invalid.
pub(crate) fn start(config: &Config, settings: &Settings) -> Result<(), ConfigError> {
    let filter = filter(config, settings)?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Internal errors also go to standard error, and panic if that write fails. A full disk
        // must only lose log lines.
        .log_internal_errors(false)
        .with_writer(io::stderr);
    let is_terminal = io::stderr().is_terminal();
    let escaping = move || Escaping {
        raw: io::stderr().lock(),
        is_terminal,
    };
    if config.log_format == LogFormat::Logfmt {
        builder.with_writer(escaping).event_format(Logfmt).init();
    } else if is_machine_readable(config) {
        builder
            .with_writer(escaping)
            .json()
            .flatten_event(true)
            .init();
    } else {
        let colours = is_terminal && std::env::var_os("NO_COLOR").is_none();
        // Fields hold names that clients choose, so escape their control characters.
        let fields = debug_fn(|line, field, value| {
            let value = printable(&format!("{value:?}"));
            match field.name() {
                "message" => line.write_str(&value),
                name => write!(line, "{name}={value}"),
            }
        });
        builder
            .with_ansi(colours)
            .fmt_fields(fields.delimited(" "))
            .init();
    }
    std::panic::set_hook(Box::new(|panic| {
        // The code that catches such a panic reports it as an error.
        if is_catching_panics() {
            return;
        }
        let payload = panic.payload();
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        let location = panic.location().map(ToString::to_string);
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("unnamed");
        tracing::error!(place = location, thread, "panic: {text}");
    }));
    Ok(())
}
