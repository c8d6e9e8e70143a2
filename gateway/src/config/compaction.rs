//! Compaction: `log.cleanup.policy` and `log.cleaner.*`.

use std::num::NonZeroU64;
use std::time::Duration;

use super::settings::{ConfigError, Settings};
use crate::config::CleanerConfig;
use crate::config::CompactionRules;
use crate::config::topic_config::millionths;

/// The default compaction rules of topics.
///
/// # Errors
/// If a value is invalid, or the minimum compaction lag exceeds the maximum.
pub(super) fn rules(settings: &Settings) -> Result<CompactionRules, ConfigError> {
    let ratio = "log.cleaner.min.cleanable.ratio";
    let min_dirty_ratio = millionths(&settings.get(ratio).value);
    let rules = CompactionRules {
        min_dirty_ratio: min_dirty_ratio
            .ok_or_else(|| settings.invalid_value(ratio, "a number from 0 to 1"))?,
        min_lag_ms: settings.number("log.cleaner.min.compaction.lag.ms")?,
        max_lag_ms: settings.number("log.cleaner.max.compaction.lag.ms")?,
        delete_retention_ms: settings.number("log.cleaner.delete.retention.ms")?,
    };
    if rules.min_lag_ms > rules.max_lag_ms {
        let allowed = "at least log.cleaner.min.compaction.lag.ms";
        return Err(settings.invalid_value("log.cleaner.max.compaction.lag.ms", allowed));
    }
    Ok(rules)
}

/// Whether `log.cleanup.policy` contains `policy`.
pub(super) fn has_policy(settings: &Settings, policy: &str) -> bool {
    let policies = settings.get("log.cleanup.policy").value;
    policies.split(',').any(|one| one.trim() == policy)
}

/// The settings of the log cleaner.
///
/// # Errors
/// If a value is invalid.
pub(super) fn cleaner(settings: &Settings) -> Result<CleanerConfig, ConfigError> {
    let name = "log.cleaner.io.max.bytes.per.second";
    let rate = settings.get(name).value.parse::<f64>();
    let rate = rate.map_err(|_| settings.invalid_value(name, "a number"))?;
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "it saturates"
    )]
    let rate = rate as u64;
    Ok(CleanerConfig {
        enable: settings.is_true("log.cleaner.enable"),
        backoff: Duration::from_millis(settings.number("log.cleaner.backoff.ms")?),
        dedupe_bytes: settings.number("log.cleaner.dedupe.buffer.size")?,
        // Kafka's default, the largest double, saturates to `u64::MAX` and means no limit.
        bytes_per_second: NonZeroU64::new(rate).filter(|_| rate < u64::MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Origin;

    fn settings_with(given: &[(&str, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (name, value) in given {
            settings.set(name, value, Origin::Library);
        }
        settings
    }

    #[test]
    fn the_defaults_are_kafkas() {
        assert_eq!(rules(&settings_with(&[])), Ok(CompactionRules::default()));
        let cleaner = cleaner(&settings_with(&[])).unwrap();
        assert!(cleaner.enable);
        assert_eq!(cleaner.backoff, Duration::from_secs(15));
        assert_eq!(cleaner.dedupe_bytes, 128 << 20);
        assert_eq!(cleaner.bytes_per_second, None);
    }

    #[test]
    fn every_key_sets_its_rule() {
        let rules = rules(&settings_with(&[
            ("log.cleaner.min.cleanable.ratio", "0.25"),
            ("log.cleaner.min.compaction.lag.ms", "1"),
            ("log.cleaner.max.compaction.lag.ms", "2"),
            ("log.cleaner.delete.retention.ms", "3"),
        ]));
        let expected = CompactionRules {
            min_dirty_ratio: 250_000,
            min_lag_ms: 1,
            max_lag_ms: 2,
            delete_retention_ms: 3,
        };
        assert_eq!(rules, Ok(expected));
        let cleaner = cleaner(&settings_with(&[
            ("log.cleaner.enable", "false"),
            ("log.cleaner.backoff.ms", "5"),
            ("log.cleaner.dedupe.buffer.size", "2097152"),
            ("log.cleaner.io.max.bytes.per.second", "1.5E6"),
        ]));
        let cleaner = cleaner.unwrap();
        assert!(!cleaner.enable);
        assert_eq!(cleaner.backoff, Duration::from_millis(5));
        assert_eq!(cleaner.dedupe_bytes, 2 << 20);
        assert_eq!(cleaner.bytes_per_second, NonZeroU64::new(1_500_000));
        for (given, compact, delete) in [
            ("delete", false, true),
            ("compact", true, false),
            ("compact,delete", true, true),
            ("", false, false),
        ] {
            let settings = settings_with(&[("log.cleanup.policy", given)]);
            assert_eq!(settings.check(), Ok(()), "{given}");
            assert_eq!(has_policy(&settings, "compact"), compact, "{given}");
            assert_eq!(has_policy(&settings, "delete"), delete, "{given}");
        }
    }

    #[test]
    fn values_that_kafka_rejects_are_rejected() {
        for (name, value) in [
            ("log.cleaner.min.cleanable.ratio", "1.1"),
            ("log.cleaner.min.cleanable.ratio", "NaN"),
            ("log.cleaner.min.compaction.lag.ms", "-1"),
            ("log.cleaner.max.compaction.lag.ms", "0"),
            ("log.cleaner.delete.retention.ms", "-1"),
            ("log.cleaner.io.max.bytes.per.second", "0"),
            ("log.cleaner.io.max.bytes.per.second", "NaN"),
            ("log.cleanup.policy", "sweep"),
        ] {
            assert!(
                settings_with(&[(name, value)]).check().is_err(),
                "{name}={value}"
            );
        }
        let crossed = [
            ("log.cleaner.min.compaction.lag.ms", "3"),
            ("log.cleaner.max.compaction.lag.ms", "2"),
        ];
        assert!(rules(&settings_with(&crossed)).is_err());
    }
}
