//! Formats human-readable timestamps, such as those in `assignment.json`.

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// Last millisecond of the year 9999; later instants have no RFC 3339 form.
const MAX_MS: i64 = 253_402_300_799_999;

/// Milliseconds since the Unix epoch as RFC 3339 in UTC, such as `2026-09-21T14:13:20.000Z`.
/// Times outside the years 1970 to 9999 are clamped.
pub fn rfc3339(ms: i64) -> String {
    // `jiff::Timestamp` ends about a day before `MAX_MS`; `DateTime` covers the whole range.
    let time = EPOCH.saturating_add(SignedDuration::from_millis(ms.clamp(0, MAX_MS)));
    format!("{time:.3}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_and_clamps_timestamps() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_790_000_000_123, "2026-09-21T14:13:20.123Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (MAX_MS, "9999-12-31T23:59:59.999Z"),
            (i64::MAX, "9999-12-31T23:59:59.999Z"),
            (i64::MIN, "1970-01-01T00:00:00.000Z"),
            (-5, "1970-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(ms), text);
        }
    }
}
