//! Validates fault injection rules and decides when they fire. The decision uses only the seed and
//! the match count, so that a test run is reproducible.

use std::time::Duration;

use admin_api::{Fault, FaultError, FaultRule};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use twox_hash::XxHash64;

use super::subject::{COORDINATOR_APIS, RequestAttributes, TXN_APIS};
use crate::protocol::api::api_table;
use crate::protocol::error_name;
use crate::protocol::facts::is_rejectable;

const MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Error(ResponseError),
    Disconnect,
    /// Applies the request, then closes the connection instead of responding.
    LoseResponse,
    Delay(Duration),
    /// Bumps the producer epoch before the request runs.
    Fence,
    /// Aborts the open transaction before the request runs, as its timeout would.
    Timeout,
    /// Returns `NOT_COORDINATOR (16)`, then `COORDINATOR_LOAD_IN_PROGRESS (14)` for this long.
    CoordinatorMove(Duration),
}

impl Effect {
    fn of(rule: &FaultRule) -> Result<Self, FaultError> {
        let time = || {
            let ms = rule.ms.filter(|ms| (1..=MS_MAX).contains(ms));
            ms.map(Duration::from_millis)
                .ok_or(invalid("ms", "must be from 1 to 60000"))
        };
        let effect = match rule.kind.as_str() {
            "error" => {
                Self::Error(rule.code.as_deref().and_then(parse_error).ok_or_else(|| {
                    invalid("code", "must name a Kafka error, such as NOT_COORDINATOR")
                })?)
            }
            "disconnect" => Self::Disconnect,
            "lose-response" => Self::LoseResponse,
            "delay" => Self::Delay(time()?),
            "fence" => Self::Fence,
            "timeout" => Self::Timeout,
            "coordinator-move" => Self::CoordinatorMove(time()?),
            _ => {
                let reason = "must be error, disconnect, lose-response, delay, fence, timeout, \
                           coordinator-move or hold-markers";
                return Err(invalid("kind", reason));
            }
        };
        if rule.code.is_some() && !matches!(effect, Self::Error(_)) {
            return Err(invalid("code", "applies only to the kind error"));
        }
        if rule.ms.is_some() && !matches!(effect, Self::Delay(_) | Self::CoordinatorMove(_)) {
            return Err(invalid("ms", "applies only to delay and coordinator-move"));
        }
        Ok(effect)
    }

    /// Whether it can affect API `key`.
    fn affects(self, key: i16) -> bool {
        let is_in = |apis: &[ApiKey]| apis.iter().any(|api| *api as i16 == key);
        match self {
            Self::Error(_) => is_rejectable(key),
            Self::Fence | Self::Timeout => is_in(TXN_APIS),
            Self::CoordinatorMove(_) => is_in(COORDINATOR_APIS),
            Self::Disconnect | Self::LoseResponse | Self::Delay(_) => {
                !is_in(&[ApiKey::ApiVersions])
            }
        }
    }
}

fn invalid(field: &'static str, reason: &str) -> FaultError {
    FaultError::Invalid(field, reason.to_owned())
}

/// Parses a Kafka error from its number or name.
fn parse_error(name: &str) -> Option<ResponseError> {
    let named = || (-1..1000).find(|code| error_name::name(*code).eq_ignore_ascii_case(name));
    let error = ResponseError::try_from_code(name.parse().ok().or_else(named)?);
    error.filter(|error| !matches!(error, ResponseError::Unknown(_)))
}

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) fault: Fault,
    pub(super) effect: Effect,
    pub(super) match_count: u64,
    /// The keys of the APIs that match.
    keys: Vec<i16>,
}

impl Rule {
    pub(super) fn new(fault: Fault) -> Result<Self, FaultError> {
        let rule = &fault.rule;
        let effect = Effect::of(rule)?;
        for (field, count) in [
            ("nth", rule.nth),
            ("times", rule.times),
            ("every", rule.every),
        ] {
            if count == Some(0) {
                return Err(invalid(field, "must be at least 1"));
            }
        }
        if rule.probability.is_some_and(|p| !(0.0..=1.0).contains(&p)) {
            return Err(invalid("probability", "must be from 0 to 1"));
        }
        let mut apis = api_table();
        apis.retain(|api| effect.affects(api.key));
        let is_named = |name: &str| {
            rule.api
                .as_ref()
                .is_none_or(|it| it.eq_ignore_ascii_case(name))
        };
        let named = apis.iter().filter(|api| is_named(api.name));
        let keys: Vec<i16> = named.map(|api| api.key).collect();
        if keys.is_empty() {
            let names: Vec<&str> = apis.iter().map(|api| api.name).collect();
            return Err(invalid(
                "api",
                &format!("must be one of {}", names.join(", ")),
            ));
        }
        Ok(Self {
            fault,
            effect,
            match_count: 0,
            keys,
        })
    }

    pub(super) fn matches(&self, subject: &RequestAttributes<'_>) -> bool {
        let rule = &self.fault.rule;
        let accepts =
            |wanted: &Option<String>, found| wanted.is_none() || wanted.as_deref() == found;
        self.keys.contains(&subject.key)
            && accepts(&rule.client_id, subject.client_id)
            && (rule.except_client_id.is_none()
                || !accepts(&rule.except_client_id, subject.client_id))
            && accepts(&rule.transactional_id, subject.transactional_id)
            && accepts(&rule.group, subject.group)
            && rule
                .topic
                .as_ref()
                .is_none_or(|topic| subject.names_topic(topic))
    }

    /// Counts a matching request, and returns whether the fault fires for it. It fires from the
    /// `nth` match on, at intervals of `every`, with `probability`, and at most `times` in total.
    pub(super) fn count_match(&mut self) -> bool {
        self.match_count += 1;
        let rule = &self.fault.rule;
        let once = rule.nth.is_some() && rule.every.is_none() && rule.probability.is_none();
        let times = rule.times.unwrap_or(if once { 1 } else { u64::MAX });
        let every = rule.every.unwrap_or(1);
        let since_first = self.match_count.checked_sub(rule.nth.unwrap_or(every));
        let hash = XxHash64::oneshot(rule.seed.unwrap_or(0), &self.match_count.to_be_bytes());
        let draw = f64::from((hash >> 32) as u32) / (f64::from(u32::MAX) + 1.0);
        let fires = self.fault.fired < times
            && since_first.is_some_and(|count| count.is_multiple_of(every))
            && rule
                .probability
                .is_none_or(|probability| draw < probability);
        self.fault.fired += u64::from(fires);
        fires
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rule(fields: Value) -> Result<Rule, FaultError> {
        Rule::new(Fault::new(1, serde_json::from_value(fields).unwrap(), 0))
    }

    fn firings(mut trigger: Value, matches: u64) -> Vec<u64> {
        trigger["kind"] = json!("disconnect");
        let mut rule = rule(trigger).unwrap();
        (1..=matches).filter(|_| rule.count_match()).collect()
    }

    #[test]
    fn nth_every_and_times_select_the_matches_that_fire() {
        assert_eq!(firings(json!({}), 3), [1, 2, 3]);
        assert_eq!(firings(json!({"nth": 2}), 9), [2]);
        assert_eq!(firings(json!({"times": 2}), 9), [1, 2]);
        assert_eq!(firings(json!({"nth": 3, "times": 2}), 9), [3, 4]);
        assert_eq!(firings(json!({"every": 3}), 9), [3, 6, 9]);
        assert_eq!(
            firings(json!({"nth": 2, "every": 3, "times": 2}), 9),
            [2, 5]
        );
    }

    #[test]
    fn same_seed_fires_on_the_same_matches() {
        let seeded = |seed| firings(json!({"probability": 0.25, "seed": seed}), 4_000);
        assert_eq!(seeded(1), seeded(1));
        assert_ne!(seeded(1), seeded(2));
        assert!((900..1_100).contains(&seeded(1).len()));
        assert_eq!(firings(json!({"probability": 0.0}), 99).len(), 0);
        assert_eq!(firings(json!({"probability": 1.0}), 99).len(), 99);
    }

    #[test]
    fn invalid_rule_is_rejected_with_the_field_name() {
        for (fields, field) in [
            (json!({"kind": "boom"}), "kind"),
            (json!({"kind": "error"}), "code"),
            (json!({"kind": "error", "code": "UNKNOWN"}), "code"),
            (json!({"kind": "error", "code": "0"}), "code"),
            (json!({"kind": "fence", "code": "16"}), "code"),
            (
                json!({"kind": "error", "code": "16", "api": "Metadata"}),
                "api",
            ),
            (json!({"kind": "fence", "api": "Fetch"}), "api"),
            (json!({"kind": "delay", "ms": 60_001}), "ms"),
            (json!({"kind": "timeout", "ms": 5}), "ms"),
            (json!({"kind": "disconnect", "every": 0}), "every"),
            (
                json!({"kind": "disconnect", "probability": 1.5}),
                "probability",
            ),
        ] {
            let error = rule(fields).unwrap_err();
            assert!(
                matches!(error, FaultError::Invalid(it, _) if it == field),
                "{error}"
            );
        }
    }
}
