//! Maps the fields of one key or value to columns, and converts them. No I/O.

use std::borrow::Cow;
use std::ops::Range;

use serde::de::IgnoredAny;

use super::columns::Column;
use super::envelope::is_placeholder;
use super::json::{each_member, is_number, offset_in, text_of};
use super::shape::wrong_form;
use super::values::{Base, Origin, Source, SourceForm, Text, convert};
use crate::chunk::put_json;

/// Its buffers serve one record after another.
#[derive(Default)]
pub(super) struct Fields {
    /// Whether there is a field, for each column.
    pub(super) are_given: Vec<bool>,
    /// Whether Debezium has omitted a column that has not changed, so that the row must exist.
    pub(super) is_partial: bool,
    /// The JSON of each column: at first in the source, and then in `converted`.
    places: Vec<Range<usize>>,
    /// The JSON of the other fields' names.
    unknown: Vec<Range<usize>>,
    converted: Vec<u8>,
    scratch: String,
}

impl Fields {
    /// The JSON of a column's text.
    pub(super) fn get(&self, index: usize) -> Option<&[u8]> {
        let place = self.places[index].clone();
        self.are_given[index].then(|| &self.converted[place])
    }

    pub(super) fn missing_key<'a>(&self, columns: &'a [Column]) -> Option<&'a str> {
        let mut all = columns.iter().zip(&self.are_given);
        Some(&all.find(|it| it.0.is_key && !it.1)?.0.name)
    }

    fn clear(&mut self, columns: &[Column]) {
        self.are_given.clear();
        self.are_given.resize(columns.len(), false);
        self.places.resize(columns.len(), 0..0);
        self.unknown.clear();
        self.converted.clear();
        self.is_partial = false;
    }

    fn scan(&mut self, columns: &[Column], json: &str) -> serde_json::Result<()> {
        self.clear(columns);
        let place = |part: &str| offset_in(json, part).map_or(0..0, |at| at..at + part.len());
        // Fields usually come in the order of the columns.
        let mut next = 0;
        each_member(json, |name_json, value| {
            let name = text_of(name_json).unwrap_or_default();
            match (next..columns.len())
                .chain(0..next)
                .find(|it| columns[*it].name == name)
            {
                Some(index) => {
                    self.are_given[index] = true;
                    self.places[index] = place(value);
                    next = index + 1;
                }
                None => self.unknown.push(place(name_json)),
            }
        })
    }

    fn convert(
        &mut self,
        source: Source<'_>,
        json: &str,
        (index, column): (usize, &Column),
    ) -> Result<(), String> {
        let start = self.converted.len();
        self.scratch.clear();
        match convert(source, json, column, &mut self.scratch)? {
            Text::Null => self.converted.extend_from_slice(b"null"),
            // PostgreSQL would take it apart, and stop at a NUL in any of its strings.
            Text::Given if json.starts_with(['{', '[']) && json.contains("\\u") => {
                put_json(&mut self.converted, &json);
            }
            Text::Given => self.converted.extend_from_slice(json.as_bytes()),
            Text::Appended => put_json(&mut self.converted, &self.scratch),
        }
        self.are_given[index] = true;
        self.places[index] = start..self.converted.len();
        Ok(())
    }

    pub(super) fn read_value(
        &mut self,
        columns: &[Column],
        source: Source<'_>,
        ignores_unknown: bool,
    ) -> Result<(), String> {
        let json = source.json.trim();
        if json.is_empty() {
            return Err("the value is empty, but not null".to_owned());
        }
        (self.scan(columns, json)).map_err(|it| format!("the value is not a JSON object: {it}"))?;
        let names = self.unknown.iter().map(|it| &json[it.clone()]);
        let mut unknown = names.map(|it| text_of(it).unwrap_or(Cow::Borrowed(it)));
        if let Some(reason) = wrong_form(json, columns, &self.are_given, &unknown) {
            return Err(reason);
        }
        if let Some(name) = unknown.next().filter(|_| !ignores_unknown) {
            return Err(format!(
                "the table has no column {name:?}; add it, or pass --ignore-unknown-fields"
            ));
        }
        for (index, column) in columns.iter().enumerate() {
            if !self.are_given[index] {
                continue;
            }
            let value = &json[self.places[index].clone()];
            if column.is_generated && !column.is_key {
                self.are_given[index] = false;
            } else if !is_placeholder(value)
                || (column.source_form == Some(SourceForm::Text) && !source.is_debezium)
            {
                self.convert(source, value, (index, column))?;
            } else if source.is_debezium || source.origin == Origin::Schema {
                self.are_given[index] = false;
                self.is_partial = true;
            } else {
                return Err(format!(
                    "column {:?}: the value is Debezium's placeholder for an unchanged one; pass \
                     --debezium, or {} to store it",
                    column.name,
                    column.flag("--source-form", "=text")
                ));
            }
        }
        Ok(())
    }

    /// Reads all columns of the primary key.
    pub(super) fn read_key(
        &mut self,
        columns: &[Column],
        source: Source<'_>,
    ) -> Result<(), String> {
        let json = source.json.trim();
        let text = source.json;
        let mut key = columns.iter().enumerate().filter(|it| it.1.is_key);
        if json.starts_with('{') && self.scan(columns, json).is_ok() {
            if let Some(name) = self.missing_key(columns) {
                return Err(format!("the key has no field {name:?}"));
            }
            return key
                .try_for_each(|it| self.convert(source, &json[self.places[it.0].clone()], it));
        }
        let (Some(only), None) = (key.next(), key.next()) else {
            return Err(
                "the key is not a JSON object, but the primary key has several columns".into(),
            );
        };
        self.clear(columns);
        let takes_numbers = !matches!(only.1.of.base, Base::Json | Base::Bytea | Base::Other);
        let may_be_json =
            source.typed.is_some() || text.starts_with('"') || (takes_numbers && is_number(text));
        if may_be_json && json == text && serde_json::from_str::<IgnoredAny>(json).is_ok() {
            return self.convert(source, json, only);
        }
        let mut quoted = Vec::new();
        put_json(&mut quoted, &text);
        self.convert(source, &String::from_utf8_lossy(&quoted), only)
    }

    /// Whether this key is evidently that of the `value`, in the columns which that has.
    pub(super) fn is_key_of(&self, value: &Self, columns: &[Column]) -> bool {
        let mut key = columns.iter().enumerate().filter(|it| it.1.is_key);
        key.all(
            |(index, column)| match [self, value].map(|it| it.get(index)) {
                [Some(ours), Some(theirs)] if ours != theirs => {
                    let [ours, theirs] =
                        [ours, theirs].map(|it| text_of(str::from_utf8(it).ok()?).ok());
                    (ours.zip(theirs))
                        .is_some_and(|(ours, theirs)| column.of.is_same(&ours, &theirs))
                }
                _ => true,
            },
        )
    }
}
