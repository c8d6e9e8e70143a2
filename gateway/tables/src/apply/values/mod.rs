//! Converts a value to the text that PostgreSQL reads for a column, exactly, or rejects it. `list`
//! has the conversions, `exact` finds losses, and `source` has what users say. No I/O.

mod exact;
mod list;
mod source;
mod types;

use gateway_commands::output::printable;
use gateway_schemas::{Meaning, Typed};
use serde::de::IgnoredAny;

use self::exact::{Decimal, Fault, is_float};
use self::list::{Action, Form};
pub(super) use self::source::SourceForm;
pub(crate) use self::source::ValueArgs;
pub(super) use self::types::{Base, Node, Type};
use super::columns::Column;
use super::json::{each_part, is_number, offset_in, text_of};

/// PostgreSQL's limit.
const DIMENSIONS_MAX: usize = 6;
/// What `publish` writes before a JSON `null`, as opposed to SQL's NULL.
const BEFORE_JSON_NULL: &str = ": \t ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Plain,
    Schema,
    /// Debezium has encoded the values, and no schema says how.
    Debezium,
}

/// The key or value of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) json: &'a str,
    pub(super) origin: Origin,
    pub(super) is_debezium: bool,
    pub(super) typed: Option<&'a Typed>,
}

/// The text for a column.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Text {
    Null,
    /// That of the given JSON: the contents of a string, or else all of it.
    Given,
    /// It was appended to the output.
    Appended,
}

#[derive(Clone, Copy)]
struct Converter<'a> {
    source: Source<'a>,
    column: &'a Column,
    source_form: Option<SourceForm>,
}

/// Converts `json`, which is a part of `source`. Fails with the reason and the remedy.
pub(super) fn convert(
    source: Source<'_>,
    json: &str,
    column: &Column,
    out: &mut String,
) -> Result<Text, String> {
    if json == "null" && column.of.base == Base::Json {
        let before = offset_in(source.json, json).and_then(|at| source.json.get(..at));
        if before.is_some_and(|it| it.ends_with(BEFORE_JSON_NULL))
            || (column.is_required && !source.is_debezium)
        {
            return Ok(append(json, out));
        }
    }
    let converter = Converter {
        source,
        column,
        source_form: column.source_form,
    };
    let converted = converter.value(json, &column.of, out);
    converted.map_err(|reason| format!("column {:?}: {reason}", column.name))
}

fn append(text: &str, out: &mut String) -> Text {
    out.push_str(text);
    Text::Appended
}

/// Whether a text has these `signs`, letters and digits, and the length of Base64, or with `step` 2
/// of hexadecimal.
fn may_be_encoded(text: &str, step: usize, signs: &[u8]) -> bool {
    let is_letter = |it: u8| it.is_ascii_alphanumeric() || signs.contains(&it);
    !text.is_empty() && text.len().is_multiple_of(step) && text.bytes().all(is_letter)
}

impl Converter<'_> {
    fn meaning(self, json: &str) -> Option<Meaning> {
        self.source.typed?.meaning(json)
    }

    fn form(self, json: &str) -> Form {
        let by_origin = |forms: [Form; 3]| forms[self.source.origin as usize];
        match (self.meaning(json), json.as_bytes().first()) {
            (Some(Meaning::Bytes), _) => Form::Bytes,
            (Some(Meaning::Bits), _) => Form::Bits,
            (Some(Meaning::Json), _) => Form::Document,
            (Some(Meaning::Date(_)), _) => Form::Date,
            (Some(Meaning::Time(_)), _) => Form::Time,
            (Some(Meaning::Timestamp(_)), _) => Form::Timestamp,
            (Some(Meaning::Duration(_)), _) => Form::Duration,
            (_, Some(b'[')) => Form::Array,
            (_, Some(b'{')) => Form::Object,
            (_, Some(b't' | b'f')) => Form::Boolean,
            (_, Some(b'"')) => by_origin([Form::PlainText, Form::Text, Form::DebeziumText]),
            _ => by_origin([Form::PlainNumber, Form::Number, Form::DebeziumNumber]),
        }
    }

    fn without_schema(mut self) -> Self {
        self.source.typed = None;
        self.source.origin = Origin::Plain;
        self
    }

    fn value(self, json: &str, of: &Type, out: &mut String) -> Result<Text, String> {
        let mut form = self.form(json);
        if json == "null" && form != Form::Document {
            return Ok(Text::Null);
        }
        let is_string = json.starts_with('"');
        let is_scalar = self.meaning(json).is_none() && (is_string || is_number(json));
        match self.source_form.filter(|it| it.suits(of.base)) {
            None => {}
            Some(SourceForm::Text) if form == Form::Array && of.base == Base::Array => {}
            Some(SourceForm::Text) => form = Form::Stated,
            Some(SourceForm::Json) => form = Form::Document,
            Some(SourceForm::JsonText) if is_scalar && is_string => {
                return self.json_text(&text_of(json)?, of, out);
            }
            // A decimal that is a number is not encoded.
            Some(SourceForm::Decimal { .. } | SourceForm::Base64 | SourceForm::Hex)
                if !is_string => {}
            Some(stated) => {
                let is_local = stated == SourceForm::Utc && matches!(form, Form::Date | Form::Time);
                let is_described =
                    is_local || (is_scalar && (is_string || stated != SourceForm::Utc));
                if is_described && let Some(text) = stated.decode(&text_of(json)?, of.base) {
                    let text = text.map_err(|reason| format!("{} {reason}", shorten(json)))?;
                    return self.read_number(&text, of, out);
                }
            }
        }
        self.act(form, json, of, out)
    }

    fn json_text(self, text: &str, of: &Type, out: &mut String) -> Result<Text, String> {
        let json = text.trim();
        serde_json::from_str::<IgnoredAny>(json)
            .map_err(|error| format!("its text is not JSON: {error}"))?;
        let mut plain = self.without_schema();
        plain.source_form = None;
        Ok(match plain.act(Form::Document, json, of, out)? {
            Text::Given => append(&text_of(json)?, out),
            other => other,
        })
    }

    fn act(self, form: Form, json: &str, of: &Type, out: &mut String) -> Result<Text, String> {
        let is_accepted = match of.actions[form as usize] {
            Action::Reject => false,
            Action::Read => true,
            Action::UnlessEncoded if of.base == Base::Bytea => {
                !may_be_encoded(&text_of(json)?, 2, b"+/=-_")
            }
            Action::UnlessEncoded => {
                json == r#""Infinity""# || !may_be_encoded(&text_of(json)?, 4, b"+/=")
            }
            Action::UnlessPadded => {
                !json.ends_with("=\"") || !may_be_encoded(&text_of(json)?, 4, b"+/=-_")
            }
            Action::IfEightDigits => json.len() == 8 && json.bytes().all(|it| it.is_ascii_digit()),
            Action::IfUtc => !of.node.is_regional || json.ends_with("infinity\""),
            Action::Bit => match json {
                "0" | "false" => return Ok(append("0", out)),
                "1" | "true" => return Ok(append("1", out)),
                _ => false,
            },
            Action::StoredNumber => match self.meaning(json) {
                Some(
                    Meaning::Date(number)
                    | Meaning::Time(number)
                    | Meaning::Timestamp(number)
                    | Meaning::Duration(number),
                ) => return self.read_number(&number.to_string(), of, out),
                _ => false,
            },
            Action::ParseContainer if is_container(&text_of(json)?) => true,
            Action::AsJson | Action::ParseContainer => {
                self.check(json, of, out)?;
                let is_its_text = !json.starts_with('"') && json != "null";
                return Ok(if is_its_text {
                    Text::Given
                } else {
                    append(json, out)
                });
            }
            Action::AsPlain => return self.without_schema().value(json, of, out),
            Action::Elements => return self.array(json, of, 1, out).map(|_| Text::Appended),
            Action::Fields => return self.composite(json, of, out),
            Action::Pairs => return Self::hstore(json, out),
            Action::Vector => {
                each_part(json, |_, it| {
                    let fits = self.column.allows_loss || is_float::<f32>(it, 6, out);
                    fits.then_some(())
                        .ok_or_else(|| self.loss(it, of, "digits"))
                })?;
                true
            }
        };
        // With a decimal comma, PostgreSQL takes a point for a separator of thousands.
        let has_point = of.base == Base::Money && of.node.is_regional && json.contains('.');
        if has_point && is_accepted && is_number(json) {
            return self.read_number(json, of, out);
        }
        let is_misread =
            has_point && form != Form::Stated && Decimal::parse(&text_of(json)?).is_some();
        if !is_accepted || is_misread {
            return Err(self.rejection(form, json, of));
        }
        if of.has_limits() {
            let text = text_of(json)?;
            if let Some(text) = of.with_interval_unit(&text) {
                return self.read_number(&text, of, out);
            }
            self.check(&text, of, out)?;
        }
        Ok(Text::Given)
    }

    /// Appends a text in which a point is a decimal point.
    fn read_number(self, text: &str, of: &Type, out: &mut String) -> Result<Text, String> {
        if of.base == Base::Money && of.node.is_regional && text.contains('.') {
            return self.read_number(&text.replace('.', ","), of, out);
        }
        self.check(text, of, out)?;
        Ok(append(text, out))
    }

    fn check(self, text: &str, of: &Type, scratch: &mut String) -> Result<(), String> {
        match of.check(text, scratch) {
            Err(Fault::Loses(what)) if !self.column.allows_loss => Err(self.loss(text, of, what)),
            Err(Fault::Vague) => Err(format!(
                "{} is not a fixed date or time; send one with a year of four digits, or for a \
                 number pass {}",
                shorten(text),
                self.flag("--source-form", "=UNIT")
            )),
            _ => Ok(()),
        }
    }

    /// Appends an element or field of a literal. Quoted, it can contain anything.
    fn part(self, json: &str, of: &Type, null: &str, out: &mut String) -> Result<(), String> {
        let start = out.len();
        match self.value(json, of, out)? {
            Text::Null => out.push_str(null),
            Text::Given => quote(&text_of(json)?, out),
            Text::Appended => quote(&out.split_off(start), out),
        }
        Ok(())
    }

    /// Returns the depth of its elements.
    fn array(self, json: &str, of: &Type, depth: usize, out: &mut String) -> Result<usize, String> {
        let element = of.parts.first().ok_or("its type has no elements")?;
        let mut has_dimensions = !matches!(element.base, Base::Array | Base::Vector)
            && self.source_form != Some(SourceForm::Json);
        if element.base == Base::Json {
            each_part(json, |_, item| {
                has_dimensions &= self.form(item) == Form::Array;
                Ok(())
            })?;
        }
        let mut common_depth = None;
        each_part(json, |_, item| {
            out.push(common_depth.map_or('{', |_| element.node.delimiter.into()));
            let found = if !has_dimensions || self.form(item) != Form::Array {
                self.part(item, element, "NULL", out).map(|()| depth)?
            } else if element.base == Base::Json && self.source.origin == Origin::Plain {
                let flag = self.flag("--source-form", "=json");
                return Err(format!(
                    "a nested array may be a dimension or an element; for an element, pass {flag}"
                ));
            } else if depth == DIMENSIONS_MAX || item[1..].trim_start() == "]" {
                return Err("an array has up to six dimensions, and no empty ones".to_owned());
            } else {
                self.array(item, of, depth + 1, out)?
            };
            let is_even = *common_depth.get_or_insert(found) == found;
            (is_even.then_some(())).ok_or_else(|| "its arrays are nested unevenly".to_owned())
        })?;
        out.push_str(common_depth.map_or("{}", |_| "}"));
        Ok(common_depth.unwrap_or(depth))
    }

    fn composite(self, json: &str, of: &Type, out: &mut String) -> Result<Text, String> {
        let mut fields = vec!["null"; of.parts.len()];
        each_part(json, |name, value| {
            let name = text_of(name)?;
            let index = of.parts.iter().position(|it| it.node.name == name);
            match index {
                Some(index) => fields[index] = value,
                None if self.column.allows_loss => {}
                None => return Err(self.loss(json, of, &format!("the field {name:?}"))),
            }
            Ok(())
        })?;
        out.push('(');
        for (index, (json, field)) in fields.iter().zip(&of.parts).enumerate() {
            // The statement cannot check a field.
            if field.unrestricted().is_some() && *json != "null" && !self.column.allows_loss {
                return Err(self.loss(json, field, "any finer part"));
            }
            out.push_str(if index == 0 { "" } else { "," });
            self.part(json, field, "", out)?;
        }
        Ok(append(")", out))
    }

    fn hstore(json: &str, out: &mut String) -> Result<Text, String> {
        let mut separator = "";
        each_part(json, |name, value| {
            out.push_str(std::mem::replace(&mut separator, ","));
            quote(&text_of(name)?, out);
            out.push_str("=>");
            match value {
                "null" => out.push_str("NULL"),
                _ => quote(&text_of(value)?, out),
            }
            Ok(())
        })?;
        Ok(Text::Appended)
    }

    fn flag(self, name: &str, suffix: &str) -> String {
        self.column.flag(name, suffix)
    }

    fn loss(self, text: &str, of: &Type, what: &str) -> String {
        format!(
            "as {}, {} would lose {what}; change the column's type, or pass {}",
            of.node.sql_type,
            shorten(text),
            self.flag("--allow-loss", "")
        )
    }

    fn rejection(self, form: Form, json: &str, of: &Type) -> String {
        let is_text = matches!(form, Form::PlainText | Form::Text | Form::DebeziumText);
        let has_unit = SourceForm::Count { unit_nanos: 1 }.suits(of.base) && is_number(json);
        let forms = match of.base {
            _ if has_unit => "days, seconds, milliseconds, microseconds or nanoseconds",
            Base::TimeTz | Base::TimestampTz if matches!(form, Form::Date | Form::Time) => {
                "utc, or text for the session's time zone"
            }
            Base::Bytea if is_text => "base64, hex or text",
            Base::Json => "json-text or json",
            Base::Hstore if is_text => "json-text or text",
            _ if is_text && SourceForm::Decimal { scale: 0 }.suits(of.base) => {
                "decimal:SCALE or text"
            }
            _ if matches!(form, Form::Bytes | Form::Object) => "",
            _ => "text, for the type's own input syntax",
        };
        let mut reason = format!(
            "{}, {}, has no certain meaning as {}; change the column's type",
            form.name(),
            shorten(json),
            of.node.sql_type,
        );
        if !forms.is_empty() {
            let flag = self.flag("--source-form", "=FORM");
            reason.extend([", or pass ", &flag, ", where FORM is ", forms]);
        }
        if self.source.is_debezium && of.base == Base::VarBit {
            reason.push_str(". Debezium does not send its length");
        } else if self.source.origin == Origin::Debezium {
            reason.push_str(". Avro, or schemas.enable=true, says how Debezium encoded it");
        }
        reason
    }
}

fn is_container(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn quote(text: &str, out: &mut String) {
    out.push('"');
    for part in text.split_inclusive(['"', '\\']) {
        let plain = part.trim_end_matches(['"', '\\']);
        out.push_str(plain);
        if plain.len() < part.len() {
            out.push('\\');
            out.push_str(&part[plain.len()..]);
        }
    }
    out.push('"');
}

fn shorten(text: &str) -> String {
    printable(&format!("{text:.60}"))
}
