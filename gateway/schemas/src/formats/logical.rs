//! The logical types of Avro, Kafka Connect and Debezium.

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::{Pieces, PiecesOffset};
use serde_json::Value;
use uuid::Uuid;

use super::json::{Output, mismatch};
use crate::error::{Result, ensure};
use crate::typed::Meaning;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// Debezium's placeholder for a large value that has not changed. It is no number or date.
pub(super) const UNCHANGED: &[u8] = b"__debezium_unavailable_value";
const DIGITS_MAX: u64 = 4_000;
/// Units in nanoseconds.
const MICROS: i128 = 1_000;
const MILLIS: i128 = 1_000_000;
const SECONDS: i128 = 1_000 * MILLIS;
const DAYS: i128 = 86_400 * SECONDS;
/// What the releases of Debezium send for an infinite timestamp or date.
const INFINITY: i64 = 9_223_372_036_825_200_000;
const MINUS_INFINITY: i64 = -9_223_372_036_832_400_000;
const INFINITE_DATES: [i64; 2] = [2_146_033_979, -2_147_472_692];
const MINUS_INFINITE_DATE: i64 = -2_147_472_691;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Logical {
    #[default]
    None,
    Decimal {
        scale: i64,
        precision: u64,
    },
    /// A record of a scale and an unscaled value.
    VariableDecimal,
    Date,
    Time(i128),
    Timestamp(i128),
    LocalTimestamp(i128),
    Uuid,
    // The others are converted only for SQL.
    Duration,
    MicroDuration,
    Json,
    Bits(Option<usize>),
    Point,
    Geometry,
}

impl Logical {
    /// The logical type of an Avro schema.
    pub(super) fn of(schema: &Value) -> Self {
        let number = |name: &str| {
            let value = schema
                .get(name)
                .unwrap_or(&schema["connect.parameters"][name]);
            value.as_i64().or_else(|| value.as_str()?.parse().ok())
        };
        let name = schema["logicalType"]
            .as_str()
            .or(schema["connect.name"].as_str());
        match name.unwrap_or_default() {
            "decimal" | "org.apache.kafka.connect.data.Decimal" => Self::Decimal {
                scale: number("scale").unwrap_or(0),
                precision: number("precision").map_or(DIGITS_MAX, i64::unsigned_abs),
            },
            "io.debezium.data.VariableScaleDecimal" => Self::VariableDecimal,
            "date" | "org.apache.kafka.connect.data.Date" | "io.debezium.time.Date" => Self::Date,
            "time-millis" | "org.apache.kafka.connect.data.Time" | "io.debezium.time.Time" => {
                Self::Time(MILLIS)
            }
            "time-micros" | "io.debezium.time.MicroTime" => Self::Time(MICROS),
            "io.debezium.time.NanoTime" => Self::Time(1),
            "timestamp-millis" | "org.apache.kafka.connect.data.Timestamp" => {
                Self::Timestamp(MILLIS)
            }
            "timestamp-micros" => Self::Timestamp(MICROS),
            "timestamp-nanos" => Self::Timestamp(1),
            "local-timestamp-millis" | "io.debezium.time.Timestamp" => Self::LocalTimestamp(MILLIS),
            "local-timestamp-micros" | "io.debezium.time.MicroTimestamp" => {
                Self::LocalTimestamp(MICROS)
            }
            "local-timestamp-nanos" | "io.debezium.time.NanoTimestamp" => Self::LocalTimestamp(1),
            "uuid" if schema["size"] == 16 => Self::Uuid,
            "duration" => Self::Duration,
            "io.debezium.time.MicroDuration" => Self::MicroDuration,
            "io.debezium.data.Json" => Self::Json,
            "io.debezium.data.Bits" => {
                // A `varbit` without a limit has the largest 32-bit length.
                Self::Bits(
                    number("length")
                        .and_then(|it| u16::try_from(it).ok())
                        .map(usize::from),
                )
            }
            "io.debezium.data.geometry.Point" => Self::Point,
            "io.debezium.data.geometry.Geometry" | "io.debezium.data.geometry.Geography" => {
                Self::Geometry
            }
            _ => Self::None,
        }
    }

    fn unit(self) -> Option<i128> {
        match self {
            Self::Date => Some(DAYS),
            Self::Time(unit) | Self::Timestamp(unit) | Self::LocalTimestamp(unit) => Some(unit),
            _ => None,
        }
    }

    pub(super) fn write_integer(self, number: i64, out: &mut Output<'_>) -> Result {
        let Some(unit) = self.unit() else {
            return match self {
                Self::MicroDuration if out.is_sql => {
                    out.mark(Meaning::Duration(number));
                    // PostgreSQL 14 reads each number as 32 bits.
                    let seconds = number / 1_000_000;
                    let micros = number % 1_000_000;
                    out.value(format_args!(
                        "{} hours {} seconds {micros} microseconds",
                        seconds / 3600,
                        seconds % 3600
                    ))
                }
                _ => out.value(number),
            };
        };
        out.mark(match self {
            Self::Time(_) => Meaning::Time(number),
            Self::Timestamp(_) => Meaning::Timestamp(number),
            _ => Meaning::Date(number),
        });
        let nanos = i128::from(number) * unit;
        let time =
            SignedDuration::try_from_nanos_i128(nanos).and_then(|it| EPOCH.checked_add(it).ok());
        let zone = if matches!(self, Self::Timestamp(_)) {
            "Z"
        } else {
            ""
        };
        match (self, time) {
            _ if out.is_sql && number >= INFINITY => out.value("infinity"),
            _ if out.is_sql && number <= MINUS_INFINITY => out.value("-infinity"),
            (Self::Date, _) if out.is_sql && INFINITE_DATES.contains(&number) => {
                out.value("infinity")
            }
            (Self::Date, _) if out.is_sql && number == MINUS_INFINITE_DATE => {
                out.value("-infinity")
            }
            (Self::Time(_), Some(it)) if (0..DAYS).contains(&nanos) => {
                out.value(format_args!("{}", it.time()))
            }
            // Midnight at the end of a day, or one of MySQL's durations.
            (Self::Time(_), _) if out.is_sql => {
                let (sign, seconds) = (if nanos < 0 { "-" } else { "" }, nanos.abs() / SECONDS);
                let (h, m, s) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
                out.value(format_args!(
                    "{sign}{h}:{m:02}:{s:02}.{:09}",
                    nanos.abs() % SECONDS
                ))
            }
            (Self::Time(_), _) | (_, None) => {
                ensure(
                    !out.is_sql,
                    format_args!("the date or time {number} is out of range"),
                )?;
                out.value(number)
            }
            (_, Some(it)) if out.is_sql && it.year() < 1 => {
                let (year, rest) = (1 - it.year(), it.strftime("%m-%dT%H:%M:%S%.f"));
                out.value(format_args!("{year:04}-{rest}{zone} BC"))
            }
            (Self::Date, Some(it)) => out.value(format_args!("{}", it.date())),
            (_, Some(it)) => out.value(format_args!("{it}{zone}")),
        }
    }

    /// Parses a number, or a date or time in ISO 8601.
    pub(super) fn parse_integer(self, json: &str) -> Result<i64> {
        let (Some(unit), Ok(text)) = (self.unit(), serde_json::from_str::<String>(json)) else {
            return json.parse().map_err(|_| mismatch(json, "an integer"));
        };
        let since_epoch = if let Self::Time(_) = self {
            ensure(
                !text.contains(['+', '-']),
                "a time of day has no date or offset",
            )?;
            text.parse::<Time>()?.duration_since(Time::MIN)
        } else {
            let pieces = Pieces::parse(&text)?;
            let offset = match (
                self,
                pieces
                    .offset()
                    .as_ref()
                    .map(PiecesOffset::to_numeric_offset),
            ) {
                (Self::Timestamp(_), offset) => offset
                    .ok_or("the time needs an offset, such as Z")?
                    .seconds(),
                (_, None) => 0,
                (_, Some(_)) => Err("a local date or time has no offset")?,
            };
            Date::to_datetime(pieces.date(), pieces.time().unwrap_or_default())
                .duration_since(EPOCH)
                - SignedDuration::from_secs(offset.into())
        };
        let nanos = since_epoch.as_nanos();
        ensure(
            nanos % unit == 0,
            format_args!("{text} is more precise than its type"),
        )?;
        Ok(i64::try_from(nanos / unit)?)
    }

    pub(super) fn write_bytes(self, bytes: &[u8], out: &mut Output<'_>) -> Result {
        match (self, bytes.as_chunks()) {
            _ if out.is_sql && bytes == UNCHANGED => out.bytes(bytes),
            (Self::Decimal { scale, .. }, _) => write_decimal(bytes, scale, out),
            (Self::Uuid, _) => out.value(Uuid::from_slice(bytes)?),
            (Self::Duration, (&[months, days, millis], [])) if out.is_sql => {
                let [months, days, millis] = [months, days, millis].map(u32::from_le_bytes);
                out.value(format_args!(
                    "{months} months {days} days {millis} milliseconds"
                ))
            }
            // Debezium does not send the length of a varying bit string, which thus stays bytes.
            (Self::Bits(Some(len)), _) if out.is_sql => {
                out.mark(Meaning::Bits);
                let bit = |n: usize| bytes.get(n / 8).map_or(0, |it| it >> (n % 8) & 1);
                out.value(
                    (0..len)
                        .rev()
                        .map(|n| char::from(b'0' + bit(n)))
                        .collect::<String>(),
                )
            }
            _ => out.bytes(bytes),
        }
    }
}

fn check_digits(digits: usize, scale: i64) -> Result {
    let most = scale.unsigned_abs().max(digits as u64);
    ensure(
        most <= DIGITS_MAX,
        "the decimal exceeds the limit of 4,000 digits",
    )
}

/// `unscaled` is in big-endian two's complement.
pub(super) fn write_decimal(unscaled: &[u8], scale: i64, out: &mut Output<'_>) -> Result {
    check_digits(unscaled.len() * 12 / 5, scale)?;
    let unscaled = BigInt::from_signed_bytes_be(unscaled);
    if scale < 0 {
        return out.raw(&format!("{unscaled}e{}", -scale));
    }
    out.raw(&BigDecimal::new(unscaled, scale).to_plain_string())
}

pub(super) struct Decimal {
    pub(super) unscaled: Vec<u8>,
    pub(super) scale: i32,
    pub(super) precision: u64,
}

/// Parses a number, which may be quoted. It is never rounded to fit `scale`.
pub(super) fn parse_decimal(json: &str, scale: Option<i64>) -> Result<Decimal> {
    check_digits(json.len() / 2, scale.unwrap_or(0))?;
    let given: BigDecimal = json
        .trim_matches('"')
        .parse()
        .map_err(|_| mismatch(json, "a decimal"))?;
    check_digits(0, given.fractional_digit_count())?;
    let scale = scale.unwrap_or(given.fractional_digit_count());
    let scaled = given.with_scale(scale);
    ensure(
        scaled == given,
        format_args!("{json} has more than {scale} decimal places"),
    )?;
    Ok(Decimal {
        precision: scaled.digits(),
        unscaled: scaled.into_bigint_and_scale().0.to_signed_bytes_be(),
        scale: scale.try_into()?,
    })
}
