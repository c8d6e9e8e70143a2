//! An application's committed output as a multiset of records. `fencepost drill` compares the
//! output under a fault with that of a run without faults, to find lost and duplicated records.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use clap::ValueEnum;
use gateway_client::cursor::hash;
use gateway_commands::output::joined;
use serde_json::Value;
use serde_json::value::RawValue;

use super::Drill;
use crate::pluralize;

/// Stands for the topic of the lines that `--check` prints. It is not a valid topic name.
pub(super) const SINK: &str = "the sink";
/// Bytes of a key or value that a report shows.
const PREVIEW_LEN_MAX: usize = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Compare {
    All,
    LastPerKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Duplicated,
    Lost,
    Unexpected,
}

/// A number of records, and one of them.
#[derive(Debug, Clone)]
struct Counted {
    count: u64,
    topic: String,
    preview: String,
}

#[derive(Debug)]
pub(super) struct Difference(BTreeMap<Change, Counted>);

impl Difference {
    /// The topic of a record with this change, if there is one.
    pub(super) fn topic(&self, change: Change) -> Option<&str> {
        Some(&self.0.get(&change)?.topic)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(change, it)| {
            let change = format!("{change:?}").to_lowercase();
            format!(
                "{} {change}, such as {}: {}",
                it.count, it.topic, it.preview
            )
        });
        f.write_str(&joined(parts, "; "))
    }
}

/// The distinct records of one key, in the order in which each first appears.
#[derive(Debug, Clone, Default)]
struct Sequence {
    topic: String,
    records: Vec<u128>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Output {
    /// The count and description of each record, keyed by the hash of its topic, key and value.
    records: BTreeMap<u128, Counted>,
    /// For [`Compare::LastPerKey`], the hash of each key's latest record.
    latest: BTreeMap<u128, u128>,
    /// By the hash of the topic and key.
    sequences: BTreeMap<u128, Sequence>,
    pub(super) has_sink_lines: bool,
}

impl Output {
    pub(super) fn add(
        &mut self,
        drill: &Drill,
        topic: &str,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) {
        let masked_value = value.and_then(|value| without_fields(value, &drill.ignore_json));
        let value = masked_value.as_deref().or(value);
        self.has_sink_lines |= topic == SINK;
        let record = hash([Some(topic.as_bytes()), key, value]);
        if drill.compare == Compare::LastPerKey && topic != SINK {
            let replaced = self
                .latest
                .insert(hash([Some(topic.as_bytes()), key]), record);
            replaced.and_then(|replaced| self.records.remove(&replaced));
        } else if key.is_some() && !self.records.contains_key(&record) {
            let sequence = self.sequences.entry(hash([Some(topic.as_bytes()), key]));
            let sequence = sequence.or_default();
            topic.clone_into(&mut sequence.topic);
            sequence.records.push(record);
        }
        let preview = |bytes: Option<&[u8]>| {
            let start =
                bytes.map(|it| String::from_utf8_lossy(&it[..it.len().min(PREVIEW_LEN_MAX)]));
            start.map_or("null".to_owned(), Into::into)
        };
        let new = || Counted {
            count: 0,
            topic: topic.to_owned(),
            preview: format!("key {}, value {}", preview(key), preview(value)),
        };
        self.records.entry(record).or_insert_with(new).count += 1;
    }

    pub(super) fn len(&self) -> u64 {
        self.records.values().map(|it| it.count).sum()
    }

    fn reordered<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a Sequence, &'a Sequence)> {
        let pairs = self.sequences.iter();
        let pairs = pairs.filter_map(|(key, it)| Some((it, other.sequences.get(key)?)));
        pairs.filter(|(own, other)| own.records != other.records)
    }

    /// Keeps the order only of the topics that have the same one in `other`. Returns whether a key
    /// with several records remains.
    pub(super) fn keep_order_of(&mut self, other: &Self) -> bool {
        let unordered: BTreeSet<_> = self.reordered(other).map(|it| it.0.topic.clone()).collect();
        self.sequences
            .retain(|_, it| it.records.len() > 1 && !unordered.contains(&it.topic));
        !self.sequences.is_empty()
    }

    /// Describes the keys whose records are those of `expected`, in another order.
    pub(super) fn reordering(&self, expected: &Self) -> Option<String> {
        let (own, other) = self.reordered(expected).next()?;
        let (early, _) = own
            .records
            .iter()
            .zip(&other.records)
            .find(|it| it.0 != it.1)?;
        let keys = pluralize(self.reordered(expected).count(), "key");
        let Counted { topic, preview, .. } = &self.records[early];
        Some(format!(
            "the records of {keys} are reordered; one that is early is {topic}: {preview}"
        ))
    }

    /// How this output differs from `expected`, with an example of each kind.
    pub(super) fn compare(&self, expected: &Self, allows_duplicates: bool) -> Option<Difference> {
        let mut kinds = BTreeMap::new();
        let count = |output: &Self, record| output.records.get(record).map_or(0, |it| it.count);
        let unexpected = self
            .records
            .iter()
            .filter(|(it, _)| !expected.records.contains_key(it));
        for (record, example) in expected.records.iter().chain(unexpected) {
            let (baseline, actual) = (count(expected, record), count(self, record));
            let kind = match baseline {
                0 => Change::Unexpected,
                _ if actual < baseline => Change::Lost,
                _ if actual > baseline && !allows_duplicates => Change::Duplicated,
                _ => continue,
            };
            let first = || Counted {
                count: 0,
                ..example.clone()
            };
            kinds.entry(kind).or_insert_with(first).count += baseline.abs_diff(actual);
        }
        (!kinds.is_empty()).then_some(Difference(kinds))
    }
}

/// A JSON value with the fields at `paths` set to null; `None` if it is not JSON or there are no
/// paths. A path has the form `a.b`, `$.a.b` or `/a/b`.
fn without_fields(value: &[u8], paths: &[String]) -> Option<Vec<u8>> {
    paths.first()?;
    let pointers = paths.iter().map(|path| match path.trim_start_matches('$') {
        pointer if pointer.starts_with('/') => pointer.to_owned(),
        path => format!("/{}", path.trim_start_matches('.').replace('.', "/")),
    });
    // This parser limits the depth.
    serde_json::from_slice::<Value>(value).ok()?;
    Some(
        masked(
            serde_json::from_slice(value).ok()?,
            "",
            &pointers.collect::<Vec<_>>(),
        )
        .into(),
    )
}

/// The value at `pointer`, with sorted members. Its numbers are not rounded.
fn masked(json: &RawValue, pointer: &str, ignored: &[String]) -> String {
    let child = |name: &str, json| {
        let name = name.replace('~', "~0").replace('/', "~1");
        masked(json, &format!("{pointer}/{name}"), ignored)
    };
    if ignored.iter().any(|it| it == pointer) {
        "null".to_owned()
    } else if let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json.get()) {
        let members = members
            .iter()
            .map(|(name, it)| format!("{name:?}:{}", child(name, *it)));
        format!("{{{}}}", joined(members, ","))
    } else if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json.get()) {
        let items = items
            .iter()
            .enumerate()
            .map(|(n, it)| child(&n.to_string(), *it));
        format!("[{}]", joined(items, ","))
    } else {
        normalized(json.get())
    }
}

/// One spelling of a string or number. A number that a float would round keeps its digits.
fn normalized(json: &str) -> String {
    let is_decimal = json.contains('.') && !json.contains(['e', 'E']);
    let digits = json.trim_end_matches(|it| is_decimal && it == '0');
    match serde_json::from_str::<Value>(json) {
        Ok(value) if !value.is_f64() || digits.len() <= 16 => value.to_string(),
        _ => digits.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        drill: Drill,
    }

    fn output(flags: &str, records: &[(&'static str, &'static str)]) -> Output {
        let line = format!("drill {flags} -- app");
        let (drill, mut output) = (
            CommandLine::parse_from(line.split_whitespace()).drill,
            Output::default(),
        );
        for (key, value) in records {
            output.add(&drill, "out", Some(key.as_bytes()), Some(value.as_bytes()));
        }
        output
    }

    #[test]
    fn differences_are_counted_by_kind() {
        let expected = output("", &[("a", "1"), ("b", "2"), ("b", "2")]);
        let found = output(
            "",
            &[("a", "1"), ("a", "1"), ("a", "1"), ("b", "2"), ("c", "3")],
        );
        let rest = "1 lost, such as out: key b, value 2; 1 unexpected, such as out: key c, value 3";
        let all = format!("2 duplicated, such as out: key a, value 1; {rest}");
        assert_eq!(found.compare(&expected, false).unwrap().to_string(), all);
        assert_eq!(found.compare(&expected, true).unwrap().to_string(), rest);
        assert!(expected.compare(&expected, false).is_none());
    }

    #[test]
    fn varying_fields_and_earlier_values_can_be_ignored() {
        let flags = "--ignore-json meta.at --ignore-json /id --compare last-per-key";
        let one = output(
            flags,
            &[("a", "old"), ("a", r#"{"id":1,"n":5,"meta":{"at":1}}"#)],
        );
        let two = output(flags, &[("a", r#"{"id":2,"n":5,"meta":{"at":2}}"#)]);
        let three = output(flags, &[("a", r#"{"id":2,"n":6,"meta":{"at":2}}"#)]);
        assert!(one.compare(&two, false).is_none());
        assert!(three.compare(&two, false).is_some());
        let [low, high] = ["[12345678901234567.01]", "[12345678901234567.02]"]
            .map(|it| output(flags, &[("a", it)]));
        assert!(low.compare(&high, false).is_some());
        let [short, long] =
            [r#"[1.0,1e2,"/"]"#, r#"[1.00,100.0,"\/"]"#].map(|it| output(flags, &[("a", it)]));
        assert!(short.compare(&long, false).is_none());
    }
}
