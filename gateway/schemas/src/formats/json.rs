//! Writes and reads JSON without rounding a number.

use std::collections::BTreeMap;
use std::io::Write as _;

use base64::display::Base64Display;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::error::{Invalid, Result, ensure};
use crate::hex;
use crate::typed::{Mark, Meaning};

const JSON_BYTES_MAX: usize = 32 << 20;

pub(super) type Object<'a> = BTreeMap<String, &'a RawValue>;

/// `expected` describes the type.
pub(super) fn parse<'a, T: Deserialize<'a>>(json: &'a str, expected: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|_| mismatch(json, expected))
}

pub(super) fn mismatch(json: &str, expected: &str) -> Invalid {
    format_args!("expected {expected}, found {json:.60}").into()
}

pub(super) struct Output<'a> {
    pub(super) buffer: &'a mut Vec<u8>,
    pub(super) is_sql: bool,
    marks: Option<&'a mut Vec<Mark>>,
    start: usize,
}

impl<'a> Output<'a> {
    pub(super) fn new(buffer: &'a mut Vec<u8>, marks: Option<&'a mut Vec<Mark>>) -> Self {
        Self {
            start: buffer.len(),
            buffer,
            is_sql: marks.is_some(),
            marks,
        }
    }

    /// Notes the meaning of the next value.
    pub(super) fn mark(&mut self, meaning: Meaning) {
        if let Some(marks) = &mut self.marks {
            let at = self.buffer.len();
            marks.push(Mark { at, meaning });
        }
    }

    /// Discards all that was written.
    pub(super) fn restart(&mut self) {
        self.buffer.truncate(self.start);
        if let Some(marks) = &mut self.marks {
            marks.clear();
        }
    }

    pub(super) fn raw(&mut self, json: &str) -> Result {
        Ok(self.buffer.write_all(json.as_bytes())?)
    }

    pub(super) fn value(&mut self, value: impl Serialize) -> Result {
        Ok(serde_json::to_writer(&mut *self.buffer, &value)?)
    }

    /// Copies valid JSON, on one line.
    pub(super) fn json(&mut self, text: &[u8]) -> Result {
        let json: &RawValue = serde_json::from_slice(text)?;
        if self.is_sql {
            return self.raw(json.get());
        }
        json.get()
            .split(['\n', '\r'])
            .try_for_each(|it| self.raw(it.trim_ascii_start()))
    }

    /// Begins an element of an array.
    pub(super) fn element(&mut self) -> Result {
        if !matches!(self.buffer.last(), Some(b'[' | b'{')) {
            self.buffer.push(b',');
        }
        self.check_size()
    }

    pub(super) fn check_size(&self) -> Result {
        let len = self.buffer.len() - self.start;
        ensure(
            len <= JSON_BYTES_MAX,
            "its JSON exceeds the limit of 32 MiB",
        )
    }

    /// Writes a member of an object.
    pub(super) fn member(&mut self, name: &str, write: impl FnOnce(&mut Self) -> Result) -> Result {
        self.element()?;
        self.value(name)?;
        self.buffer.push(b':');
        (write(self).and_then(|()| self.check_size())).map_err(|it| it.within(name))
    }

    pub(super) fn array<T>(
        &mut self,
        items: &[T],
        mut write: impl FnMut(&T, &mut Self) -> Result,
    ) -> Result {
        self.raw("[")?;
        for item in items {
            self.element()?;
            write(item, self)?;
        }
        self.raw("]")
    }

    pub(super) fn float(&mut self, number: impl Serialize + Into<f64> + Copy) -> Result {
        match number.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            it if it.is_nan() => self.value("NaN"),
            // With only the digits that identify it, a wider column would get another integer.
            it if self.is_sql && (16e6..2e19).contains(&it.abs()) && it.fract() == 0.0 => {
                Ok(write!(self.buffer, "{it:.0}")?)
            }
            _ => self.value(number),
        }
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result {
        if self.is_sql {
            self.mark(Meaning::Bytes);
            self.value(format_args!("\\x{}", hex(bytes)))
        } else {
            self.value(format_args!(
                "{}",
                Base64Display::new(bytes, &BASE64_STANDARD)
            ))
        }
    }
}
