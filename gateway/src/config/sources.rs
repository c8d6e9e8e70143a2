//! Reads settings from files and from the environment.

use std::path::Path;

use gateway_formats::properties;

use super::read_text;
use super::settings::{ConfigError, Origin, Settings};

/// Largest configuration file, MiB.
pub(super) const FILE_MIB_MAX: u64 = 1;

/// The variables from which the Confluent, Apache and Bitnami images read a new cluster's ID.
const CLUSTER_ID_VARIABLES: [&str; 2] = ["CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];

/// Variables that configure Kafka's container image, not the broker.
const IMAGE_VARIABLES: &[&str] = &[
    "KAFKA_VERSION",
    "KAFKA_KRAFT_CLUSTER_ID",
    "KAFKA_HOME",
    "KAFKA_HEAP_OPTS",
    "KAFKA_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_JMX_HOSTNAME",
];

/// The format of a configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFormat {
    /// Java's properties.
    Properties,
    /// TOML.
    Toml,
}

impl FileFormat {
    /// Picks the format by extension: Java properties for `.properties`, otherwise TOML.
    pub fn of(path: &Path) -> Self {
        let extension = path.extension();
        if extension.is_some_and(|extension| extension.eq_ignore_ascii_case("properties")) {
            Self::Properties
        } else {
            Self::Toml
        }
    }
}

/// Adds the settings of a file.
///
/// # Errors
/// If the file is unreadable or malformed.
pub fn read_file(
    settings: &mut Settings,
    path: &Path,
    file_format: FileFormat,
) -> Result<(), ConfigError> {
    let fail = |reason: String| ConfigError::File {
        path: path.display().to_string(),
        why: reason,
    };
    let text = read_text(path, FILE_MIB_MAX).map_err(|error| fail(error.to_string()))?;
    let name = path.display().to_string();
    if file_format == FileFormat::Properties {
        let mut entries = properties::parse(&text).map_err(fail)?.into_iter();
        while let Some((line, key, value)) = entries.next() {
            // Skip the rest of a PEM value that lacks line continuations, or warnings about
            // unknown configs would print the secret.
            if value.contains("-----BEGIN") && !value.contains("-----END") {
                let mut rest = entries.clone();
                if rest.any(|(_, key, _)| key.starts_with("-----END")) {
                    entries = rest;
                }
            }
            settings.set(&key, &value, Origin::File(name.clone(), line));
        }
        return Ok(());
    }
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        let reason = error.message();
        fail(format!(
            "line {line}: invalid TOML: {reason} (for a Java properties file, use --properties)"
        ))
    })?;
    for (key, value) in flatten(&table).map_err(fail)? {
        settings.set(&key, &value, Origin::File(name.clone(), 0));
    }
    Ok(())
}

/// Adds the settings from environment variables. `KAFKA_*` and Bitnami's `KAFKA_CFG_*` map to keys
/// as in Kafka's image. `FENCEPOST_*` overrides them, and also accepts `__` for a dot.
pub fn read_environment(
    settings: &mut Settings,
    variables: impl IntoIterator<Item = (String, String)>,
) {
    let mut variables: Vec<_> = variables.into_iter().collect();
    // Sort for a stable order of warnings. The loop over prefixes decides precedence.
    variables.sort();
    for (name, value) in &variables {
        if CLUSTER_ID_VARIABLES.contains(&name.as_str()) {
            settings.set("cluster.id", value, Origin::Environment(name.clone()));
        }
    }
    for prefix in ["KAFKA_", "FENCEPOST_"] {
        for (name, value) in &variables {
            let Some(rest) = name.strip_prefix(prefix) else {
                continue;
            };
            if !IMAGE_VARIABLES.contains(&name.as_str()) {
                let key = match prefix {
                    // No key of ours has an underscore.
                    "FENCEPOST_" => key_of_variable(rest).replace('_', "."),
                    _ => key_of_variable(rest.strip_prefix("CFG_").unwrap_or(rest)),
                };
                settings.set(&key, value, Origin::Environment(name.clone()));
            }
        }
    }
}

/// Converts a variable name to a key: `___` is `-`, `__` is `_`, `_` is `.`.
fn key_of_variable(rest: &str) -> String {
    rest.to_ascii_lowercase()
        .replace("___", "-")
        .replace("__", "\u{0}")
        .replace('_', ".")
        .replace('\u{0}', "_")
}

/// Nested tables become dotted names, lists become values with commas.
fn flatten(table: &toml::Table) -> Result<Vec<(String, String)>, String> {
    let mut flat = Vec::new();
    let mut stack: Vec<(String, &toml::Value)> = entries_reversed(table, "");
    while let Some((name, value)) = stack.pop() {
        match value {
            toml::Value::Table(inner) => stack.extend(entries_reversed(inner, &format!("{name}."))),
            toml::Value::Array(items) => {
                let items: Result<Vec<_>, _> =
                    items.iter().map(|item| scalar(&name, item)).collect();
                flat.push((name.clone(), items?.join(",")));
            }
            value => flat.push((name.clone(), scalar(&name, value)?)),
        }
    }
    Ok(flat)
}

fn entries_reversed<'a>(table: &'a toml::Table, prefix: &str) -> Vec<(String, &'a toml::Value)> {
    let entries = table.iter().rev();
    entries
        .map(|(name, value)| (format!("{prefix}{name}"), value))
        .collect()
}

fn scalar(name: &str, value: &toml::Value) -> Result<String, String> {
    match value {
        toml::Value::String(text) => Ok(text.clone()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Float(number) => Ok(number.to_string()),
        toml::Value::Boolean(truth) => Ok(truth.to_string()),
        _ => Err(format!(
            "{name} must be a string, number or boolean, or a flat array of these"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn toml_tables_become_dotted_keys() {
        let text = r#"
            listeners = ["PLAINTEXT://:1", "OTHER://:2"]
            num.partitions = 3
            "max.connections" = 7
            [log]
            dirs = "/d"
            [auto.create.topics]
            enable = false
        "#;
        let mut flat = flatten(&text.parse().unwrap()).unwrap();
        flat.sort();
        let expected = [
            ("auto.create.topics.enable", "false"),
            ("listeners", "PLAINTEXT://:1,OTHER://:2"),
            ("log.dirs", "/d"),
            ("max.connections", "7"),
            ("num.partitions", "3"),
        ];
        let expected: Vec<_> = expected
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        assert_eq!(flat, expected);
        assert!(flatten(&"a = [[1]]".parse().unwrap()).is_err());
    }

    #[test]
    fn variables_are_mapped_as_in_the_image() {
        for (variable, key) in [
            ("ADVERTISED_LISTENERS", "advertised.listeners"),
            ("A__B", "a_b"),
            ("A___B_C", "a-b.c"),
        ] {
            assert_eq!(key_of_variable(variable), key);
        }
    }

    #[test]
    fn fencepost_variables_accept_double_underscore_as_dot() {
        let mut settings = Settings::default();
        let variables = [
            ("FENCEPOST_LOG__DIRS", "/d"),
            ("FENCEPOST_ADMIN_LISTEN", "127.0.0.1:0"),
            ("FENCEPOST_FLUSH__POLICY", "os"),
            ("KAFKA_NUM__PARTITIONS", "3"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        read_environment(&mut settings, variables);
        assert_eq!(settings.get("log.dirs").value, "/d");
        assert_eq!(settings.get("admin.listen").value, "127.0.0.1:0");
        assert_eq!(settings.get("flush.policy").value, "os");
        assert!(
            settings.given("num.partitions").is_none(),
            "Kafka's image means num_partitions"
        );
        assert_eq!(settings.unused().len(), 1);
        let names = super::super::keys::all()
            .flat_map(|key| std::iter::once(key.name).chain(key.aliases.iter().copied()));
        assert!(names.into_iter().all(|name| !name.contains('_')));
    }
}
