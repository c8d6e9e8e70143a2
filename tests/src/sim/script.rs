//! What happens to a cluster of three brokers.

use store_adapter::volume::memory::StepOp;

use super::disk::{StepPattern, Trap};
use super::server::Cut;

/// Which running broker a move is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selector {
    /// A random one. For a trap, the first to reach it.
    Any,
    Controller,
    Follower,
    /// The one that the last move was about.
    Same,
    /// Any but that one.
    Other,
}

/// One move of the director.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    /// Lets this many milliseconds pass.
    Work(u64),
    /// Sets a trap without waiting for it.
    Arm(Selector, StepPattern, Trap),
    /// Waits until the trap fires.
    AwaitTrap,
    Pause(Selector),
    /// Hands a broker's work over and stops it, as SIGTERM does.
    Drain(Selector),
    /// Resumes the broker that was paused first.
    Resume,
    /// Resumes every paused broker, and starts every dead one.
    Heal,
    /// Kills every broker and cuts the power.
    PowerCut,
    /// Makes a broker's reads of the assignment fail, or succeed again.
    FailAssignmentReads(Selector, bool),
    /// Cuts this many brokers off from the store for a while.
    CutStore(usize, Cut),
}

/// The moves of a run, and how the brokers reach each other.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent choices")]
pub(crate) struct Script {
    pub(crate) moves: Vec<Move>,
    /// Whether a trap that never fires fails the run.
    pub(crate) is_exact: bool,
    /// Whether all brokers start together on an empty volume, instead of one starting first.
    pub(crate) start_together: bool,
    /// Whether partitions are reassigned throughout.
    pub(crate) reassigns: bool,
    /// Whether two brokers are in one rack and the third in another, with rack locality.
    pub(crate) has_racks: bool,
    pub(crate) lose_hints: bool,
    /// Maximum delay of a coordinator's response to a verify or add request, in milliseconds.
    pub(crate) verify_delay_ms: u64,
}

impl Script {
    pub(crate) fn random(rng: &mut fastrand::Rng) -> Self {
        Self {
            moves: (0..rng.usize(3..=6))
                .flat_map(|_| random_failure(rng))
                .collect(),
            is_exact: false,
            reassigns: false,
            has_racks: false,
            start_together: rng.bool(),
            lose_hints: rng.u8(0..4) == 0,
            verify_delay_ms: [0, 0, 600][rng.usize(0..3)],
        }
    }
}

/// A failure, a wait, and perhaps the recovery.
fn random_failure(rng: &mut fastrand::Rng) -> Vec<Move> {
    let selector = [Selector::Any, Selector::Controller, Selector::Follower][rng.usize(0..3)];
    let trap = [Trap::KillBefore, Trap::KillAfter, Trap::Pause, Trap::Pause][rng.usize(0..4)];
    let op = [
        StepOp::Rename,
        StepOp::SyncData,
        StepOp::Read,
        StepOp::CreateNew,
    ][rng.usize(0..4)];
    let arm = Move::Arm(
        selector,
        StepPattern::at(op, "").after(rng.u64(0..20)),
        trap,
    );
    let mut moves = match rng.u8(0..10) {
        0 | 1 => vec![Move::Drain(selector)],
        2 => vec![
            arm,
            Move::AwaitTrap,
            Move::Work(rng.u64(0..=1_500)),
            Move::PowerCut,
            Move::Heal,
        ],
        3 => vec![
            Move::FailAssignmentReads(selector, true),
            Move::Pause(Selector::Same),
        ],
        4 => {
            // The old owner wakes up during the takeover.
            let claim = StepPattern::at(StepOp::Rename, "current.json").after(rng.u64(0..10));
            let new_owner = Move::Arm(Selector::Other, claim, trap);
            vec![
                Move::Pause(selector),
                new_owner,
                Move::AwaitTrap,
                Move::Resume,
            ]
        }
        _ => vec![arm, Move::AwaitTrap],
    };
    moves.push(Move::Work(rng.u64(0..=2_000)));
    if rng.u8(0..4) > 0 {
        // Long enough, at times, for the controller to balance the brokers.
        let rest = [100, 1_000, 7_000][rng.usize(0..3)];
        moves.extend([Move::Heal, Move::Work(rng.u64(0..=rest))]);
    }
    moves
}
