//! The rule for every irreversible action, shared by the commands, the API and the console. Pure
//! functions turn the evidence into [`Check`]s, and a [`Policy`] decides whether those stop the
//! action. **Internal.**

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The flag or query parameter that overrides the checks of an abort.
pub const FORCE: &str = "force";
/// Checks of one name that are listed. Further ones are only counted.
const LISTED_MAX: usize = 20;

/// What the evidence shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The action is safe in this respect.
    Holds,
    /// The evidence is against the action.
    Fails,
    /// The evidence is missing.
    Unknown,
}

impl Verdict {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Holds => "holds",
            Self::Fails => "fails",
            Self::Unknown => "unknown",
        }
    }
}

/// A condition for an irreversible action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Check {
    /// Such as `not-committed`.
    pub name: String,
    /// `holds`, `fails` or `unknown`. A check that fails stops the action. An unknown one does so
    /// if it is `unreachable`, or with `strict=true`.
    #[schema(value_type = String)]
    pub result: Verdict,
    /// The reason for the result.
    pub detail: String,
    /// True if the evidence is missing only for now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreachable: bool,
    /// The parameter that lets the action continue nevertheless, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overridden_by: Option<String>,
}

impl Check {
    /// A check that nothing overrides.
    pub fn new(name: &str, result: Verdict, detail: impl Into<String>) -> Self {
        Self {
            name: name.to_owned(),
            result,
            detail: detail.into(),
            unreachable: false,
            overridden_by: None,
        }
    }

    /// A check whose evidence a retry may find.
    pub fn unreachable(name: &str, detail: impl Into<String>) -> Self {
        Self {
            unreachable: true,
            ..Self::new(name, Verdict::Unknown, detail)
        }
    }

    /// A check with this result for each reason.
    pub fn each(name: &str, result: Verdict, mut reasons: Vec<String>) -> Vec<Self> {
        if reasons.len() > LISTED_MAX {
            let rest = reasons.drain(LISTED_MAX..).len();
            reasons.push(format!("{rest} more are not listed"));
        }
        let checks = reasons.into_iter().map(|it| Self::new(name, result, it));
        checks.collect()
    }

    /// A failed check for each reason, or else one that holds.
    pub fn unless(name: &str, reasons: Vec<String>, otherwise: &str) -> Vec<Self> {
        if reasons.is_empty() {
            return vec![Self::new(name, Verdict::Holds, otherwise)];
        }
        Self::each(name, Verdict::Fails, reasons)
    }

    /// Names the flag, without dashes, that overrides it.
    #[must_use]
    pub fn overridden_by(self, flag: &str) -> Self {
        Self {
            overridden_by: Some(flag.to_owned()),
            ..self
        }
    }

    /// Whether it holds.
    pub fn holds(&self) -> bool {
        self.result == Verdict::Holds
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match self.result {
            Verdict::Unknown if self.unreachable => "is unknown for now",
            Verdict::Unknown => "is unknown",
            result => result.name(),
        };
        write!(f, "check {} {result}: {}", self.name, self.detail)
    }
}

/// What the caller of an action has asked for.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    is_strict: bool,
    flags: Vec<&'static str>,
}

impl Policy {
    /// A strict policy also stops at what cannot be known at all.
    pub fn new(is_strict: bool) -> Self {
        Self {
            is_strict,
            flags: Vec::new(),
        }
    }

    /// Overrides the checks that name `flag`, if it is given.
    #[must_use]
    pub fn with(mut self, flag: &'static str, is_given: bool) -> Self {
        self.flags.extend(is_given.then_some(flag));
        self
    }

    /// Whether the flag of a check is given.
    pub fn overrides(&self, check: &Check) -> bool {
        let flag = check.overridden_by.as_deref();
        flag.is_some_and(|it| self.flags.contains(&it))
    }

    /// Whether a check stops the action.
    pub fn stops(&self, check: &Check) -> bool {
        let is_obstacle = match check.result {
            Verdict::Holds => false,
            Verdict::Fails => true,
            Verdict::Unknown => check.unreachable || self.is_strict,
        };
        is_obstacle && !self.overrides(check)
    }
}

/// The check of an offset reset against a transaction that has staged offsets for the group.
pub fn no_staged_offsets(group: &str, is_staged: bool) -> Vec<Check> {
    let reason = is_staged.then(|| {
        format!("a transaction has staged offsets for group {group}; wait for it, or abort it")
    });
    let otherwise = "no transaction has staged offsets for the group";
    Check::unless("offsets-stable", Vec::from_iter(reason), otherwise)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_flag_overrides_a_check() {
        let of = |result| Check::new("a", result, "");
        // Whether it stops by default, and with a strict policy.
        for (check, stops) in [
            (of(Verdict::Holds), [false, false]),
            (of(Verdict::Fails), [true, true]),
            (of(Verdict::Unknown), [false, true]),
            (Check::unreachable("a", ""), [true, true]),
        ] {
            let check = check.overridden_by(FORCE);
            let with =
                |flag| [false, true].map(|it| Policy::new(it).with(flag, true).stops(&check));
            assert_eq!(with("other"), stops, "{check}");
            assert_eq!(with(FORCE), [false, false], "{check}");
        }
    }

    #[test]
    fn many_reasons_are_counted() {
        let checks = Check::unless("a", vec![String::new(); 25], "");
        assert_eq!(
            checks[20].to_string(),
            "check a fails: 5 more are not listed"
        );
    }
}
