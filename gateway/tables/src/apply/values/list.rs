//! The list of conversions. A pair of a form and a type that is not here is rejected.

use self::Action as A;
use self::Form::{
    Array, Bits, Boolean, Bytes, Date, DebeziumNumber, DebeziumText, Document, Duration, Number,
    Object, PlainNumber, PlainText, Stated, Text, Time, Timestamp,
};
use super::types::Base as B;

/// What is known of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Boolean,
    PlainNumber,
    Number,
    DebeziumNumber,
    PlainText,
    Text,
    DebeziumText,
    Array,
    Object,
    Bytes,
    Bits,
    Document,
    Date,
    Time,
    Timestamp,
    Duration,
    /// The user has said that it is in the column's input syntax.
    Stated,
}

impl Form {
    pub(super) const COUNT: usize = Stated as usize + 1;

    pub(super) fn name(self) -> &'static str {
        match self {
            Boolean => "a Boolean",
            PlainNumber => "a plain number",
            Number => "a number with a schema",
            DebeziumNumber => "Debezium's untyped number",
            PlainText => "plain text",
            Text => "text with a schema",
            DebeziumText => "Debezium's untyped text",
            Array => "an array",
            Object => "an object",
            Bytes => "bytes",
            Bits => "a bit string",
            Document => "a JSON document",
            Date => "a local date or timestamp",
            Time => "a time of day",
            Timestamp => "a timestamp",
            Duration => "a duration",
            Stated => "text",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Reject,
    /// PostgreSQL reads the text, if the column can hold all of it.
    Read,
    /// The same under a condition.
    UnlessEncoded,
    UnlessPadded,
    IfEightDigits,
    IfUtc,
    Bit,
    StoredNumber,
    /// The column gets the JSON itself.
    AsJson,
    ParseContainer,
    /// The JSON is converted as if it had no schema.
    AsPlain,
    Elements,
    Fields,
    Pairs,
    Vector,
}

struct Conversion {
    /// Either is empty for all.
    forms: &'static [Form],
    bases: &'static [B],
    action: Action,
}

const fn row(forms: &'static [Form], bases: &'static [B], action: Action) -> Conversion {
    Conversion {
        forms,
        bases,
        action,
    }
}

const NUMBERS: &[Form] = &[PlainNumber, Number, DebeziumNumber];
const TIMES: &[Form] = &[Date, Time, Timestamp, Duration];
const QUANTITIES: &[B] = &[B::Integer, B::Numeric, B::Money, B::Real, B::Double];
const DATES: &[B] = &[B::Date, B::Timestamp, B::TimestampTz];

/// The first match counts.
#[rustfmt::skip]
const CONVERSIONS: &[Conversion] = &[
    row(&[Boolean], &[B::Boolean, B::Text], A::Read),
    row(&[Boolean], &[B::Bit], A::Bit),
    row(NUMBERS, QUANTITIES, A::Read),
    row(NUMBERS, &[B::Text], A::Read),
    row(NUMBERS, &[B::Boolean, B::Bit], A::Bit),
    row(&[PlainNumber], DATES, A::IfEightDigits),
    row(&[Number], &[B::Date], A::IfEightDigits),
    row(&[PlainNumber], &[B::Interval], A::Read),
    row(&[PlainText], &[B::Bytea], A::UnlessPadded),
    row(&[Text, DebeziumText], &[B::Bytea], A::UnlessEncoded),
    row(&[DebeziumText], QUANTITIES, A::UnlessEncoded),
    row(&[DebeziumText], &[B::Json, B::Hstore, B::Bit, B::VarBit], A::Reject),
    row(&[Text], &[B::Json], A::ParseContainer),
    row(&[Stated], &[], A::Read),
    row(&[Document], &[B::Json, B::Text], A::AsJson),
    row(&[Document], &[], A::AsPlain),
    row(&[], &[B::Json], A::AsJson),
    row(&[PlainText, Text, DebeziumText], &[], A::Read),
    row(&[Bytes], &[B::Bytea, B::Text], A::Read),
    row(&[Bits], &[B::Bit, B::Text], A::Read),
    row(&[Date], &[B::TimestampTz], A::IfUtc),
    row(&[Time], &[B::TimeTz], A::IfUtc),
    row(&[Date, Timestamp], DATES, A::Read),
    row(&[Time], &[B::Time, B::Interval], A::Read),
    row(&[Duration], &[B::Interval], A::Read),
    row(TIMES, &[B::Text], A::Read),
    row(TIMES, &[B::Integer, B::Numeric], A::StoredNumber),
    row(&[Array], &[B::Array], A::Elements),
    row(&[Array], &[B::Vector], A::Vector),
    row(&[Object], &[B::Composite], A::Fields),
    row(&[Object], &[B::Hstore], A::Pairs),
    row(&[Object], &[B::Geometry], A::Read),
    row(&[Array, Object], &[B::Text], A::Read),
];

/// What happens to each form in a column of this type.
pub(super) fn actions(base: B) -> [Action; Form::COUNT] {
    std::array::from_fn(|form| {
        let found = CONVERSIONS.iter().find(|it| {
            (it.bases.is_empty() || it.bases.contains(&base))
                && (it.forms.is_empty() || it.forms.iter().any(|it| *it as usize == form))
        });
        found.map_or(A::Reject, |it| it.action)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(action: Action) -> &'static str {
        match action {
            A::Reject => "Rejected",
            A::Read => "Read in the type's input syntax",
            A::UnlessEncoded => "Read, unless it could be Base64, or hexadecimal bytes",
            A::UnlessPadded => "Read, unless it is Base64 that ends in `=`",
            A::IfEightDigits => "Read if it has the form `YYYYMMDD`",
            A::IfUtc => "Read if the session's time zone is UTC",
            A::Bit => "Only 0 and 1",
            A::StoredNumber => "The number in the record, such as days",
            A::AsJson => "Its JSON",
            A::ParseContainer => "The object or array that it spells, or else a JSON string",
            A::AsPlain => "As plain JSON",
            A::Elements => "Each element is converted",
            A::Fields => "Each field is converted",
            A::Pairs => "Its keys and values",
            A::Vector => "Each element as a `real`",
        }
    }

    fn type_name(base: B) -> String {
        match base {
            B::Integer => "integers".to_owned(),
            B::Text => "text types, enums".to_owned(),
            B::Json => "`json`, `jsonb`".to_owned(),
            B::Geometry => "`geometry`, `geography`".to_owned(),
            B::Array => "arrays".to_owned(),
            B::Composite => "composite types".to_owned(),
            other => format!("`{other:?}`").to_lowercase(),
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "it writes the golden file")]
    fn the_manual_has_this_list() {
        let cell = |names: Vec<String>| match names.join(", ") {
            all if all.is_empty() => "any other".to_owned(),
            listed => listed,
        };
        // The manual describes stated text with its flag.
        let rows = CONVERSIONS.iter().filter(|it| it.forms != [Stated]);
        let rows = rows.map(|it| {
            let forms = cell(it.forms.iter().map(|it| it.name().to_owned()).collect());
            let bases = cell(it.bases.iter().copied().map(type_name).collect());
            format!("| {forms} | {bases} | {} |\n", describe(it.action))
        });
        let heading = "| Value | Column | Result |\n|---|---|---|\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/values.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (before, rest) = page.split_once(heading).unwrap();
        let after = &rest[rest.find("\n\n").unwrap() + 1..];
        let expected = format!("{before}{heading}{}{after}", rows.collect::<String>());
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path, &expected).unwrap();
        } else {
            assert!(page == expected, "run this test with UPDATE_GOLDEN=1");
        }
    }
}
