//! Failure detection and controller election. A broker's heartbeat is a change to its registration
//! file. A broker becomes the controller by claiming the next number, which only one can win.
//!
//! This module uses no I/O and no clock: the caller passes in the files read and the time elapsed.

use std::collections::BTreeMap;
use std::time::Duration;

use store_adapter::ids::BrokerId;
use store_adapter::volume::owned::CurrentOwner;

use super::membership::Member;
use crate::volume::format::{Health, Registration};

/// Another broker's latest readable registration.
#[derive(Debug, Clone)]
pub(super) struct WatchedBroker {
    pub(super) registration: Registration,
    /// How long the broker has been watched without a heartbeat.
    pub(super) silent_for: Duration,
    /// Whether this process has observed the broker running.
    pub(super) seen_running: bool,
}

impl WatchedBroker {
    pub(super) fn running(registration: Registration) -> Self {
        Self {
            registration,
            silent_for: Duration::ZERO,
            seen_running: true,
        }
    }

    /// `None` until the broker is seen running or times out. Uses the watched broker's own session
    /// timeout, so brokers may have different timeouts.
    pub(super) fn health(&self, default_timeout: Duration) -> Option<Health> {
        let member = self.registration.member();
        let own_timeout = member.as_ref().map(|m| Duration::from_millis(m.session_ms));
        if self.registration.stopped || self.silent_for >= own_timeout.unwrap_or(default_timeout) {
            return Some(Health::Dead);
        }
        let is_draining = member.is_some_and(|member| member.draining);
        let health = if is_draining {
            Health::Draining
        } else {
            Health::Alive
        };
        self.seen_running.then_some(health)
    }
}

/// The other brokers.
pub(super) type OtherBrokers = BTreeMap<BrokerId, WatchedBroker>;

/// Records one read of a registration; `None` if it was missing or unreadable.
pub(super) fn observe(
    others: &mut OtherBrokers,
    id: BrokerId,
    registration: Option<Registration>,
    elapsed: Duration,
) {
    match (others.get_mut(&id), registration) {
        (Some(known), Some(registration)) if known.registration == registration => {
            known.silent_for = known.silent_for.saturating_add(elapsed);
        }
        (_, Some(registration)) => drop(others.insert(id, WatchedBroker::running(registration))),
        (Some(known), None) => known.silent_for = known.silent_for.saturating_add(elapsed),
        (None, None) => {}
    }
}

/// Whether a broker has missed a heartbeat, and is not yet known to be dead.
pub(super) fn is_any_overdue(
    others: &OtherBrokers,
    (heartbeat, timeout): (Duration, Duration),
) -> bool {
    let mut overdue = others
        .values()
        .filter(|other| other.silent_for >= heartbeat);
    overdue.any(|other| other.health(timeout) != Some(Health::Dead))
}

/// How long to ignore missed heartbeats after a `gap` between two of this broker's own. After an
/// outage of a database, brokers reconnect at different times: TCP's backoff, or a timeout that has
/// just begun, can delay one for as long again.
pub(super) fn reconnect_grace(gap: Duration, heartbeat: Duration) -> Duration {
    const GRACE_MAX: Duration = Duration::from_secs(20);
    gap.saturating_sub(2 * heartbeat).min(GRACE_MAX)
}

/// The state of the controller role: its current holder and the highest claim number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ControllerRole {
    pub(super) holder: Option<CurrentOwner>,
    pub(super) highest_claim: u64,
}

impl ControllerRole {
    /// The member that holds the controller role, unless its process is known to be gone.
    pub(super) fn holding_member<'a>(&self, members: &'a [Member]) -> Option<&'a Member> {
        let holder = self.holder?;
        // A higher instance number means that the broker has restarted since it took the role.
        members.iter().find(|member| {
            member.id == holder.broker
                && member.instance <= holder.instance
                && member.health != Some(Health::Dead)
        })
    }
}

/// A follower's part in the election.
///
/// When controller n is gone, the first candidate claims exactly n + 1, and each later one waits
/// one more heartbeat. A loser never tries a higher number, which would depose the winner, until
/// the winner has left its claim unfinished for the session timeout.
#[derive(Debug, Default)]
pub(super) struct Election {
    role: ControllerRole,
    vacant_for: Duration,
    /// The last claim number that this broker tried. A stale listing may omit it.
    last_claim: u64,
}

impl Election {
    /// Returns the claim number to attempt now, if any.
    pub(super) fn step(
        &mut self,
        own_id: BrokerId,
        role: ControllerRole,
        members: &[Member],
        elapsed: Duration,
        (heartbeat, timeout): (Duration, Duration),
    ) -> Option<u64> {
        let is_same = std::mem::replace(&mut self.role, role) == role;
        // This broker is a follower, so the role is vacant if it is the recorded holder.
        if role
            .holding_member(members)
            .is_some_and(|one| one.id != own_id)
        {
            self.vacant_for = Duration::ZERO;
            return None;
        }
        self.vacant_for = if is_same {
            self.vacant_for + elapsed
        } else {
            Duration::ZERO
        };
        // A controller's owner epoch stores its claim number in `instance`.
        let holder_claim = role.holder.map_or(0, |holder| holder.epoch.instance);
        let highest = holder_claim.max(role.highest_claim).max(self.last_claim);
        let candidates = members
            .iter()
            .filter(|m| m.is_live() && m.incompatibility.is_none());
        // Lowest ID first, but brokers that are shutting down come last.
        let mut order: Vec<_> = candidates
            .map(|member| (member.health == Some(Health::Draining), member.id))
            .collect();
        order.sort_unstable();
        let rank = order.iter().position(|(_, id)| *id == own_id)?;
        let mut wait = heartbeat * u32::try_from(rank).ok()?;
        if highest > holder_claim {
            // A candidate has claimed a higher number, and may still finish its takeover.
            wait += timeout;
        } else if self.last_claim == holder_claim && holder_claim > 0 {
            // This broker won the election and then failed to load the controller's files.
            wait += heartbeat;
        }
        if self.vacant_for < wait {
            return None;
        }
        (self.vacant_for, self.last_claim) = (Duration::ZERO, highest + 1);
        Some(self.last_claim)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use store_adapter::ids::OwnerEpoch;

    use super::*;

    pub(in crate::service::cluster) fn member(id: i32, health: Option<Health>) -> Member {
        Member {
            id: BrokerId(id),
            instance: 1,
            health,
            listeners: Vec::new(),
            peer: None,
            version: String::new(),
            archive: None,
            lacks_tls: false,
            store: crate::volume::format::StoreReport::default(),
            rack: crate::volume::format::RackSettings::default(),
            peer_version: 1,
            shards: 2,
            incompatibility: None,
        }
    }

    /// A broker's first two claims within ten seconds, as (time in ms, claim number).
    fn claims(own_id: i32, highest_claim: u64, health: [Option<Health>; 3]) -> Vec<(u64, u64)> {
        let holder = CurrentOwner {
            epoch: OwnerEpoch::single(7),
            broker: BrokerId(0),
            instance: 1,
        };
        let role = ControllerRole {
            holder: Some(holder),
            highest_claim,
        };
        let members: Vec<_> = (0..).zip(health).map(|(id, h)| member(id, h)).collect();
        let ms = Duration::from_millis;
        let mut election = Election::default();
        let mut step = || {
            election.step(
                BrokerId(own_id),
                role,
                &members,
                ms(250),
                (ms(1000), ms(3500)),
            )
        };
        let claims = (0..40).filter_map(|tick| Some((tick * 250, step()?)));
        claims.take(2).collect()
    }

    #[test]
    fn candidates_claim_the_next_number_in_the_order_of_their_ids() {
        use Health::{Alive, Dead, Draining};
        let dead = [Dead, Alive, Alive].map(Some);
        assert_eq!(claims(1, 7, dead), [(0, 8), (3500, 9)]);
        assert_eq!(claims(2, 7, dead), [(1000, 8), (5500, 9)]);
        assert_eq!(claims(2, 7, [Dead, Draining, Alive].map(Some))[0], (0, 8));
        // Another candidate has claimed 8 and may still finish.
        assert_eq!(claims(1, 8, dead)[0], (3500, 9));
        for controller in [Some(Alive), Some(Draining), None] {
            assert_eq!(claims(1, 7, [controller, Some(Alive), Some(Alive)]), []);
        }
    }
}
