//! Generates `docs/configuration.md` from the table of keys.

use std::fmt::Write;

use super::ignored::FAMILIES;
use super::keys::{Effect, all};
use crate::config::topic_config::keys::{TOPIC_KEYS, Use};

const HEAD: &str = r#"# Configuration

Fencepost uses Apache Kafka's broker configuration keys and adds a few of its own. Every key has a
default, so a configuration file is optional. To use one, run `fencepost serve CONFIG`.

## File formats

| Format | Used for | Example |
|---|---|---|
| Java properties | Names that end in `.properties`, or `--properties` | `num.partitions=3` |
| TOML | All other files | `num.partitions = 3`, or `partitions = 3` under `[num]` |

In TOML, quote a key that is a prefix of another key in the file, such as `"max.connections"` with
`"max.connections.per.ip"`. Files can be UTF-8, Latin-1, or UTF-16 with a byte order mark.

## Precedence

If several sources set a key, the first in this list wins:

1. A [dedicated flag](#flags-and-environment-variables), such as `--data-dir`
2. `--override KEY=VALUE` (repeatable)
3. A `FENCEPOST_*` environment variable
4. A `KAFKA_*` environment variable
5. The configuration file
6. `--default KEY=VALUE` (repeatable)
7. The built-in default

[Dynamic configs](#dynamic-configs) set on a running broker override all of these.

## Checking a configuration

These commands read the same file, environment and flags as `fencepost serve`. They do not contact
a running broker, so they do not show dynamic configs.

| Command | Output |
|---|---|
| `fencepost check-config [CONFIG]` | The keys that you set, with their source and effect |
| `fencepost config dump [CONFIG]` | Every supported key, with its value and source |
| `fencepost config explain KEY [CONFIG]` | One key's description, valid values, default and value |

`check-config` (or `serve --check-config`) marks each entry as used, overridden, ignored or unknown.
It lists an overridden value only if it differs from the one that replaced it and did not come from
`--default`. It hides the values of ignored and unknown keys, which may be secrets.

If the configuration is invalid, `check-config` exits with code 2. It reports all values of the
wrong type or range together. Once those are fixed, it reports the listener errors and at most one
other error, so run it again after each fix.

## Invalid and unsupported settings

| Setting | Result at startup |
|---|---|
| Invalid value | Exit code 2. The error names the key, its source and the valid values. |
| Unknown key | A warning |
| [Ignored Kafka key](#ignored-kafka-keys) | A warning with the reason |
| Value that only Kafka supports | A warning. The nearest supported value applies. |

`--strict-config` turns these warnings into errors with exit code 2. Some values that Kafka accepts
are always rejected: [unsupported security settings](security.md#what-is-not-supported), a `node.id`
or `num.partitions` above the limit, and a positive `queued.max.request.bytes` below 1 MiB.

A supported key that has no effect in this configuration, such as a TLS key of a plaintext listener,
is marked as ignored too. It causes only a warning, even with `--strict-config`.

Kafka's own classes for validating OAUTHBEARER tokens and PLAIN passwords, building principals and
creating TLS engines are built in. A key that names one of them is used.

## Flags and environment variables

| Flag | Key |
|---|---|
| `--data-dir` | `log.dirs` |
| `--index-dir` | `index.dir` |
| `--broker-id` | `node.id` |
| `--store` | `store` |
| `--state` | `state` |
| `--admin-listen` | `admin.listen` |
| `--admin-token-file` | `admin.token.file` |
| `--add-scram-file` | `add.scram.file` |
| `--enable-faults` | `enable.faults` |
| `--log-format` | `logging.format` |
| `--log` | `logging.filter` |

`FENCEPOST_LOG_DIRS`, `KAFKA_LOG_DIRS` and Bitnami's `KAFKA_CFG_LOG_DIRS` all set `log.dirs`. As in
Kafka's container image, `_` stands for a dot, `__` for an underscore and `___` for a hyphen. In
`FENCEPOST_*` variables, `__` also stands for a dot: `FENCEPOST_LOG__DIRS`.

## Config providers

If `config.providers` is set, values can contain the placeholders `${NAME:KEY}` and
`${NAME:PATH:KEY}`. Fencepost supports Kafka's `EnvVarConfigProvider`, `FileConfigProvider` and
`DirectoryConfigProvider`.

## Related keys

The prefix `listener.name.NAME.` sets an `ssl.*` or `sasl.*` key, or `connections.max.reauth.ms`,
for one listener.

If one source sets both `log.dirs` and `log.dir`, `log.dirs` wins.

If `listeners` is not set and `advertised.listeners` names a listener other than the default one,
the broker listens on the advertised ports and logs a warning. These listeners bind all interfaces,
except that a listener advertised on loopback binds the host of the default listener.

## Dynamic configs

IncrementalAlterConfigs changes topic defaults and connection limits on a running broker:

```sh
kafka-configs.sh --bootstrap-server HOST:PORT --alter --entity-type brokers --entity-default \
  --add-config log.retention.ms=86400000
```

The change is stored on the volume and applies when the command returns. A value set for one
broker overrides a cluster-wide value. Use `--delete-config` to remove a value.

Listener, TLS and SASL keys are rejected. An unknown key counts as a secret, and only its name is
stored. Kafka's other dynamic configs are stored and returned by DescribeConfigs, but only these
take effect:

"#;

const KEYS: &str = "
## Keys

| Key | Valid values | Default | Description |
|---|---|---|---|
";

const IGNORED: &str = "
## Ignored Kafka keys

Fencepost accepts these keys, but they have no effect.

| Key | Ignored because |
|---|---|";

const FOOT: &str = "
This page is generated from `gateway/src/config/`. To update it, run
`UPDATE_GOLDEN=1 scripts/test.sh only unit configuration`.
";

/// Renders the page as Markdown.
pub fn page() -> String {
    let mut page = HEAD.to_owned();
    // The broker-level names of the topic configs that take effect (`Use::Rules`).
    let dynamic = TOPIC_KEYS
        .iter()
        .filter(|key| matches!(key.usage, Use::Rules(_)));
    let dynamic = dynamic
        .filter_map(|key| key.broker)
        .chain(super::keys::ranges::DYNAMIC_IN_EFFECT);
    let dynamic: Vec<_> = dynamic.map(|name| format!("- `{name}`\n")).collect();
    page.push_str(&dynamic.concat());
    page.push_str(KEYS);
    let mut write = |line: std::fmt::Arguments<'_>| {
        // Writing to a string cannot fail.
        page.write_fmt(line).unwrap_or_default();
        page.push('\n');
    };
    for key in all().filter(|key| key.effect == Effect::Used) {
        let aliases: Vec<_> = key
            .aliases
            .iter()
            .map(|alias| format!(", `{alias}`"))
            .collect();
        let default = match key.default {
            "" => String::new(),
            text => format!("`{text}`"),
        };
        write(format_args!(
            "| `{}`{} | {} | {default} | {} |",
            key.name,
            aliases.concat(),
            key.kind.allowed(),
            key.doc
        ));
    }
    write(format_args!("{IGNORED}"));
    for key in all() {
        if let Effect::Ignored(reason) = key.effect {
            write(format_args!("| `{}` | {reason} |", key.name));
        }
    }
    for (prefix, reason) in FAMILIES {
        write(format_args!("| other `{prefix}*` | {reason} |"));
    }
    page.push_str(FOOT);
    page
}
