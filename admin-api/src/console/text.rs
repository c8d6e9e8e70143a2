//! Human-readable formatting of numbers, durations and text.

use std::fmt::Display;

/// An integer with thousands separators.
pub(super) fn number(value: impl Display) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        let is_boundary = (digits.len() - index).is_multiple_of(3);
        if is_boundary && text.ends_with(|c: char| c.is_ascii_digit()) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number, or a dash where there is none.
pub(super) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "–".to_owned(), number)
}

/// A count and a noun, which takes an "s" in the plural.
pub(super) fn pluralize(count: impl Display, noun: &str) -> String {
    let count = number(count);
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// A duration in at most two units.
pub(super) fn duration(ms: i64) -> String {
    let seconds = ms / 1000;
    let ((large, unit), (small, smaller)) = match seconds {
        ..=0 => return format!("{} ms", ms.max(0)),
        1..10 => return format!("{seconds}.{} s", ms % 1000 / 100),
        10..60 => return format!("{seconds} s"),
        60..3_600 => ((seconds / 60, "min"), (seconds % 60, "s")),
        3_600..86_400 => ((seconds / 3_600, "h"), (seconds / 60 % 60, "min")),
        _ => ((seconds / 86_400, "d"), (seconds / 3_600 % 24, "h")),
    };
    match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {smaller}"),
    }
}

/// A size in its largest binary unit.
pub(super) fn size(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).min(4);
    let tenths = (u128::from(bytes) * 10) >> (10 * power);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB"][power as usize];
    match tenths % 10 {
        0 => format!("{} {unit}", tenths / 10),
        tenth => format!("{}.{tenth} {unit}", tenths / 10),
    }
}

/// Truncates `text` to `max` characters and an ellipsis.
pub(super) fn truncate(text: &str, max: usize) -> String {
    match text.char_indices().nth(max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Capitalizes an error message. A leading name such as `page_size:` keeps its case.
pub(super) fn capitalize(text: &str) -> String {
    let mut text = text.to_owned();
    let is_word = (text.split(' ').next()).is_some_and(|it| it.chars().all(char::is_alphabetic));
    if let Some(first) = text.get_mut(..1).filter(|_| is_word) {
        first.make_ascii_uppercase();
    }
    text
}

/// Numbers in ascending order, with runs shortened: `0–3, 7`.
pub(super) fn ranges<T: Copy + Into<i64>>(numbers: &[T]) -> String {
    let runs = numbers.chunk_by(|a, b| (*a).into() + 1 == (*b).into());
    let runs = runs.map(|run| match run {
        [first, _, .., last] => format!("{}–{}", (*first).into(), (*last).into()),
        _ => run
            .iter()
            .map(|it| (*it).into().to_string())
            .collect::<Vec<_>>()
            .join(", "),
    });
    runs.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_durations_are_readable() {
        assert_eq!(
            [0, -123, 1_234, -123_456].map(number),
            ["0", "-123", "1,234", "-123,456"]
        );
        assert_eq!(
            [-5, 999, 1_250, 60_000, 61_000, 90_000_000].map(duration),
            ["0 ms", "999 ms", "1.2 s", "1 min", "1 min 1 s", "1 d 1 h"]
        );
        assert_eq!(ranges(&[0, 1, 2, 3, 7, 9, 10]), "0–3, 7, 9, 10");
    }
}
