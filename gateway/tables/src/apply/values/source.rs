//! The flags with which users say what the values of a column mean.

use std::str::FromStr;

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::{GeneralPurpose, PAD_INDIFFERENT};
use clap::Args;
use gateway_commands::output::Failure;
use gateway_commands::output::bytes::hex;

use super::exact::{Decimal, Moment};
use super::types::{Base, Type};
use crate::apply::columns::Column;

const DEBEZIUM: &str = "debezium";
const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
/// Julian days, in which PostgreSQL also reads dates.
const EPOCH_DAY: i128 = 2_440_588;
const YEAR_10000_DAY: i128 = 5_373_485;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ValueArgs {
    /// What a column's values are: days, seconds, milliseconds, microseconds, nanoseconds, utc,
    /// base64, hex, decimal:SCALE, json, json-text or text; can be repeated
    #[arg(long, value_name = "COLUMN=FORM", value_parser = parse_source_form)]
    source_form: Vec<Stated>,
    /// Let this column round values, or drop what it cannot hold; can be repeated
    #[arg(long, value_name = "COLUMN")]
    allow_loss: Vec<String>,
    /// Take all rows for Debezium's, also flattened ones without its headers
    #[arg(long)]
    pub(in crate::apply) debezium: bool,
    /// Delete by a tombstone's key, although another record's key was not its primary key
    #[arg(long)]
    pub(in crate::apply) trust_tombstones: bool,
}

/// The argument of a `--source-form`.
#[derive(Debug, Clone)]
struct Stated {
    text: String,
    column: String,
    form: SourceForm,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum SourceForm {
    /// A number of units since 1970 or midnight, or a duration.
    Count {
        unit_nanos: i128,
    },
    Utc,
    Base64,
    Hex,
    /// Kafka Connect's decimal: Base64 of an unscaled integer.
    Decimal {
        scale: u8,
    },
    Json,
    JsonText,
    Text,
}

impl FromStr for SourceForm {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let count = |unit_nanos| Self::Count { unit_nanos };
        Ok(match name {
            "days" => count(DAY),
            "seconds" => count(SECOND),
            "milliseconds" => count(1_000_000),
            "microseconds" => count(1_000),
            "nanoseconds" => count(1),
            "utc" => Self::Utc,
            "base64" => Self::Base64,
            "hex" => Self::Hex,
            "json" => Self::Json,
            "json-text" => Self::JsonText,
            "text" => Self::Text,
            _ => match name.strip_prefix("decimal:").map(str::parse) {
                Some(Ok(scale)) => Self::Decimal { scale },
                _ => return Err("unknown form; see --help".to_owned()),
            },
        })
    }
}

fn parse_source_form(text: &str) -> Result<Stated, String> {
    let (column, form) = text.rsplit_once('=').ok_or("expected COLUMN=FORM")?;
    Ok(Stated {
        text: text.to_owned(),
        column: column.to_owned(),
        form: form.parse()?,
    })
}

impl ValueArgs {
    pub(in crate::apply) fn is_given(&self) -> bool {
        let names_columns = !self.source_form.is_empty() || !self.allow_loss.is_empty();
        names_columns || self.debezium || self.trust_tombstones
    }

    /// What decides the meaning of values, as it is stored: `COLUMN=FORM` and `debezium`.
    pub(in crate::apply) fn forms(&self) -> Vec<&str> {
        let stated = self.source_form.iter().map(|it| it.text.as_str());
        stated.chain(self.debezium.then_some(DEBEZIUM)).collect()
    }

    /// The flag of a `saved` form that these neither repeat nor replace, if its column exists.
    pub(in crate::apply) fn omitted(&self, saved: &str, columns: &[Column]) -> Option<String> {
        let Some((name, form)) = saved.rsplit_once('=') else {
            return (!self.debezium).then(|| format!("--{DEBEZIUM}"));
        };
        let is_omitted = |it: &&Column| it.name == name && it.source_form.is_none();
        let column = columns.iter().find(is_omitted)?;
        Some(column.flag("--source-form", &format!("={form}")))
    }

    pub(in crate::apply) fn annotate(&self, columns: &mut [Column]) -> Result<(), Failure> {
        let forms = self
            .source_form
            .iter()
            .map(|it| (&it.column, Some(it.form)));
        for (name, form) in forms.chain(self.allow_loss.iter().map(|it| (it, None))) {
            let usage = |problem: &str| Failure::Usage(format!("column {name:?} {problem}"));
            let column = columns.iter_mut().find(|it| it.name == *name);
            let column = column.ok_or_else(|| usage("is named in a flag, but not in the table"))?;
            match form {
                None => column.allows_loss = true,
                Some(form) if !form.suits_part_of(&column.of) => {
                    return Err(usage("has a type that its --source-form does not apply to"));
                }
                Some(form) if column.source_form.replace(form).is_some() => {
                    return Err(usage("has more than one --source-form"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let is_url_safe = text.contains(['-', '_']);
    let alphabet = if is_url_safe { &URL_SAFE } else { &STANDARD };
    GeneralPurpose::new(alphabet, PAD_INDIFFERENT)
        .decode(text)
        .ok()
}

fn write_count(nanos: i128, base: Base) -> Option<String> {
    let clock = |nanos: i128| {
        let seconds = nanos / SECOND;
        let h = seconds / 3600;
        let m = seconds / 60 % 60;
        let s = seconds % 60;
        format!("{h:02}:{m:02}:{s:02}.{:09}", nanos % SECOND)
    };
    let day = EPOCH_DAY + nanos.div_euclid(DAY);
    match base {
        Base::Interval => Some(["", "-"][usize::from(nanos < 0)].to_owned() + &clock(nanos.abs())),
        Base::Time | Base::TimeTz => (0..=DAY).contains(&nanos).then(|| clock(nanos) + "Z"),
        _ => (0..YEAR_10000_DAY)
            .contains(&day)
            .then(|| format!("J{day:07} {}Z", clock(nanos.rem_euclid(DAY)))),
    }
}

fn write_decimal(bytes: &[u8], scale: usize) -> Option<String> {
    let sign = i128::from(bytes.first()?.cast_signed() >> 7);
    let unscaled = (bytes.iter()).try_fold(sign, |sum, it| {
        sum.checked_mul(256)?.checked_add((*it).into())
    })?;
    let digits = format!("{:01$}", unscaled.unsigned_abs(), scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if unscaled < 0 { "-" } else { "" };
    Some(format!(
        "{sign}{whole}{}{fraction}",
        if scale > 0 { "." } else { "" }
    ))
}

impl SourceForm {
    pub(super) fn suits(self, base: Base) -> bool {
        use Base::{Date, Interval, Time, TimeTz, Timestamp, TimestampTz};
        match self {
            Self::Count { .. } => {
                matches!(
                    base,
                    Date | Time | TimeTz | Timestamp | TimestampTz | Interval
                )
            }
            Self::Utc => matches!(base, TimeTz | TimestampTz),
            Self::Base64 | Self::Hex => base == Base::Bytea,
            Self::Decimal { .. } => matches!(
                base,
                Base::Integer | Base::Numeric | Base::Money | Base::Real | Base::Double
            ),
            Self::Json => base == Base::Json,
            Self::JsonText | Self::Text => true,
        }
    }

    fn suits_part_of(self, of: &Type) -> bool {
        self.suits(of.base) || of.parts.iter().any(|it| self.suits_part_of(it))
    }

    /// The text in the input syntax of `base`. `None` if this form says nothing about it.
    pub(super) fn decode(self, text: &str, base: Base) -> Option<Result<String, &'static str>> {
        Some(match self {
            Self::Count { unit_nanos } => (Decimal::parse(text)?.times(unit_nanos))
                .and_then(|it| write_count(it, base))
                .ok_or("is out of range for its unit, or finer than a nanosecond"),
            Self::Utc => {
                let moment = Moment::parse(text);
                let has_zone = moment.zones().next().is_some() || text.ends_with("infinity");
                Ok(text.to_owned() + if has_zone { "" } else { " +00" })
            }
            Self::Base64 => {
                (decode_base64(text).map(|it| format!("\\x{}", hex(&it)))).ok_or("is not Base64")
            }
            Self::Hex => Ok(format!("\\x{}", text.trim_start_matches("0x"))),
            Self::Decimal { scale } => decode_base64(text)
                .and_then(|it| write_decimal(&it, scale.into()))
                .ok_or("is not Base64 of at most 38 digits"),
            Self::Json | Self::JsonText | Self::Text => return None,
        })
    }
}
