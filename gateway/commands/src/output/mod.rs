//! Output formats, error reporting and exit codes of commands.
//!
//! Exit codes of all commands but `serve`: 0 success; 1 a finding, or rejected by the broker; 2 an
//! invalid argument; 3 the broker is unreachable; 4 a timeout, or an inconclusive check.

pub mod bytes;
mod failure;
pub mod terminal;

use std::io::{self, Write};
use std::pin::Pin;
use std::process::ExitCode;

use clap::ValueEnum;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_saphyr::DoubleQuoted;

pub use self::failure::{Failure, check, check_with_message};

/// A command that runs. An `async fn` is compiled in the crate that awaits it, so the box keeps the
/// command in its own crate, which `release` optimizes less than the binary.
pub type Running<'a> = Pin<Box<dyn Future<Output = Result<String, Failure>> + 'a>>;

/// How a command prints what it found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// Aligned columns.
    #[default]
    #[value(alias = "text")]
    Table,
    /// A table with extra columns, if the command has any.
    Wide,
    /// One JSON document.
    Json,
    /// One JSON object per line.
    Jsonl,
    /// YAML.
    Yaml,
    /// List the output fields and exit.
    Help,
}

/// Spaces between two columns.
const GAP: usize = 2;

/// The heading of each column, and how a row fills it.
pub type Columns<R> = &'static [(&'static str, fn(&R) -> String)];

/// Rows of one kind, printable in every format.
pub trait Row: Serialize + Default + 'static {
    const COLUMNS: Columns<Self>;
    /// Those that the wide table appends.
    const WIDE: Columns<Self> = &[];
}

pub fn headings<R>(columns: Columns<R>, separator: &str) -> String {
    joined(columns.iter().map(|(heading, _)| heading), separator)
}

pub fn joined<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    let items: Vec<_> = items.into_iter().map(|it| it.to_string()).collect();
    items.join(separator)
}

/// `rows` as text that ends with a line break.
pub fn render<R: Row>(rows: &[R], format: Format) -> Result<String, Failure> {
    let failed = |error: serde_json::Error| Failure::Rejected(error.to_string());
    match format {
        Format::Table => Ok(table(rows, false)),
        Format::Wide => Ok(table(rows, true)),
        Format::Json => Ok(serde_json::to_string_pretty(rows).map_err(failed)? + "\n"),
        Format::Jsonl => {
            let lines = rows.iter().map(|row| serde_json::to_string(row));
            let lines: Result<Vec<String>, _> = lines.collect();
            let terminated = lines.map_err(failed)?.into_iter().map(|line| line + "\n");
            Ok(terminated.collect())
        }
        Format::Yaml => yaml(&serde_json::to_value(rows).map_err(failed)?),
        Format::Help => help::<R>(),
    }
}

/// Lists the fields and columns of `R` in each format.
pub fn help<R: Row>() -> Result<String, Failure> {
    let row = serde_json::to_value(R::default());
    let row = row.map_err(|error| Failure::Rejected(error.to_string()))?;
    let mut text = schema("json, yaml: a list of rows; jsonl: one row per line", &row);
    let (columns, extra) = (headings(R::COLUMNS, " "), headings(R::WIDE, " "));
    text.extend(["table: ", &columns, "\n"]);
    if !extra.is_empty() {
        text.extend(["wide: ", &columns, " ", &extra, "\n"]);
    }
    Ok(text)
}

/// Lists the fields of a JSON object and their types, one per line.
pub fn schema(title: &str, object: &Value) -> String {
    let mut text = format!("{title}\n");
    let fields = object.as_object().into_iter().flatten();
    for (name, value) in fields {
        let kind = match value {
            Value::Null => "may be null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "list",
            Value::Object(_) => "object",
        };
        text.extend(["  ", name, ": ", kind, "\n"]);
    }
    text
}

/// Renders a single document. The table formats fall back to JSON.
pub fn document(value: &Value, format: Format) -> Result<String, Failure> {
    match format {
        Format::Help => Ok(schema("one document", value)),
        Format::Table | Format::Wide | Format::Json => Ok(format!("{value:#}\n")),
        Format::Jsonl => Ok(format!("{value}\n")),
        Format::Yaml => yaml(value),
    }
}

fn table<R: Row>(rows: &[R], wide: bool) -> String {
    let extra = if wide { R::WIDE } else { &[] };
    let columns = || R::COLUMNS.iter().chain(extra);
    let mut lines = vec![columns().map(|&(heading, _)| heading.to_owned()).collect()];
    for row in rows {
        lines.push(columns().map(|(_, cell)| printable(&cell(row))).collect());
    }
    align(&lines)
}

fn align(lines: &[Vec<String>]) -> String {
    let widths: Vec<usize> = (0..lines.first().map_or(0, Vec::len))
        .map(|column| {
            let cells = lines.iter().filter_map(|line| line.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        })
        .collect();
    let mut text = String::new();
    for line in lines {
        let mut padded = String::new();
        for (cell, width) in line.iter().zip(&widths) {
            let gap = width - cell.chars().count() + GAP;
            padded.push_str(cell);
            padded.extend(std::iter::repeat_n(' ', gap));
        }
        text.push_str(padded.trim_end());
        text.push('\n');
    }
    text
}

/// Escapes the characters that a terminal would act on, so that a name stays on its line.
pub fn printable(text: &str) -> String {
    escape_except(text, &[])
}

fn escape_except(text: &str, allowed: &[char]) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if terminal::is_active(c) && !allowed.contains(&c) {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// Formats an optional value as a cell, with a dash for `None`.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats `value` as block-style YAML.
fn yaml(value: &Value) -> Result<String, Failure> {
    let options = serde_saphyr::ser_options! { compact_list_indent: false };
    serde_saphyr::to_string_with_options(&QuotedStrings(value), options)
        .map_err(|error| Failure::Rejected(format!("failed to format YAML: {error}")))
}

/// Double-quotes every string value, so that no YAML reader resolves one to another type.
struct QuotedStrings<'a>(&'a Value);

impl Serialize for QuotedStrings<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::String(text) => DoubleQuoted(text).serialize(serializer),
            Value::Array(items) => serializer.collect_seq(items.iter().map(Self)),
            Value::Object(fields) => {
                serializer.collect_map(fields.iter().map(|(key, value)| (key, Self(value))))
            }
            other => other.serialize(serializer),
        }
    }
}

/// Prints the outcome of a command and returns its exit code.
pub fn finish(outcome: Result<String, Failure>) -> ExitCode {
    let (output, failure) = match outcome {
        Ok(output) => (output, None),
        Err(Failure::WithOutput { output, reason }) => (output, Some(*reason)),
        Err(failure) => (String::new(), Some(failure)),
    };
    if let Some(failure) = failure.as_ref().filter(|_| output.is_empty()) {
        // Do not lock standard output: an abandoned thread may still be writing to it.
        print_failure(failure);
        return ExitCode::from(failure.code());
    }
    let mut stdout = terminal::stdout();
    let written = stdout.write_all(output.as_bytes());
    let written = written.and_then(|()| stdout.flush());
    if let Some(failure) = failure {
        print_failure(&failure);
        return ExitCode::from(failure.code());
    }
    match written {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            print_diagnostic(&format!("failed to write to standard output: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn print_failure(failure: &Failure) {
    match failure {
        Failure::WithOutput { reason, .. } => print_failure(reason),
        Failure::Report(lines) => print_error(&escape_except(lines, &['\n'])),
        other => print_diagnostic(other),
    }
}

/// Separates several error messages in one string.
pub const MESSAGE_SEPARATOR: &str = "\nfencepost: ";

/// Prints an error, warning or progress message on standard error.
pub fn print_diagnostic(message: &dyn std::fmt::Display) {
    let lines: Vec<String> = message
        .to_string()
        .split(MESSAGE_SEPARATOR)
        .map(printable)
        .collect();
    print_error(&lines.join(MESSAGE_SEPARATOR));
}

fn print_error(text: &str) {
    let line = format!("fencepost: {text}\n");
    // If this write fails, the exit code still reports the failure.
    let mut stderr = io::stderr().lock();
    stderr.write_all(line.as_bytes()).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Serialize)]
    struct Pair(&'static str, u8);

    impl Row for Pair {
        const COLUMNS: Columns<Self> =
            &[("NAME", |it| it.0.to_owned()), ("N", |it| it.1.to_string())];
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [Pair("a", 1), Pair("longer", 23)];
        let text = render(&rows, Format::Table).unwrap();
        assert_eq!(text, "NAME    N\na       1\nlonger  23\n");
        let json = render(&rows[..1], Format::Json).unwrap();
        assert_eq!(json.split_whitespace().collect::<String>(), "[[\"a\",1]]");
    }

    #[derive(Default, Serialize)]
    struct Nested {
        name: &'static str,
        list: Vec<Pair>,
        none: Option<u8>,
        empty: Vec<u8>,
    }

    impl Row for Nested {
        const COLUMNS: Columns<Self> = &[("NAME", |it| it.name.to_owned())];
        const WIDE: Columns<Self> = &[("NONE", |it| or_dash(it.none))];
    }

    #[test]
    fn every_format_renders_the_same_rows() {
        let rows = || Nested {
            name: "a: \"b\"",
            list: vec![Pair("x", 1)],
            none: None,
            empty: Vec::new(),
        };
        let rows = [rows(), rows()];
        let jsonl = render(&rows, Format::Jsonl).unwrap();
        assert_eq!(jsonl.lines().count(), 2);
        let line: Value = serde_json::from_str(jsonl.lines().next().unwrap()).unwrap();
        assert_eq!(line["list"][0][1], 1);
        let yaml = render(&rows[..1], Format::Yaml).unwrap();
        let expected = "- empty: []\n  list:\n    - - \"x\"\n      - 1\n  \
                        name: \"a: \\\"b\\\"\"\n  none: null\n";
        assert_eq!(yaml, expected);
        let none: [Nested; 0] = [];
        assert_eq!(render(&none, Format::Yaml).unwrap(), "[]\n");
        assert_eq!(render(&none, Format::Jsonl).unwrap(), "");
        let wide = render(&rows[..1], Format::Wide).unwrap();
        assert_eq!(wide, "NAME    NONE\na: \"b\"  -\n");
        let help = render(&none, Format::Help).unwrap();
        let expected = "json, yaml: a list of rows; jsonl: one row per line\n  empty: list\n  \
                        list: list\n  name: string\n  none: may be null\n\
                        table: NAME\nwide: NAME NONE\n";
        assert_eq!(help, expected);
    }

    #[test]
    fn yaml_quotes_ambiguous_keys_and_values() {
        let ambiguous = [
            "no", "y", "1e3", "null", "~", "0x10", "12:30", "", " a", "a ", "<<",
        ];
        let escaped = [("a\nb", r"a\nb"), ("\u{1}\u{7f}\u{85}", r"\x01\x7F\N")];
        for (text, written) in ambiguous
            .map(|text| (text, text))
            .into_iter()
            .chain(escaped)
        {
            let output = yaml(&serde_json::json!({ text: text })).unwrap();
            assert_eq!(output, format!("\"{written}\": \"{written}\"\n"));
        }
    }
}
