//! What became of a transaction whose records have no marker.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::checks::{Check, FORCE, Verdict};
use crate::problem::Problem;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TxnResult {
    Committed,
    Aborted,
    #[serde(other)]
    Unknown,
}

impl TxnResult {
    pub(crate) fn of(is_commit: bool) -> Self {
        if is_commit {
            Self::Committed
        } else {
            Self::Aborted
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        }
    }
}

/// The outcome of a transaction that lacks its marker on a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "JSON fields")]
pub struct TxnOutcome {
    /// `committed` or `aborted` if that is proven for every open batch, and otherwise `unknown`.
    #[schema(value_type = String)]
    pub(crate) result: TxnResult,
    /// The evidence, in sentences.
    pub(crate) evidence: Vec<String>,
    /// False if evidence could not be read.
    pub(crate) complete: bool,
    /// If it is not complete, whether a retry may read the rest. False for a denied request.
    #[serde(default = "always")]
    pub(crate) retriable: bool,
    /// True if there is no proof, but the evidence that could be read points to a commit.
    #[serde(default)]
    pub(crate) suggests_commit: bool,
    /// True if the producer still has the epoch of the open batches, so it could add to them.
    pub(crate) needs_fencing: bool,
}

/// Older brokers call only such outcomes incomplete.
fn always() -> bool {
    true
}

impl From<&Problem> for TxnOutcome {
    fn from(problem: &Problem) -> Self {
        Self {
            // A retry does not help with 501, Not Implemented.
            retriable: matches!(problem.status(), 500 | 502..),
            ..Self::unread(problem.detail())
        }
    }
}

impl TxnOutcome {
    /// All evidence was read, and proves nothing.
    pub(crate) fn doubt(reason: String) -> Self {
        Self {
            result: TxnResult::Unknown,
            evidence: vec![reason],
            complete: true,
            retriable: false,
            suggests_commit: false,
            needs_fencing: false,
        }
    }

    pub(crate) fn suspected(reason: String) -> Self {
        Self {
            suggests_commit: true,
            ..Self::doubt(reason)
        }
    }

    pub(crate) fn unread(reason: &str) -> Self {
        Self {
            complete: false,
            retriable: true,
            ..Self::doubt(format!("Failed to read the evidence: {reason}."))
        }
    }

    pub(crate) fn is_committed(&self) -> bool {
        self.result == TxnResult::Committed
    }

    /// Whether evidence is missing, which a retry may read.
    pub fn is_unreachable(&self) -> bool {
        !self.complete && self.retriable
    }

    /// Whether evidence is missing, which this source does not give.
    pub fn is_withheld(&self) -> bool {
        !self.complete && !self.retriable
    }

    /// Orders outcomes by how much they speak against an abort.
    pub(crate) fn urgency(&self) -> impl Ord + use<> {
        let is_unproven = self.result == TxnResult::Unknown;
        [
            self.is_committed(),
            self.suggests_commit,
            self.is_unreachable(),
            is_unproven,
        ]
    }

    /// The result, and then each sentence of the evidence.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        let evidence = self.evidence.iter().map(String::as_str);
        [self.result.name()].into_iter().chain(evidence)
    }

    fn check(&self, name: &str, result: Verdict, summary: &str) -> Check {
        let evidence = self.evidence.join(" ");
        let detail = format!("{summary}. {}", evidence.trim_end_matches('.'));
        if result == Verdict::Unknown && self.is_unreachable() {
            return Check::unreachable(name, detail);
        }
        Check::new(name, result, detail)
    }

    /// Whether an abort marker would discard no committed record.
    pub(crate) fn abort_check(&self, name: &str) -> Check {
        let (result, summary) = match self.result {
            TxnResult::Committed => (Verdict::Fails, "the transaction committed, so commit it"),
            TxnResult::Aborted => (Verdict::Holds, "the transaction aborted"),
            TxnResult::Unknown if self.suggests_commit => {
                (Verdict::Fails, "the evidence suggests a commit")
            }
            TxnResult::Unknown => (Verdict::Unknown, "the records may be committed"),
        };
        self.check(name, result, summary).overridden_by(FORCE)
    }

    /// The checks for writing the abort marker of a hanging transaction.
    pub fn abort_checks(&self) -> Vec<Check> {
        vec![self.abort_check("not-committed")]
    }

    /// The checks for writing its commit marker. Only a Fencepost broker can make a marker depend
    /// on the producer's state, which `is_conditional` says.
    pub fn commit_checks(&self, is_conditional: bool) -> Vec<Check> {
        let (result, summary) = match self.result {
            TxnResult::Committed => (Verdict::Holds, "the transaction committed"),
            _ if self.is_unreachable() => (Verdict::Unknown, "the outcome is unknown"),
            _ => (
                Verdict::Fails,
                "the transaction is not proven to have committed",
            ),
        };
        let unfenced = (self.needs_fencing && !is_conditional).then(|| {
            "its producer could still add records; stop it, and fence it with `fencepost txn \
             force-terminate`"
                .to_owned()
        });
        let mut checks = vec![self.check("committed", result, summary)];
        checks.extend(Check::unless(
            "fenced",
            Vec::from_iter(unfenced),
            "the marker cannot end newer records of its producer",
        ));
        checks
    }
}
