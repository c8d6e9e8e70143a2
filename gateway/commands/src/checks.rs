//! Shows the checks of an irreversible action, and stops the command if its policy says so.

use std::collections::BTreeSet;

pub use admin_api::checks::{Check, FORCE, Policy, Verdict};

use crate::output::{Failure, MESSAGE_SEPARATOR, joined, print_diagnostic};

/// Prints every check. `consequence` is the message if one stops the action.
pub fn enforce(checks: &[Check], policy: &Policy, consequence: &str) -> Result<(), Failure> {
    let lines = checks.iter().map(|it| match &it.overridden_by {
        _ if it.holds() || policy.stops(it) => it.to_string(),
        Some(flag) if policy.overrides(it) => format!("warning: {it} (overridden by --{flag})"),
        _ => format!("warning: {it}"),
    });
    let lines = joined(lines, MESSAGE_SEPARATOR);
    let obstacles: Vec<_> = checks.iter().filter(|it| policy.stops(it)).collect();
    if obstacles.is_empty() {
        if !lines.is_empty() {
            print_diagnostic(&lines);
        }
        return Ok(());
    }
    let remedies: BTreeSet<_> = obstacles.into_iter().filter_map(remedy).collect();
    let summary = joined([consequence.to_owned()].into_iter().chain(remedies), "; ");
    Err(Failure::Rejected(format!(
        "{lines}{MESSAGE_SEPARATOR}{summary}"
    )))
}

/// Like [`enforce`], for commands that print nothing if every check holds.
pub fn require(checks: &[Check], policy: &Policy, consequence: &str) -> Result<(), Failure> {
    if checks.iter().all(Check::holds) {
        return Ok(());
    }
    enforce(checks, policy, consequence)
}

fn remedy(check: &Check) -> Option<String> {
    let name = &check.name;
    match &check.overridden_by {
        _ if check.result == Verdict::Unknown && !check.unreachable => {
            Some("without --strict, an unknown check gives only a warning".to_owned())
        }
        Some(flag) if check.unreachable => Some(format!("retry, or pass --{flag} to skip {name}")),
        Some(flag) => Some(format!("--{flag} overrides {name}")),
        None => None,
    }
}
