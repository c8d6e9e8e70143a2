//! Turns records into runs of upserts and deletes. No I/O.

use gateway_schemas::{ConnectSchemas, Decoder, KeyFormat};

use super::columns::Column;
use super::envelope::{Buffers, Nulls, Row, Unwrapper};
use super::fields::Fields;
use super::values::{Base, Origin, Source, ValueArgs};
use crate::chunk::{Record, check_decoded_size};

/// JSON objects, and the number of each one's record.
#[derive(Debug, Default)]
pub(super) struct Objects {
    elements: Vec<u8>,
    pub(super) numbers: Vec<i32>,
}

impl Objects {
    /// Appends an object with the columns that `json_of` has. Returns its size.
    fn push<'a>(
        &mut self,
        number: i32,
        columns: &[Column],
        json_of: impl Fn(usize) -> Option<&'a [u8]>,
    ) -> usize {
        let out = &mut self.elements;
        let start = out.len();
        let mut separator: &[u8] = if self.numbers.is_empty() {
            b"{\""
        } else {
            b",{\""
        };
        for (index, column) in columns.iter().enumerate() {
            if let Some(json) = json_of(index) {
                for part in [separator, column.alias.as_bytes(), b"\":", json] {
                    out.extend_from_slice(part);
                }
                separator = b",\"";
            }
        }
        out.push(b'}');
        self.numbers.push(number);
        out.len() - start
    }

    pub(super) fn json(&self) -> String {
        ["[", str::from_utf8(&self.elements).unwrap_or_default(), "]"].concat()
    }
}

/// Consecutive records whose values have the same fields. Its deletes come before its upserts.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// Whether the values have a field, for each column.
    pub(super) fields: Vec<bool>,
    /// Whether the values are partial. Such a run has no deletes.
    pub(super) is_partial: bool,
    /// Whether one of its nulls may stand for an unchanged large value.
    pub(super) has_doubtful_nulls: bool,
    pub(super) upserts: Objects,
    pub(super) deletes: Objects,
}

/// A record whose key was not its row's primary key. Tombstones may then name other rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stray {
    pub(super) partition: i32,
    pub(super) offset: i64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rules<'a> {
    pub(super) columns: &'a [Column],
    pub(super) args: &'a ValueArgs,
    pub(super) ignores_unknown: bool,
    /// Whether a run ends where a delete follows an upsert.
    pub(super) keeps_order: bool,
    pub(super) stray: Option<Stray>,
}

#[derive(Debug)]
pub(super) struct Runs {
    pub(super) all: Vec<Run>,
    /// The first one, unless there was one before.
    pub(super) new_stray: Option<Stray>,
}

/// The first record that cannot be converted.
#[derive(Debug)]
pub(super) struct Invalid {
    pub(super) index: usize,
    pub(super) reason: String,
}

impl Invalid {
    /// The records after it, itself, and those before it, for a stack. None is empty.
    pub(super) fn isolate<'a, T>(
        &self,
        records: &'a [T],
    ) -> impl Iterator<Item = &'a [T]> + use<'a, T> {
        let (before, rest) = records.split_at(self.index);
        let parts = [&rest[1..], &rest[..1], before];
        parts.into_iter().filter(|it| !it.is_empty())
    }
}

struct Builder<'a> {
    rules: Rules<'a>,
    runs: Vec<Run>,
    key: Fields,
    value: Fields,
}

/// `decoder` has their schemas.
pub(super) fn runs(
    decoder: &Decoder,
    rules: Rules<'_>,
    records: &[Record<'_>],
) -> Result<Runs, Invalid> {
    let schemas = ConnectSchemas::new(rules.ignores_unknown);
    let mut unwrapper =
        Unwrapper::new(decoder.clone(), rules.columns, schemas, rules.args.debezium);
    let mut builder = Builder {
        rules,
        runs: Vec::new(),
        key: Fields::default(),
        value: Fields::default(),
    };
    let mut buffers = <[Buffers; 2]>::default();
    let mut bytes = 0;
    let mut add = |number, record| {
        let row = unwrapper.row(record, &mut buffers)?;
        bytes += match row.value {
            Some(value) => builder.upsert(number, record, row, value)?,
            None => builder.delete(number, record, row)?,
        };
        check_decoded_size(bytes)
    };
    for (number, (index, record)) in (0..).zip(records.iter().enumerate()) {
        add(number, record).map_err(|reason| Invalid { index, reason })?;
    }
    Ok(Runs {
        all: builder.runs,
        new_stray: builder.rules.stray.filter(|_| rules.stray.is_none()),
    })
}

/// The last run, or a new one unless that `fits`.
fn open_run(runs: &mut Vec<Run>, fits: impl Fn(&Run) -> bool) -> &mut Run {
    if !runs.last().is_some_and(fits) {
        runs.push(Run::default());
    }
    let last = runs.len() - 1;
    &mut runs[last]
}

impl Builder<'_> {
    fn read_key(&mut self, key: Result<Option<Source<'_>>, String>) -> Result<(), String> {
        let key =
            key?.ok_or("the record has no key, and no value with the primary key's fields")?;
        self.key.read_key(self.rules.columns, key)
    }

    fn delete(&mut self, number: i32, record: &Record<'_>, row: Row<'_>) -> Result<usize, String> {
        self.read_key(row.key)?;
        let Rules {
            columns,
            args,
            keeps_order,
            stray,
            ..
        } = self.rules;
        if let Some(Stray { partition, offset }) = stray
            && record.key.is_some()
            && !args.trust_tombstones
        {
            return Err(format!(
                "the key of offset {offset} in partition {partition} did not match its row's \
                 primary key, so this record could delete another row; if the keys of deletions \
                 are primary keys, pass --trust-tombstones"
            ));
        }
        let run = open_run(&mut self.runs, |it| {
            !it.is_partial && (!keeps_order || it.fields.is_empty())
        });
        let json_of = |index: usize| columns[index].is_key.then(|| self.key.get(index))?;
        Ok(run.deletes.push(number, columns, json_of))
    }

    fn upsert(
        &mut self,
        number: i32,
        record: &Record<'_>,
        row: Row<'_>,
        value: Source<'_>,
    ) -> Result<usize, String> {
        let Rules {
            columns,
            ignores_unknown,
            ..
        } = self.rules;
        self.value.read_value(columns, value, ignores_unknown)?;
        let is_stray = if self.value.missing_key(columns).is_some() {
            self.read_key(row.key)?;
            !self.key.is_key_of(&self.value, columns)
        } else {
            self.rules.stray.is_none()
                && !matches!(row.key, Ok(None | Some(Source { json: "", .. })))
                && !self.is_own_key(row.key)
                && !self.is_own_binary_key(record)
        };
        if is_stray && self.rules.stray.is_none() {
            let Record {
                partition, offset, ..
            } = *record;
            self.rules.stray = Some(Stray { partition, offset });
        }
        let key = &self.key;
        let value = &self.value;
        let is_doubtful =
            |it: &(usize, &Column)| value.get(it.0) == Some(b"null") && it.1.doubts_null();
        let doubtful = (row.nulls != Nulls::Certain)
            .then(|| columns.iter().enumerate().find(is_doubtful))
            .flatten();
        if let Some((_, column)) = doubtful.filter(|_| row.nulls == Nulls::OfNewKey) {
            return Err(format!(
                "column {:?}: after a change of key, Debezium sends null for a large value too; \
                 set REPLICA IDENTITY FULL on the source, and pass {}",
                column.name,
                column.flag("--allow-loss", "")
            ));
        }
        let run = open_run(&mut self.runs, |it| {
            it.is_partial == value.is_partial
                && (it.fields.is_empty() || it.fields == value.are_given)
        });
        if run.fields.is_empty() {
            run.fields.clone_from(&value.are_given);
            run.is_partial = value.is_partial;
        }
        run.has_doubtful_nulls |= doubtful.is_some();
        let json_of = |index: usize| {
            (value.get(index)).or_else(|| columns[index].is_key.then(|| key.get(index))?)
        };
        Ok(run.upserts.push(number, columns, json_of))
    }

    fn is_own_key(&mut self, key: Result<Option<Source<'_>>, String>) -> bool {
        self.read_key(key).is_ok() && self.key.is_key_of(&self.value, self.rules.columns)
    }

    /// A key that needs `--key-format` is no reason to reject tombstones once that is given.
    fn is_own_binary_key(&mut self, record: &Record<'_>) -> bool {
        let is_uuid = |it: &Column| it.is_key && it.of.base == Base::Uuid;
        let has_uuid = self.rules.columns.iter().any(is_uuid);
        let format = if has_uuid {
            KeyFormat::Uuid
        } else {
            KeyFormat::Integer
        };
        let Some(json) = record.key.and_then(|it| format.json(it)) else {
            return false;
        };
        self.is_own_key(Ok(Some(Source {
            json: &json,
            origin: Origin::Plain,
            is_debezium: false,
            typed: None,
        })))
    }
}
