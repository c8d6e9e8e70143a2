//! Finds what PostgreSQL would round or drop when it reads a text. It reports other faults itself.

use std::fmt::{LowerExp, Write as _};
use std::str::FromStr;

use super::types::{Base, Limit, Type};

/// No `double precision` value has more digits.
const FLOAT_DIGITS_MAX: usize = 800;
const RELATIVE: &[&str] = &["now", "today", "tomorrow", "yesterday"];

/// A decimal number, without the zeros at its ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal<'a> {
    is_negative: bool,
    /// It may have a point or underscores.
    significant: &'a str,
    /// The place of the last digit after the point.
    places: i64,
}

fn count_digits(text: &str) -> i64 {
    text.bytes().map(|it| i64::from(it.is_ascii_digit())).sum()
}

impl<'a> Decimal<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let text = text.trim();
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
        let is_valid = |it: u8| it.is_ascii_digit() || it == b'.' || it == b'_';
        if !unsigned.bytes().all(is_valid) || count_digits(unsigned) == 0 {
            return None;
        }
        let trimmed = unsigned.trim_end_matches(['0', '.', '_']);
        let fraction = unsigned.split_once('.').unwrap_or_default().1;
        let places = count_digits(fraction)
            - count_digits(&unsigned[trimmed.len()..])
            - i64::from(exponent.parse::<i32>().ok()?);
        Some(Self {
            is_negative: mantissa.starts_with('-') && !trimmed.is_empty(),
            significant: trimmed.trim_start_matches(['0', '.', '_']),
            places: if trimmed.is_empty() { i64::MIN } else { places },
        })
    }

    fn digits(self) -> impl Iterator<Item = u8> {
        self.significant.bytes().filter(u8::is_ascii_digit)
    }

    /// The product, if it is an integer.
    pub(super) fn times(self, factor: i128) -> Option<i128> {
        let mut digits = self.digits().map(|it| i128::from(it - b'0'));
        let whole = digits.try_fold(0_i128, |sum, it| sum.checked_mul(10)?.checked_add(it))?;
        let product = whole.checked_mul(if self.is_negative { -factor } else { factor })?;
        if product == 0 {
            return Some(0);
        }
        let power = 10_i128.checked_pow(self.places.unsigned_abs().try_into().ok()?)?;
        if self.places < 0 {
            product.checked_mul(power)
        } else {
            (product % power == 0).then(|| product / power)
        }
    }
}

impl PartialEq for Decimal<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.is_negative == other.is_negative
            && self.places == other.places
            && self.digits().eq(other.digits())
    }
}

/// Whether the nearest `T` gives these digits again. Up to `safe_digits`, every number does.
pub(super) fn is_float<T>(text: &str, safe_digits: usize, scratch: &mut String) -> bool
where
    T: FromStr + LowerExp + Into<f64> + Copy,
{
    let Some(given) = Decimal::parse(text) else {
        return true;
    };
    let digits = given.digits().count();
    if digits == 0 || (digits <= safe_digits && given.places.abs() <= 30) {
        return true;
    }
    let (Ok(number), start) = (text.trim().parse::<T>(), scratch.len()) else {
        return true;
    };
    // Programs print the fewest digits, or a fixed number, or widen a number first.
    (0..3).any(|style| {
        let written = match style {
            0 => write!(scratch, "{number:e}"),
            1 => write!(scratch, "{number:.*e}", digits.min(FLOAT_DIGITS_MAX) - 1),
            _ => write!(scratch, "{:e}", number.into()),
        };
        let is_equal = written.is_ok() && Decimal::parse(&scratch[start..]) == Some(given);
        scratch.truncate(start);
        is_equal
    })
}

/// Whether more than `places` significant digits follow a decimal `point`.
fn is_finer(text: &str, point: char, places: i32) -> bool {
    text.split(point).skip(1).any(|rest| {
        let digits = rest.bytes().take_while(u8::is_ascii_digit);
        digits
            .skip(places.unsigned_abs() as usize)
            .any(|it| it != b'0')
    })
}

/// Whether PostgreSQL would round none of an interval's numbers. It keeps whole months of a year or
/// more, and microseconds of anything less.
fn is_exact_interval(text: &str) -> bool {
    /// How the names of units begin, and how many of those steps they have. Others have at least
    /// as many as a second.
    const STEPS: [(&str, i128); 8] = [
        ("millis", 1_000),
        ("ms", 1_000),
        ("mic", 1),
        ("u", 1),
        ("mil", 12_000),
        ("c", 1_200),
        ("dec", 120),
        ("y", 12),
    ];
    let is_iso = text.starts_with('P');
    let mut rest = text;
    while let Some(start) = rest.find(|it: char| it.is_ascii_digit() || it == '.') {
        let (before, from) = rest.split_at(start);
        let is_part = |(at, it): &(usize, u8)| {
            let is_exponent = *it | 0x20 == b'e' || from[..*at].ends_with(['e', 'E']);
            it.is_ascii_digit() || *it == b'.' || (is_iso && is_exponent && it.is_ascii())
        };
        let number;
        (number, rest) = from.split_at(from.bytes().enumerate().take_while(is_part).count());
        let unit = rest.trim_start();
        let begins = |name: &str| {
            unit.get(..name.len())
                .is_some_and(|it| is_one_of(it, &[name]))
        };
        let steps = match STEPS.iter().find(|it| begins(it.0)) {
            Some(found) => found.1,
            // The year of `P1-2-3`.
            None if before.starts_with('P') && !unit.starts_with(['M', 'W', 'D']) => 12,
            None => 1_000_000,
        };
        if Decimal::parse(number).is_some_and(|it| it.places > 0 && it.times(steps).is_none()) {
            return false;
        }
    }
    true
}

/// The text of a date or time, divided at its time of day. That may be empty.
pub(super) struct Moment<'a> {
    before: &'a str,
    time: &'a str,
    after: &'a str,
}

impl<'a> Moment<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        let text = text.trim();
        let mut start = 0;
        // It begins with digits before a colon or after a `T`, or with the six of `HHMMSS`.
        for run in text
            .as_bytes()
            .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        {
            let next = text.as_bytes().get(start + run.len());
            let is_year = start == 0 && next == Some(&b'-');
            let is_marked = start > 1 && text[..start].ends_with(['T', 't']) && {
                text.as_bytes()[start - 2].is_ascii_digit()
            };
            let is_time = next == Some(&b':') || is_marked || (run.len() == 6 && !is_year);
            // A zone may follow a date without a time.
            let is_zone = start > 0 && run.ends_with(b"+");
            if is_zone || (run[0].is_ascii_digit() && is_time) {
                break;
            }
            start += run.len();
        }
        let (before, rest) = text.split_at(start);
        let after = rest.trim_start_matches(|it: char| it.is_ascii_digit() || ":.".contains(it));
        Self {
            before: before.trim_end_matches(['T', 't', ' ']),
            time: &rest[..rest.len() - after.len()],
            after,
        }
    }

    pub(super) fn zones(&self) -> impl Iterator<Item = &'a str> {
        self.after.split_ascii_whitespace().filter(|word| {
            !is_one_of(word, &["AM", "PM", "BC", "AD"])
                && word.contains(|it: char| !it.is_numeric())
        })
    }

    /// The time without the zeros at the end of a fraction.
    fn clock(&self) -> (&'a str, &'a str) {
        let (whole, fraction) = self.time.split_once('.').unwrap_or((self.time, ""));
        (whole, fraction.trim_end_matches('0'))
    }

    fn has_time(&self) -> bool {
        !self.time.is_empty()
    }

    /// Whether PostgreSQL need not guess the year, or take it from its clock.
    fn has_year(&self) -> bool {
        let has_four_digits =
            |text: &str| (text.split(|it: char| !it.is_ascii_digit())).any(|it| it.len() >= 4);
        if self.before.bytes().all(|it| it.is_ascii_digit()) {
            return self.before.len() == 8;
        }
        is_one_of(
            self.before,
            &["infinity", "+infinity", "-infinity", "epoch"],
        ) || (!self.before.starts_with('-') && has_four_digits(self.before))
            || (self.after.split(' ')).any(|it| it.len() == 4 && it.parse::<u16>().is_ok())
    }
}

fn is_one_of(word: &str, all: &[&str]) -> bool {
    all.iter().any(|it| word.eq_ignore_ascii_case(it))
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The text does not determine a value.
    Vague,
    /// The column would lose this.
    Loses(&'static str),
}

fn check_moment(text: &str, base: Base, limit: Limit) -> Result<(), Fault> {
    let moment = Moment::parse(text);
    let is_time = matches!(base, Base::Time | Base::TimeTz);
    let is_utc = |zone: &str| {
        let name = zone.trim_matches(['+', '-', '0', ':']);
        is_one_of(name, &["", "Z", "UTC", "GMT"])
    };
    if is_one_of(text.trim(), RELATIVE) || (!is_time && !moment.has_year()) {
        return Err(Fault::Vague);
    }
    Err(Fault::Loses(match limit {
        _ if is_time && moment.has_time() && !moment.before.is_empty() => "its date",
        _ if base == Base::Date && moment.time.bytes().any(|it| matches!(it, b'1'..=b'9')) => {
            "its time of day"
        }
        _ if !matches!(base, Base::TimeTz | Base::TimestampTz) && !moment.zones().all(is_utc) => {
            "its time zone"
        }
        Limit::Places(places) if is_finer(moment.time, '.', places) => "digits",
        _ => return Ok(()),
    }))
}

impl Type {
    /// Whether [`Self::check`] could fail. That spares most texts their decoding.
    pub(super) fn has_limits(&self) -> bool {
        let Self { base, limit, .. } = self.element();
        *limit != Limit::None || matches!(base, Base::Real | Base::Double | Base::Date)
    }

    pub(super) fn check(&self, text: &str, scratch: &mut String) -> Result<(), Fault> {
        let fits = match (self.base, self.limit) {
            // A literal. Its bounds, its nulls and the pieces of a quoted element may seem vague.
            (Base::Array, _) => {
                let pieces = text.split(['{', '}', ',', '"']);
                let element = self.element();
                let mut faults = pieces.filter_map(|it| match element.check(it, scratch) {
                    Err(Fault::Vague) if !is_one_of(it.trim(), RELATIVE) => None,
                    Ok(()) => element
                        .with_interval_unit(it)
                        .map(|_| Fault::Loses("its unit")),
                    Err(fault) => Some(fault),
                });
                return faults.next().map_or(Ok(()), Err);
            }
            (Base::Real, _) => is_float::<f32>(text, 6, scratch),
            (Base::Double, _) => is_float::<f64>(text, 15, scratch),
            (Base::Numeric, Limit::Places(places)) => {
                Decimal::parse(text).is_none_or(|it| it.places <= places.into())
            }
            (Base::Money, Limit::Places(places)) if self.node.is_regional => {
                !is_finer(text, ',', places)
            }
            (Base::Money, Limit::Places(places)) => !is_finer(text, '.', places),
            (Base::Interval, _) => is_exact_interval(text),
            (Base::Date, _) | (_, Limit::Places(_)) => {
                return check_moment(text, self.base, self.limit);
            }
            // PostgreSQL rejects anything but blanks beyond the end.
            (_, Limit::Characters(max)) => {
                let end = text.trim_end_matches(' ');
                end.len() == text.len() || text.chars().count() <= max || end.chars().count() > max
            }
            // `"char"` writes a byte above 127 as a backslash and three digits.
            (_, Limit::Bytes(max)) => {
                text.len() <= max || (text.len() == 4 && text.starts_with('\\'))
            }
            (_, Limit::Unsigned) if text.trim().starts_with('-') => {
                return Err(Fault::Loses("its sign"));
            }
            (_, Limit::None | Limit::Unsigned) => true,
        };
        let lost = if self.base == Base::Text {
            "characters"
        } else {
            "digits"
        };
        fits.then_some(()).ok_or(Fault::Loses(lost))
    }

    /// Whether two texts spell the same key. Where that is not evident, they do not.
    pub(in crate::apply) fn is_same(&self, left: &str, right: &str) -> bool {
        let letters = |text| str::bytes(text).filter(u8::is_ascii_alphanumeric);
        left == right
            || match self.base {
                Base::Integer | Base::Numeric | Base::Real | Base::Double => {
                    Decimal::parse(left).is_some_and(|it| Some(it) == Decimal::parse(right))
                }
                Base::Time | Base::TimeTz | Base::Timestamp | Base::TimestampTz => {
                    let [left, right] = [left, right].map(Moment::parse);
                    (left.before, left.clock(), left.after)
                        == (right.before, right.clock(), right.after)
                }
                Base::Uuid => {
                    let [left, right] = [left, right].map(letters);
                    (left.map(|it| it | 0x20)).eq(right.map(|it| it | 0x20))
                }
                _ => match &*self.node.input {
                    "bpcharin" => left.trim_end_matches(' ') == right.trim_end_matches(' '),
                    "citextin" => left.eq_ignore_ascii_case(right),
                    _ => false,
                },
            }
    }
}
