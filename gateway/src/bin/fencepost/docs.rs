//! Generates `docs/command-line.md` from the argument definitions. A test fails if the page is
//! stale, so it always agrees with `--help`.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command, CommandFactory};

use crate::arguments::Arguments;

const HEADER: &str = "# Command line

`fencepost` runs the broker (`serve`, the default command) and includes tools to operate it.
`fencepost COMMAND --help` prints the same descriptions as this page.

- `topic`, `produce`, `consume`, `group`, `txn`, `acl`, `user`, `table`, `console`, `proxy` and
  `doctor` are Kafka clients. They work with any Kafka cluster, also
  [with TLS and SASL](client-security.md).
- `assess`, `mirror`, `verify` and `drill` [test and perform a migration](migration.md).
- `health` and `fault` use the admin API of a Fencepost broker; `fault` also that of a proxy.
- `check-config` and `config` read the same file, environment and options as `serve`, without
  starting a broker. `check-config` also reports invalid values.
- `store` reads a volume; only `store recover --execute` modifies it. With `layout=kv` it
  reads a temporary copy of the database, which it creates in `TMPDIR`.

## Exit codes

| Code | `serve` | Other commands |
|---|---|---|
| 0 | Clean shutdown | Success |
| 1 | Startup failed, a thread could not be started, another process took over, \
the state in PostgreSQL was rolled back, or a second signal cut the shutdown short | \
The operation was rejected or failed, or a check found a problem |
| 2 | Invalid argument or configuration | Invalid argument or configuration |
| 3 | | The broker is unreachable, or the connection was lost |
| 4 | | The broker did not respond within `--timeout` |

The migration commands use code 3 for a timeout too, and code 4 for an inconclusive result.

Errors go to standard error. A command that fails partway still prints its results to standard
output.

## Output formats

Commands that list or describe something accept `--format`:

| Format | Output |
|---|---|
| `table` | Aligned columns (the default) |
| `wide` | A table with extra columns, if the command has any |
| `json` | One JSON document |
| `jsonl` | One JSON object per line |
| `yaml` | YAML |
| `help` | A list of the output fields; the command itself does not run |

The `--format` of `consume` takes `json` or a format string instead. That of `assess`, `verify` and
`drill` takes `text`, `json`, `junit` or `html`. `store dump` and `store export` always print one
JSON object per line.

## Coming from kcat, rpk or Kafka's scripts

A flag of these tools either works, or fails with an error that gives the equivalent, if there is
one.

| Command | Also accepts |
|---|---|
| `produce` | kcat's `-P`, `-t` and `-F`; `--topic`, `--producer.config` |
| `consume` | kcat's `-C`, `-t`, `-F`, `-q` and `-u`; rpk's `-n` and `-g`; `--topic`, \
`--from-beginning`, `--max-messages`, `--isolation-level`, `--consumer.config` |
| `topic`, `group` | `--topic NAME` and `--group ID` in place of the argument |
| `txn describe` | The transactional ID as an argument |
| Kafka clients | `--brokers`; a host without a port means port 9092 |

These spellings mean something else in another tool:

| Spelling | Here | Elsewhere |
|---|---|---|
| `consume` without `-o` | From the beginning | Kafka's consumer, `kcat -G`: from the end |
| `consume -G ID -o OFFSET` | Committed offsets win, with a warning | kcat rewinds the group |
| `consume -b`, `-f`, `-o +N` | As in kcat | rpk: the balancer, other tokens, a relative offset |
| `produce -H a:b` | A null header named `a:b`, with a warning | rpk: the same as `-H a=b` |
| `produce --timeout` | The time to wait for a response | Kafka's producer: `linger.ms` |

## Producing and consuming

`consume --group` reads one topic, with the classic protocol and the `range` assignor. It commits
every second, before a rebalance and on exit, and only records that it has written to standard
output. On Linux, it also waits until a pipe's reader has read them. Such a reader may read more
than it handles, as `head` does, so limit the output with `--count`. After a crash, or a rebalance
while the reader is slow, the uncommitted records are printed again.

`produce` passes bytes on unchanged, apart from a UTF-8 byte order mark before the first line. It
rejects lines that start with a UTF-16 mark.

`produce` is always idempotent and uses `acks=all`. It exits with code 0 only if every record it
read was acknowledged. With `--txn`, either all records are committed or none are.

## Signals

| Signal | Effect on `serve` |
|---|---|
| SIGTERM, SIGINT | Starts a clean shutdown; a second signal exits immediately |
| SIGHUP | Logs a warning; the configuration is not reloaded |
| SIGUSR1 | Logs the number of connections, topics and partitions |
";

const FOOTER: &str = "
---

This page is generated from the argument definitions in `gateway/`. To update it,
run `UPDATE_GOLDEN=1 scripts/test.sh only unit docs::`.
";

fn page() -> String {
    let mut root = <Arguments as CommandFactory>::command();
    root.build();
    let mut page = HEADER.to_owned();
    for command in root.get_subcommands() {
        write_section(
            command,
            &format!("fencepost {}", command.get_name()),
            &mut page,
        );
    }
    page + FOOTER
}

fn write_section(command: &Command, name: &str, page: &mut String) {
    if command.get_name() == "help" {
        return;
    }
    let about = command.get_about().map(ToString::to_string);
    write!(page, "\n## `{name}`\n{}.\n", about.unwrap_or_default()).unwrap();
    let subcommands: Vec<&Command> = command.get_subcommands().collect();
    if !subcommands.is_empty() {
        for sub in subcommands {
            write_section(sub, &format!("{name} {}", sub.get_name()), page);
        }
        return;
    }
    page.push_str("\n| Argument | Description |\n|---|---|\n");
    let arguments = command.get_arguments().filter(|arg| !arg.is_hide_set());
    for argument in arguments.filter(|arg| arg.get_id() != "help" && arg.get_id() != "version") {
        let help = argument
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        let help = help.replace('|', "\\|");
        writeln!(
            page,
            "| {} | {help}{} |",
            usage(argument).replace('|', "\\|"),
            value_hints(argument)
        )
        .unwrap();
    }
}

fn usage(argument: &Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    let takes_values = argument.get_action().takes_values();
    let value = names
        .first()
        .filter(|_| takes_values)
        .map(ToString::to_string);
    let short = argument.get_short().map(|short| format!("-{short}"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let flags: Vec<String> = short.into_iter().chain(long).collect();
    match (flags.is_empty(), value) {
        (true, value) => format!("`{}`", value.unwrap_or_default()),
        (false, Some(value)) => format!("`{} {value}`", flags.join("`, `")),
        (false, None) => format!("`{}`", flags.join("`, `")),
    }
}

fn value_hints(argument: &Arg) -> String {
    if !argument.get_action().takes_values() {
        return String::new();
    }
    let possible: Vec<String> = argument
        .get_possible_values()
        .iter()
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    let default: Vec<String> = argument
        .get_default_values()
        .iter()
        .map(|value| format!("`{}`", value.to_string_lossy()))
        .collect();
    let mut text = String::new();
    if !possible.is_empty() {
        write!(text, "; one of {}", possible.join(", ")).unwrap();
    }
    if !default.is_empty() {
        write!(text, " [default: {}]", default.join(", ")).unwrap();
    }
    text
}

#[test]
fn command_line_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/command-line.md");
    let page = page();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let mut file = std::fs::File::create(&path).unwrap();
        std::io::Write::write_all(&mut file, page.as_bytes()).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    let update_command = "UPDATE_GOLDEN=1 scripts/test.sh only unit docs::";
    assert!(
        written == page,
        "{} is stale; run {update_command}",
        path.display()
    );
}

#[test]
fn clap_definitions_are_consistent() {
    <Arguments as CommandFactory>::command().debug_assert();
}
