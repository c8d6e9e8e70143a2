//! Expresses tasks as *claims*, each of which one member holds at a time, as with partitions.
//!
//! An active task needs the claim to run it, of which the group has one. A task with state also
//! needs the claim on that state in the member's process, because threads share a state directory.
//! A standby is the second claim alone. So a promotion adds a claim, a demotion revokes one, and
//! the member keeps its state through both.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::Topology;
use crate::machine::group::consumer::{Member, Partition};

/// A partition number within a subtopology, which is given by its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Task {
    pub(super) subtopology: usize,
    pub(super) partition: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) task: Task,
    /// The process whose state is claimed, or 0 for the claim to run the task.
    process: u64,
}

impl Claim {
    pub(super) fn run(task: Task) -> Self {
        Self { task, process: 0 }
    }

    pub(super) fn state(task: Task, process: u64) -> Self {
        Self { task, process }
    }

    pub(super) fn is_run(self) -> bool {
        self.process == 0
    }

    /// The claims of an active task.
    pub(super) fn active(task: Task, process: u64, topology: &Topology) -> Vec<Partition> {
        let mut claims = vec![Self::run(task).into()];
        let state = Self::state(task, process);
        claims.extend(
            topology
                .has_state(task.subtopology)
                .then(|| Partition::from(state)),
        );
        claims
    }
}

impl From<Claim> for Partition {
    fn from(Claim { task, process }: Claim) -> Self {
        let id = Uuid::from_u64_pair(process, task.subtopology as u64);
        (id, task.partition)
    }
}

impl From<Partition> for Claim {
    fn from((id, partition): Partition) -> Self {
        let (process, index) = id.as_u64_pair();
        let task = Task {
            subtopology: usize::try_from(index).unwrap_or(usize::MAX),
            partition,
        };
        Self { task, process }
    }
}

/// For each task that the claims cover, whether it is active rather than a standby.
pub(super) fn roles(claims: impl Iterator<Item = Partition>) -> BTreeMap<Task, bool> {
    let mut roles = BTreeMap::new();
    for claim in claims.map(Claim::from) {
        *roles.entry(claim.task).or_default() |= claim.is_run();
    }
    roles
}

impl Member {
    /// The claim in its target that it may receive only together with this one.
    pub(in crate::machine::group::consumer) fn partner_of(
        &self,
        claim: Partition,
    ) -> Option<Partition> {
        let process = self.instance.as_ref()?.process;
        let partner = match Claim::from(claim) {
            claim if claim.is_run() => Claim::state(claim.task, process),
            claim => Claim::run(claim.task),
        };
        Some(partner.into()).filter(|it| self.target.contains(it))
    }
}
