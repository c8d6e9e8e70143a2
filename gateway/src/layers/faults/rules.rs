//! The active faults of a broker or a proxy, and which of them a request triggers.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::{Fault, FaultError, FaultRule};
use coordinator::machine::txn::TxnState;
use kafka_protocol::error::ResponseError;
use parking_lot::Mutex;

use super::rule::{Effect, Rule};
use super::subject::{CoordinatorKey, RequestAttributes};
use crate::protocol::api::api_name;

const RULES_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Rules {
    rules: Mutex<Vec<Rule>>,
    /// When each simulated coordinator move ends, on the monotonic clock.
    move_deadlines: Mutex<BTreeMap<CoordinatorKey, Duration>>,
}

impl Rules {
    pub(crate) fn add(
        &self,
        rule: FaultRule,
        now_ms: i64,
        next_id: impl FnOnce() -> u64,
    ) -> Result<Fault, FaultError> {
        let mut rule = Rule::new(Fault::new(0, rule, now_ms))?;
        let mut rules = self.rules.lock();
        if rules.len() >= RULES_MAX {
            return Err(FaultError::TooMany);
        }
        rule.fault.id = next_id();
        Ok(rules.push_mut(rule).fault.clone())
    }

    pub(crate) fn remove(&self, id: u64) -> bool {
        let mut rules = self.rules.lock();
        rules.extract_if(.., |rule| rule.fault.id == id).count() > 0
    }

    pub(crate) fn list(&self) -> Vec<Fault> {
        let rules = self.rules.lock();
        rules.iter().map(|rule| rule.fault.clone()).collect()
    }

    /// The effect of the oldest rule that fires. Later rules do not see the request.
    /// `txn` is the state of its transactional ID, if the caller can fence that ID.
    pub(crate) fn fire(
        &self,
        subject: &RequestAttributes<'_>,
        txn: Option<TxnState>,
        now: Duration,
    ) -> Option<Effect> {
        let mut move_deadlines = self.move_deadlines.lock();
        move_deadlines.retain(|_, end| *end > now);
        let coordinator_key = subject.coordinator_key();
        if coordinator_key
            .as_ref()
            .is_some_and(|key| move_deadlines.contains_key(key))
        {
            return Some(Effect::Error(ResponseError::CoordinatorLoadInProgress));
        }

        let applies = |effect| match effect {
            Effect::Fence => txn.is_some(),
            Effect::Timeout => txn == Some(TxnState::Ongoing),
            Effect::CoordinatorMove(_) => coordinator_key.is_some(),
            _ => true,
        };
        let mut rules = self.rules.lock();
        let mut matching = rules
            .iter_mut()
            .filter(|it| applies(it.effect) && it.matches(subject));
        let rule = matching.find_map(|rule| rule.count_match().then_some(rule))?;
        tracing::warn!(
            fault = rule.fault.id,
            kind = rule.fault.rule.kind,
            api = api_name(subject.key),
            client_id = subject.client_id,
            client_software = subject.software(),
            transactional_id = subject.transactional_id,
            group = subject.group,
            matched = rule.match_count,
            seed = rule.fault.rule.seed,
            "injected fault fired"
        );
        if let (Effect::CoordinatorMove(time), Some(key)) = (rule.effect, coordinator_key) {
            move_deadlines.insert(key, now + time);
        }
        Some(rule.effect)
    }
}
